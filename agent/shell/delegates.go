package shell

import (
	"bytes"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"towtank/agent/membership"
)

// eventDelegate is the memberlist.EventDelegate of Members. It passes on joins, leaves and metadata updates.
type eventDelegate struct{ m *Members }

func (d eventDelegate) NotifyJoin(node *memberlist.Node) { d.NotifyUpdate(node) }

func (d eventDelegate) NotifyUpdate(node *memberlist.Node) {
	addr, _ := netip.AddrFromSlice(node.Addr)
	d.m.step(func(now time.Time) {
		d.m.gossip.MemberAlive(now, node.Name, addr.Unmap(), membership.Metadata(node.Meta))
	})
}

func (d eventDelegate) NotifyLeave(node *memberlist.Node) {
	d.m.step(func(now time.Time) {
		d.m.gossip.MemberGone(now, node.Name, membership.Metadata(node.Meta))
	})
}

// mergeDelegate is the memberlist.MergeDelegate of Members. It sees the other side's list in each join.
type mergeDelegate struct{ m *Members }

// NotifyMerge passes on the members that the other side suspects. It never refuses a join.
func (d mergeDelegate) NotifyMerge(nodes []*memberlist.Node) error {
	for _, node := range nodes {
		if node.State == memberlist.StateSuspect {
			d.m.step(func(now time.Time) { d.m.gossip.PeerSuspects(now, node.Name, membership.Metadata(node.Meta)) })
		}
	}
	return nil
}

// gossipDelegate is the memberlist.Delegate of Members. It provides this node's metadata, and exchanges messages and
// state with other agents.
type gossipDelegate struct{ m *Members }

func (d gossipDelegate) NodeMeta(int) []byte {
	d.m.mu.Lock()
	defer d.m.mu.Unlock()
	return []byte(d.m.gossip.Metadata())
}

// noAnswerPrefix starts the message that carries a membership.Warning. The name of the silent node follows it.
const noAnswerPrefix = "no answer "

// NotifyMsg dispatches a message from another agent by its prefix. The message is a boundary.Handover, a warning that a
// node has stopped answering pings, or a list of address claims.
func (d gossipDelegate) NotifyMsg(b []byte) {
	m := d.m
	if data, ok := bytes.CutPrefix(b, []byte(handoverPrefix)); ok {
		m.receiveHandover(data)
	} else if name, ok := strings.CutPrefix(string(b), noAnswerPrefix); ok {
		m.step(func(now time.Time) { m.gossip.ReceiveWarning(now, name) })
	} else if text, ok := strings.CutPrefix(string(b), claimsPrefix); ok {
		claims := decodeClaims(text, m.log)
		m.step(func(now time.Time) { m.gossip.ReceiveClaims(now, claims) })
	}
}

func (d gossipDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.m.broadcasts.GetBroadcasts(overhead, limit)
}

func (d gossipDelegate) LocalState(bool) []byte {
	d.m.mu.Lock()
	state := d.m.gossip.LocalState(time.Now())
	d.m.mu.Unlock()
	return []byte(encodeState(state))
}

func (d gossipDelegate) MergeRemoteState(text []byte, _ bool) {
	state := decodeState(string(text), d.m.log)
	d.m.step(func(now time.Time) { d.m.gossip.MergeState(now, state) })
}
