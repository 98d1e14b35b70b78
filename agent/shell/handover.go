package shell

import (
	"bytes"
	"encoding/gob"
	"errors"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/membership"
)

// handoverPrefix starts a memberlist message that carries a gob-encoded boundary.Handover. memberlist encrypts the
// message with the gossip key, and limits it to 20 MB.
//
// gob is slow for long lists. If the Handover's Step is boundary.Answer and its Attempt is not 0, its connections are
// therefore encoded by the function pack and appended to the gob data.
const handoverPrefix = "handover "

// maxConcurrentHandovers limits the TCP connections that SendHandover has open at once. The limit matters when a node
// sends a request to all other agents.
const maxConcurrentHandovers = 64

// SendHandover sends the message h to the agent of the named node, over TCP and in the background. A message for this
// node is posted directly to the loop. A message for an unknown node is dropped. SendHandover implements
// agent.Seams.SendHandover.
func (m *Members) SendHandover(node string, h boundary.Handover) {
	if node == m.cfg.Node {
		m.q.Post(func() { m.handle(h) })
		return
	}
	m.mu.Lock()
	addr, known := m.gossip.NodeAddress(node)
	m.mu.Unlock()
	if !known {
		return
	}
	go func() {
		m.handoverSlots <- struct{}{}
		defer func() { <-m.handoverSlots }()
		b, err := encodeHandover(h)
		if err == nil {
			err = m.sendOverTCP(membership.Target{Node: node, Addr: addr}, b)
		}
		if err != nil {
			m.log.Error(err, "Failed to send an Egress IP connection handover message", "peer", node)
		}
	}()
}

// receiveHandover decodes a boundary.Handover from another agent, and posts it to the loop. It drops the message if it
// is malformed, or if its sender is not in this agent's memberlist.
func (m *Members) receiveHandover(data []byte) {
	if h, err := decodeHandover(data); err == nil && m.isMember(h.From) {
		m.q.Post(func() { m.handle(h) })
	}
}

func isPacked(h boundary.Handover) bool { return h.Step == boundary.Answer && h.Attempt != 0 }

func encodeHandover(h boundary.Handover) ([]byte, error) {
	var packed []boundary.EgressConnection
	if isPacked(h) {
		packed = h.Connections
		h.Connections = nil
	}
	b := bytes.NewBufferString(handoverPrefix)
	err := gob.NewEncoder(b).Encode(h)
	return pack(slices.Grow(b.Bytes(), len(packed)*packedSize(4)), packed), err
}

func decodeHandover(data []byte) (h boundary.Handover, err error) {
	b := bytes.NewBuffer(data)
	switch err = gob.NewDecoder(b).Decode(&h); {
	case err != nil:
	case isPacked(h):
		h.Connections, err = unpack(b.Bytes())
	case len(h.Connections) > boundary.MaxHandoverConnections:
		err = errors.New("the list of connections is too long")
	}
	return h, err
}
