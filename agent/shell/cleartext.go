package shell

import (
	"errors"
	"time"

	"github.com/hashicorp/memberlist"
)

// newCleartext returns a second memberlist, without encryption, that has this node as its only member. It answers the
// probes of agents that gossip in clear text and refutes their suspicions, so that they go on counting this node. It
// learns nothing: whatever clear text says of other nodes is dropped, and nobody reads its list.
func newCleartext(m *Members) (*memberlist.Memberlist, error) {
	c := m.baseConfig(cleartextTransport{m.port.cleartext})
	c.ProbeInterval = 0
	c.GossipInterval = 0
	c.PushPullInterval = 0
	c.Alive = singleNodeFilter(m.cfg.Node)
	return memberlist.Create(c)
}

// singleNodeFilter is a memberlist.AliveDelegate that admits one node.
type singleNodeFilter string

func (name singleNodeFilter) NotifyAlive(n *memberlist.Node) error {
	if n.Name != string(name) {
		return errors.New("clear text is not believed")
	}
	return nil
}

// cleartextTransport sends packets to verified clear-text strangers alone: a forged request for an indirect probe may
// name any address.
type cleartextTransport struct{ *listener }

func (t cleartextTransport) WriteTo(b []byte, to string) (time.Time, error) {
	if !t.m.isCleartextPeer(hostOf(to)) {
		return time.Now(), nil
	}
	return t.listener.WriteTo(b, to)
}
