package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/state"
)

// nodeCondition is the prefix of the Egress condition type Node/NAME. With that condition, the named node reports that
// it should be preferred or avoided for the Egress's address.
const nodeCondition = v1beta1.NodeCondition

// The ranks of a node for an address, best first.
const (
	rankPresent = iota // the address was added to the node by hand
	rankNeutral
	rankRefused // the node tried to hold the address and could not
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

// sameNodeConditions reports whether two Egresses have the same Node/NAME conditions. It ignores the conditions'
// Address field, because the installed CRD may prune it.
func sameNodeConditions(a, b *v1beta1.Egress) bool {
	return slices.EqualFunc(state.NodeConditions(a), state.NodeConditions(b), func(x, y v1beta1.EgressCondition) bool {
		isSameTime := x.LastTransitionTime.Unix() == y.LastTransitionTime.Unix()
		x.Address = y.Address
		x.LastTransitionTime = y.LastTransitionTime
		return isSameTime && x == y
	})
}

// withOwnCondition adds, updates or removes this node's Node/NAME condition in the given list, and returns the list.
// The condition reports that a pool address of the Egress failed on this node, or was added here by hand (see
// nodeRank). For an address added by hand, it also records an Event.
func (w *statusUpdater) withOwnCondition(eg *v1beta1.Egress, list []v1beta1.EgressCondition) []v1beta1.EgressCondition {
	me := w.Cfg.NodeName
	own := v1beta1.EgressCondition{Type: nodeCondition + v1beta1.EgressConditionType(me),
		LastTransitionTime: metav1.NewTime(w.env.Clock.Now())}
	i := slices.IndexFunc(list, func(c v1beta1.EgressCondition) bool { return c.Type == own.Type })
	ips := poolIPs(w.View, eg)
	var refusedAt time.Time
	for _, ip := range ips {
		refusedAt = cmp.Or(refusedAt, w.refusals.since.Get(ip))
	}
	failed := slices.IndexFunc(ips, func(ip netip.Addr) bool { return w.refusals.problems.Get(ip) != "" })
	present := slices.IndexFunc(ips, w.isUnmanaged)
	switch {
	case !refusedAt.IsZero() && failed < 0:
		return list // An earlier agent process wrote the condition, which has not expired.
	case !refusedAt.IsZero():
		own.Status = corev1.ConditionFalse
		own.Reason = v1beta1.ReasonAssignmentError
		own.Message = ips[failed].String() + " was refused: " + w.refusals.problems.Get(ips[failed])
		own.Address = ips[failed].String()
		own.LastTransitionTime = metav1.NewTime(refusedAt)
	case present >= 0:
		own.Status = corev1.ConditionTrue
		own.Reason = "Present"
		own.Message = ips[present].String() + " is on the node, and not by the agent"
		own.Address = ips[present].String()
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
