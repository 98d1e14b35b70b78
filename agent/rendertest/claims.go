package rendertest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"towtank/agent/membership"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
)

// maxRounds bounds Converge. A takeover needs about five rounds.
const maxRounds = 100

// Converge renders the dirty units, acknowledges their objects, and reports the node's new addresses and claims back to
// it, until nothing changes any more. No timer fires. It returns all objects that the node then has, one on each line.
func (n *Node) Converge(tb testing.TB) string {
	tb.Helper()
	for range maxRounds {
		n.Text()
		hasWritten := n.acknowledge()
		for _, c := range n.concerns {
			c.Advance()
		}
		hasPublished := n.reportClaims()
		if hasWritten || hasPublished || len(n.dirty) > 0 || n.Env.Graph.Due() {
			continue
		}
		var b strings.Builder
		for _, o := range n.Store.Desired() {
			fmt.Fprintf(&b, "%-9s %s\n", o.Kind(), o)
		}
		return b.String()
	}
	tb.Fatalf("the node still changes after %d rounds", maxRounds)
	return ""
}

// acknowledge lets all pending operations succeed, and reports whether there were any.
func (n *Node) acknowledge() bool {
	ops := n.Store.Pending(nil)
	n.Store.Sent(ops)
	n.Store.Answered(ops, datapath.AllResults(len(ops), datapath.Done, nil))
	for _, op := range ops {
		if a, ok := op.New.(host.Address); ok {
			n.Handle(datapath.AddressEvent{Addr: a.Prefix.Addr(), Link: a.Link, Present: true})
		} else if a, ok := op.Old.(host.Address); ok {
			n.Handle(datapath.AddressEvent{Addr: a.Prefix.Addr(), Link: a.Link})
		}
	}
	for _, name := range n.Store.TakeRealised() {
		for _, c := range n.concerns {
			if slices.Contains(c.Kinds(), unit.KindOf(name).Name) {
				c.Realised(name)
			}
		}
	}
	return len(ops) > 0
}

// reportClaims merges the published claims into the last MembersEvent, and passes the result to Handle. It reports
// whether there were any.
func (n *Node) reportClaims() bool {
	if len(n.published) == 0 {
		return false
	}
	members := n.Membership
	var claims membership.Claims
	claims.Merge(members.Claims, n.Clock.Now())
	claims.Own(n.published, n.Clock.Now())
	n.published = nil
	members.Claims = claims.All()
	n.Handle(members)
	return true
}
