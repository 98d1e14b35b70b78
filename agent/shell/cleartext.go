package shell

import (
	"errors"
	"time"

	"github.com/hashicorp/memberlist"
)

// newCleartext returns a second, unencrypted memberlist whose only member is this node. This memberlist answers the
// probes of agents that gossip in clear text, and refutes their suspicions, so that those agents keep treating this
// node as alive. It ignores clear-text messages about other nodes, and its member list is never read.
func newCleartext(m *Members) (*memberlist.Memberlist, error) {
	c := m.baseConfig(cleartextTransport{m.port.cleartext})
	c.ProbeInterval = 0
	c.GossipInterval = 0
	c.PushPullInterval = 0
	c.Alive = singleNodeFilter(m.cfg.Node)
	return memberlist.Create(c)
}

// singleNodeFilter is a memberlist.AliveDelegate that accepts only one node. The string value is that node's name.
type singleNodeFilter string

func (name singleNodeFilter) NotifyAlive(n *memberlist.Node) error {
	if n.Name != string(name) {
		return errors.New("unencrypted gossip is not trusted")
	}
	return nil
}

// cleartextTransport is the transport of the unencrypted memberlist. It sends packets only to agents that this agent
// has itself found to gossip in clear text, and drops all others. The reason is that a forged request for an indirect
// probe could name any address.
type cleartextTransport struct{ *listener }

func (t cleartextTransport) WriteTo(b []byte, to string) (time.Time, error) {
	if !t.m.isCleartextPeer(hostOf(to)) {
		return time.Now(), nil
	}
	return t.listener.WriteTo(b, to)
}
