package shell

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"towtank/agent/boundary"
)

// claimsPrefix starts a JSON list of boundary.Claim, which is sent as a gossip message or as a word of LocalState.
// Releases without claims ignore both.
const claimsPrefix = "claims:"

// claimsPerMessage keeps a message within one UDP packet if node names have a usual length.
const claimsPerMessage = 6

// claimRetransmits is twice memberlist's default. In a long queue, each copy of a message goes to a random node, and
// with the default about one message in 250 would miss one of three nodes until the next exchange of states.
const claimRetransmits = 8

// Claim records the address claims of this node, and gossips the new ones to the other agents. It implements
// agent.Seams.Claim.
func (m *Members) Claim(claims []boundary.Claim) { m.mergeClaims(m.claims.Own, claims) }

// mergeClaims calls merge on claims while holding mu. If merge returns any changed claims, mergeClaims notifies the
// loop and queues them for gossip.
func (m *Members) mergeClaims(merge func([]boundary.Claim, time.Time) []boundary.Claim, claims []boundary.Claim) {
	m.mu.Lock()
	news := merge(claims, time.Now())
	m.mu.Unlock()
	if len(news) == 0 {
		return
	}
	m.signalChange()
	for some := range slices.Chunk(news, claimsPerMessage) {
		m.queueClaims(some)
	}
}

// queueClaims queues claims for broadcast. It splits the list until each message fits in a packet or has one claim.
func (m *Members) queueClaims(claims []boundary.Claim) {
	const largest = 1100 // memberlist's packets have 1,400 bytes, and a larger message would never be sent
	if text := encodeClaims(claims); len(text) <= largest || len(claims) == 1 {
		m.broadcasts.QueueBroadcast(broadcast(text))
		return
	}
	m.queueClaims(claims[:len(claims)/2])
	m.queueClaims(claims[len(claims)/2:])
}

// encodeClaims returns claimsPrefix followed by claims in JSON. The result has no spaces, so it can be one word of
// LocalState.
func encodeClaims(claims []boundary.Claim) string {
	data, _ := json.Marshal(claims) // it cannot fail for these types
	return claimsPrefix + string(data)
}

// receiveClaims decodes and merges the claims of another agent. text is the JSON that follows claimsPrefix.
func (m *Members) receiveClaims(text string) {
	var claims []boundary.Claim
	if err := json.Unmarshal([]byte(text), &claims); err != nil {
		m.log.Error(err, "Failed to decode the claims of another agent")
		return
	}
	m.mergeClaims(m.claims.Merge, claims)
}

// broadcast is a gossip message that never replaces another queued message. It implements memberlist.UniqueBroadcast.
type broadcast string

func (b broadcast) Message() []byte                     { return []byte(b) }
func (broadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (broadcast) UniqueBroadcast()                      {}
func (broadcast) Finished()                             {}
