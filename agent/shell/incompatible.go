package shell

import (
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"towtank/agent/membership"
)

var peerKindMessages = map[membership.PeerKind]string{
	// The greeting is not encrypted, so it does not show whether the keys differ.
	membership.GreetingPeer: "A peer agent answers over TCP but not over gossip, and is treated as alive. " +
		"If this lasts, compare the agents' gossip keys",
	membership.CleartextPeer: "A peer agent gossips in clear text; reporting this node as alive to it, " +
		"but ignoring its messages",
	membership.LegacyKeyPeer: "An agent of an earlier release does not share a gossip key with this agent, " +
		"and treats this node as dead; this node will hold no pool addresses until the keys match",
}

const (
	greetDialTimeout           = 500 * time.Millisecond
	maxConcurrentIdentifyJoins = 2 // joins that test the key of an earlier release's agent
)

// identify finds out whether another agent runs but cannot gossip with this agent, and why. It opens a TCP connection
// to the agent and sends greetingByte. The reply determines the kind:
//   - A GreetingPeer replies with the same byte, which its metadata may follow.
//   - A LegacyKeyPeer replies with an encrypted error, and cannot be joined.
//   - A CleartextPeer does not reply, but can be joined in clear text.
func (m *Members) identify(to membership.Target) (membership.PeerKind, membership.Metadata) {
	answer, metadata, err := m.port.greet(m.gossipAddress(to.Addr))
	switch {
	case err == nil && answer == greetingByte:
		return membership.GreetingPeer, membership.Metadata(metadata)
	case err == nil && answer == encryptedByte && m.hasOtherKey(to):
		return membership.LegacyKeyPeer, ""
	case errors.Is(err, io.EOF) && m.cleartext != nil && m.joinsInCleartext(to):
		return membership.CleartextPeer, ""
	}
	return membership.NotIncompatible, ""
}

// hasOtherKey tries to join another agent, and reports whether that fails because the keys differ.
func (m *Members) hasOtherKey(to membership.Target) bool {
	m.identifySlots <- struct{}{}
	defer func() { <-m.identifySlots }()
	if m.isMember(to.Node) { // It became a member through another join meanwhile.
		return false
	}
	_, err := m.list.Join([]string{m.gossipAddress(to.Addr)})
	// memberlist has no typed errors, so match the text. A timeout must not count, because the keys may be equal.
	return err != nil && strings.Contains(err.Error(), "crypt")
}

// joinsInCleartext reports whether another agent can be joined in clear text. It joins the agent, unless an earlier
// join has succeeded and the agent has answered ever since.
func (m *Members) joinsInCleartext(to membership.Target) bool {
	m.mu.Lock()
	isVerified := m.gossip.RespondingKind(to.Node) == membership.CleartextPeer
	m.mu.Unlock()
	if isVerified {
		return true
	}
	// Join twice: in the first exchange this node learns that it is suspected, and the second carries its refutation.
	n, _ := m.cleartext.Join(slices.Repeat([]string{m.gossipAddress(to.Addr)}, 2))
	return n > 0
}
