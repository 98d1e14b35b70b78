package egress

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/state"
)

// nodeCondition is the prefix of the Egress condition type Node/NAME. With that condition, the named node reports that
// it should be preferred or avoided for the Egress's address.
const nodeCondition = v1beta1.NodeCondition

// The ranks of a node for an address, best first.
const (
	rankPresent = iota // the address was added to the node by hand
	rankNeutral
	rankCordoned   // the node is about to be drained: `kubectl drain` first marks it as unschedulable
	rankRecovering // its agent or its switch is restarting, and it does not hold the address
	rankRefused    // the node tried to hold the address and could not
)

// nodeRank ranks a node as a candidate to hold the given addresses, by the node's own Node/NAME condition. The rank is
// rankPresent if an address was added to the node by hand, rankRefused if the node failed to configure one, and
// otherwise rankNeutral. For rankRefused, it also returns when the node last reported the failure.
func nodeRank(conditions []v1beta1.EgressCondition, ips []netip.Addr, node string) (rank int, refused time.Time) {
	for _, c := range conditions {
		of := func(ip netip.Addr) bool {
			return c.Address == ip.String() || (c.Address == "" && strings.HasPrefix(c.Message, ip.String()+" "))
		}
		if c.Type != nodeCondition+v1beta1.EgressConditionType(node) || !slices.ContainsFunc(ips, of) {
			continue // The condition is about another node, or about a former address.
		}
		if c.Status == corev1.ConditionTrue {
			return rankPresent, time.Time{}
		}
		return rankRefused, c.LastTransitionTime.Time
	}
	return rankNeutral, time.Time{}
}

// ranked returns the nodes that could hold the addresses of the placement request c, best rank first (see rankPresent).
// Among nodes of the same rank, it prefers, in this order:
//   - the node whose failure to hold the addresses is oldest, because that node may have recovered;
//   - a node to which nodeByIP already assigns one of the addresses, for an older Egress;
//   - the node that has the addresses now, if failback is off (see isSticky);
//   - the node that comes first in c.nodes.
//
// Ranks and failures are ignored while an agent of Towtank's first release is a gossip member.
func ranked(t *state.View, c placementRequest, nodeByIP map[netip.Addr]string) []string {
	nodes := slices.Clone(c.nodes)
	prefer := func(node string) {
		if i := slices.Index(nodes, node); i > 0 {
			nodes = slices.Insert(slices.Delete(nodes, i, i+1), 0, node)
		}
	}
	if isSticky(t) {
		prefer(c.holder)
	}
	for _, ip := range c.ips {
		prefer(nodeByIP[ip])
	}
	members := t.Members()
	if members.FirstRelease {
		return nodes
	}
	rank := func(node string) (int, time.Time) {
		rank, refused := nodeRank(c.egress.Status.Conditions, c.ips, node)
		switch {
		case rank != rankNeutral:
		case members.Readiness[node] != boundary.Ready && node != c.holder:
			rank = rankRecovering
		case t.IsCordoned(node):
			rank = rankCordoned
		}
		return rank, refused
	}
	slices.SortStableFunc(nodes, func(a, b string) int {
		rankA, refusedA := rank(a)
		rankB, refusedB := rank(b)
		return cmp.Or(rankA-rankB, refusedA.Compare(refusedB))
	})
	return nodes
}

// sameNodeConditions reports whether two Egresses have the same Node/NAME conditions. It ignores the conditions'
// Address field, because the installed CRD may prune it.
func sameNodeConditions(a, b *v1beta1.Egress) bool {
	return slices.EqualFunc(state.NodeConditions(a), state.NodeConditions(b), func(x, y v1beta1.EgressCondition) bool {
		x.Address = y.Address
		return x == y
	})
}

const (
	// maxRefusals is the number of consecutive failures to configure an address after which this node lets another node
	// take it. A single failure may be transient.
	maxRefusals = 2
	// refusalRefreshInterval is how long a node waits before it renews its report that it cannot hold an address. If
	// every node has failed, each is thereby tried once per interval, instead of the same node for ever.
	refusalRefreshInterval = 5 * time.Minute
)

// withOwnCondition adds, updates or removes this node's Node/NAME condition in the given list, and returns the list.
// The condition reports that a pool address of the Egress failed on this node, or was added here by hand (see
// nodeRank). For an address added by hand, it also records an Event.
func (w *statusUpdater) withOwnCondition(eg *v1beta1.Egress, list []v1beta1.EgressCondition) []v1beta1.EgressCondition {
	me := w.Cfg.NodeName
	own := v1beta1.EgressCondition{Type: nodeCondition + v1beta1.EgressConditionType(me),
		LastTransitionTime: metav1.NewTime(w.env.Clock.Now())}
	i := slices.IndexFunc(list, func(c v1beta1.EgressCondition) bool { return c.Type == own.Type })
	ips := poolIPs(w.View, eg)
	rank, refused := nodeRank(list, ips, me)
	refusedIndex := slices.IndexFunc(ips, func(ip netip.Addr) bool {
		return w.refusals.Get(ip) >= maxRefusals && w.problems.Get(ip) != ""
	})
	present := slices.IndexFunc(ips,
		func(ip netip.Addr) bool { return w.isUnmanaged(ip) && w.refusals.Get(ip) < maxRefusals })
	switch {
	case refusedIndex >= 0:
		own.Status = corev1.ConditionFalse
		own.Reason = v1beta1.ReasonAssignmentError
		own.Message = ips[refusedIndex].String() + " was refused: " + w.problems.Get(ips[refusedIndex])
		own.Address = ips[refusedIndex].String()
		if rank == rankRefused && !(own.LastTransitionTime.Sub(refused) >= refusalRefreshInterval &&
			refusedSince(list, own.Type, ips, refused)) {
			own.LastTransitionTime = list[i].LastTransitionTime
		}
	case present >= 0:
		own.Status = corev1.ConditionTrue
		own.Reason = "Present"
		own.Message = ips[present].String() + " is on the node, and not by the agent"
		own.Address = ips[present].String()
	case rank == rankRefused && !w.holds(ips):
		return list // The failure stays until this node does hold the address, for lack of a better node.
	default:
		return slices.DeleteFunc(list, func(c v1beta1.EgressCondition) bool { return c.Type == own.Type })
	}
	if own.Status == corev1.ConditionTrue {
		w.recordEventOnce(eg.Name, topicPresence, own.Message, "Normal", own.Reason,
			own.Message+" (node "+me+"): it is used as it is, and never removed")
	}
	if i < 0 {
		return append(list, own)
	}
	if own.Status == corev1.ConditionTrue && list[i].Status == own.Status && list[i].Message == own.Message {
		own = list[i]
	}
	list[i] = own
	return list
}

// refusedSince reports whether another node's Node/NAME condition reports a failure to hold one of the given addresses,
// at time t or later. The argument ownType is the type of this node's condition, which is ignored.
func refusedSince(list []v1beta1.EgressCondition, ownType v1beta1.EgressConditionType, ips []netip.Addr,
	t time.Time) bool {
	return slices.ContainsFunc(list, func(c v1beta1.EgressCondition) bool {
		node, ok := strings.CutPrefix(string(c.Type), nodeCondition)
		rank, refused := nodeRank(list, ips, node)
		return ok && c.Type != ownType && rank == rankRefused && !refused.Before(t)
	})
}
