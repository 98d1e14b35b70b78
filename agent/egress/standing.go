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

// nodeCondition begins the type of the conditions by which nodes influence the schedule: in its condition Node/NAME of
// an Egress, a node says that it should be preferred for the address, or passed over.
const nodeCondition = v1beta1.NodeCondition

// How the schedule ranks nodes for an address, the best first.
const (
	rankPresent = iota // the address is on the node already: somebody put it there by hand
	rankNeutral
	rankCordoned   // the node is to be emptied: `kubectl drain` marks it as unschedulable first
	rankRecovering // its agent or its switch is restarting, and it does not hold the address
	rankRefused    // the node tried to hold the address and could not
)

// standing returns the rank of a node for the addresses of an Egress, and for rankRefused when the node said so last.
func standing(conditions []v1beta1.EgressCondition, ips []netip.Addr, node string) (rank int, refused time.Time) {
	for _, c := range conditions {
		of := func(ip netip.Addr) bool {
			return c.Address == ip.String() || (c.Address == "" && strings.HasPrefix(c.Message, ip.String()+" "))
		}
		if c.Type != nodeCondition+v1beta1.EgressConditionType(node) || !slices.ContainsFunc(ips, of) {
			continue // of an address that it had
		}
		if c.Status == corev1.ConditionTrue {
			return rankPresent, time.Time{}
		}
		return rankRefused, c.LastTransitionTime.Time
	}
	return rankNeutral, time.Time{}
}

// ranked orders the nodes of a claim by their rank. Within a rank, a node comes first if one of the addresses is placed
// there for an older Egress, and then the holder, if addresses stay. Of the nodes that could not hold the addresses,
// the one that said so longest ago comes first, because it may be able to by now.
func ranked(t *state.View, c claim, placed map[netip.Addr]string) []string {
	nodes := slices.Clone(c.nodes)
	prefer := func(node string) {
		if i := slices.Index(nodes, node); i > 0 {
			nodes = slices.Insert(slices.Delete(nodes, i, i+1), 0, node)
		}
	}
	if sticky(t) {
		prefer(c.holder)
	}
	for _, ip := range c.ips {
		prefer(placed[ip])
	}
	members := t.Members()
	if members.FirstRelease {
		return nodes
	}
	rank := func(node string) (int, time.Time) {
		rank, refused := standing(c.egress.Status.Conditions, c.ips, node)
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

// sameStandings ignores the field address: the definition of Egresses may be one that drops it.
func sameStandings(a, b *v1beta1.Egress) bool {
	return slices.EqualFunc(state.NodeConditions(a), state.NodeConditions(b), func(x, y v1beta1.EgressCondition) bool {
		x.Address = y.Address
		return x == y
	})
}

const (
	// refusalsMost is how often an address is refused here before another node is to have it: a single time may pass.
	refusalsMost = 2
	// refusedAnew is how long after a node said that it could not hold an address it says so again, if it still cannot:
	// where every node refused it, each is asked once in that time, and not one of them for ever.
	refusedAnew = 5 * time.Minute
)

// ownCondition returns the conditions with what this node says of itself as the holder of addresses from a pool, see
// standing.
func (w *statuses) ownCondition(eg *v1beta1.Egress, list []v1beta1.EgressCondition) []v1beta1.EgressCondition {
	me := w.Cfg.NodeName
	own := v1beta1.EgressCondition{Type: nodeCondition + v1beta1.EgressConditionType(me),
		LastTransitionTime: metav1.NewTime(w.env.Clock.Now())}
	i := slices.IndexFunc(list, func(c v1beta1.EgressCondition) bool { return c.Type == own.Type })
	ips := poolIPs(w.View, eg)
	rank, refused := standing(list, ips, me)
	no := slices.IndexFunc(ips, func(ip netip.Addr) bool {
		return w.refusals.Get(ip) >= refusalsMost && w.problems.Get(ip) != ""
	})
	present := slices.IndexFunc(ips,
		func(ip netip.Addr) bool { return w.byHand(ip) && w.refusals.Get(ip) < refusalsMost })
	switch {
	case no >= 0:
		own.Status, own.Reason, own.Message = corev1.ConditionFalse, v1beta1.ReasonAssignmentError, ips[no].String()+
			" was refused: "+w.problems.Get(ips[no])
		own.Address = ips[no].String()
		if rank == rankRefused && !(own.LastTransitionTime.Sub(refused) >= refusedAnew &&
			refusedSince(list, own.Type, ips, refused)) {
			own.LastTransitionTime = list[i].LastTransitionTime
		}
	case present >= 0:
		own.Status, own.Reason, own.Message = corev1.ConditionTrue, "Present", ips[present].String()+
			" is on the node, and not by the agent"
		own.Address = ips[present].String()
	case rank == rankRefused && !w.holds(ips):
		return list // it stands until this node holds the address after all, for want of a better one
	default:
		return slices.DeleteFunc(list, func(c v1beta1.EgressCondition) bool { return c.Type == own.Type })
	}
	if own.Status == corev1.ConditionTrue {
		w.tellOnce(eg.Name, ofPresence, own.Message, "Normal", own.Reason,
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

// refusedSince reports whether another node than that of a condition said at a time or later that it could not hold the
// addresses.
func refusedSince(list []v1beta1.EgressCondition, own v1beta1.EgressConditionType, ips []netip.Addr,
	t time.Time) bool {
	return slices.ContainsFunc(list, func(c v1beta1.EgressCondition) bool {
		node, ok := strings.CutPrefix(string(c.Type), nodeCondition)
		rank, refused := standing(list, ips, node)
		return ok && c.Type != own && rank == rankRefused && !refused.Before(t)
	})
}
