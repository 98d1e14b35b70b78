package shell

import (
	"bytes"
	"encoding/gob"

	"github.com/hashicorp/memberlist"

	"towtank/agent/boundary"
)

// handoverPrefix begins a message of memberlist that carries a boundary.Handover, which follows in gob's encoding.
// memberlist encrypts it with the gossip key, and limits it to 20 MB.
const handoverPrefix = "handover "

// handoversAtOnce limits the TCP connections of a node that asks all members.
const handoversAtOnce = 64

// SendHandover is agent.Seams.SendHandover. It sends only to the address of a Node.
func (m *Members) SendHandover(node string, h boundary.Handover) {
	if node == m.cfg.Node {
		m.q.Post(func() { m.handle(h) })
		return
	}
	m.mu.Lock()
	addr, known := m.peers[node]
	m.mu.Unlock()
	if !known {
		return
	}
	go func() {
		m.handing <- struct{}{}
		defer func() { <-m.handing }()
		b := bytes.NewBufferString(handoverPrefix)
		err := gob.NewEncoder(b).Encode(h)
		if err == nil {
			to := &memberlist.Node{Name: node, Addr: addr.AsSlice(), Port: m.cfg.Bind.Port()}
			err = m.list.SendReliable(to, b.Bytes())
		}
		if err != nil {
			m.log.Error(err, "A message about the connections of Egress IPs was not sent", "peer", node)
		}
	}()
}

// receiveHandover posts a message of a member.
func (m *Members) receiveHandover(data []byte) {
	var h boundary.Handover
	err := gob.NewDecoder(bytes.NewReader(data)).Decode(&h)
	if err == nil && len(h.Connections) <= boundary.MaxHandoverConnections && m.isMember(h.From) {
		m.q.Post(func() { m.handle(h) })
	}
}
