package egress

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// Agents read each other's conditions. What they need stands in the fields node and address, and once more in the
// message: released agents parse that, and the conditions of a Service have no such fields.

// holderPrefix begins the message of a condition that says which node has the address: its name follows, and why it is
// no longer on the one before.
const holderPrefix = "the address is on node "

// notUsedPrefix begins what the message says of further addresses, at its end.
const notUsedPrefix = "; not used: "

// assigned has the condition say that this node has the address: since when, and why, stands until another node has it.
// The rest is about the other addresses.
func (w *statuses) assigned(st *v1beta1.EgressStatus, base *v1beta1.Egress, why, rest string) {
	message, was := holderPrefix+w.Cfg.NodeName, assigned(&base.Status)
	if base.Status.EgressNode == st.EgressNode && holderOf(was) == st.EgressNode {
		message, _, _ = strings.Cut(was.Message, notUsedPrefix)
	}
	w.set(st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionTrue,
		Reason: v1beta1.ReasonAssigned, Message: message + why + rest, Node: st.EgressNode})
	if base.Status.EgressNode != st.EgressNode && holderOf(was) != st.EgressNode {
		i := slices.IndexFunc(st.Conditions,
			func(c v1beta1.EgressCondition) bool { return c.Type == v1beta1.IPAssigned })
		st.Conditions[i].LastTransitionTime = metav1.NewTime(w.env.Clock.Now())
	}
}

// holderOf returns the node that has the address, as a condition says; "" if it says of none.
func holderOf(c v1beta1.EgressCondition) string {
	return nodeOf(c, corev1.ConditionTrue, holderPrefix, "; ")
}

// nodeOf returns the node of a condition that has a status: from its field, or from between two texts of its message.
func nodeOf(c v1beta1.EgressCondition, status corev1.ConditionStatus, prefix, end string) string {
	rest, ok := strings.CutPrefix(c.Message, prefix)
	switch {
	case c.Status != status:
		return ""
	case c.Node != "" || !ok:
		return c.Node
	}
	node, _, _ := strings.Cut(rest, end)
	return node
}

// setIPs writes into a status which addresses are in use: the list only if there are several.
func setIPs(st *v1beta1.EgressStatus, ips []netip.Addr) {
	st.EgressIP = ""
	st.EgressIPs = nil
	if len(ips) > 0 {
		st.EgressIP = ips[0].String()
	}
	if len(ips) > 1 {
		for _, ip := range ips {
			st.EgressIPs = append(st.EgressIPs, ip.String())
		}
	}
}

// inTheWayPrefix begins the message of a condition that says why an address is not realised on a node: a
// name and a colon follow.
const inTheWayPrefix = "on node "

// inTheWayOf returns the node whose problem the condition of an Egress is, "" if it is nobody's.
func inTheWayOf(eg *v1beta1.Egress) string {
	return nodeOf(assigned(&eg.Status), corev1.ConditionFalse, inTheWayPrefix, ": ")
}

func hasCondition(eg *v1beta1.Egress) bool {
	return slices.ContainsFunc(eg.Status.Conditions,
		func(c v1beta1.EgressCondition) bool { return c.Type == v1beta1.IPAssigned })
}

// set puts a condition into a status. It keeps its time as long as it stays true, or false.
func (w *statuses) set(st *v1beta1.EgressStatus, c v1beta1.EgressCondition) {
	c.LastTransitionTime = metav1.NewTime(w.env.Clock.Now())
	for i := range st.Conditions {
		if st.Conditions[i].Type == c.Type {
			if st.Conditions[i].Status == c.Status {
				c.LastTransitionTime = st.Conditions[i].LastTransitionTime
			}
			st.Conditions[i] = c
			return
		}
	}
	st.Conditions = append(st.Conditions, c)
}

// sameStatus compares what this node has a say in: times and the controller's condition are not.
func sameStatus(a, b *v1beta1.EgressStatus) bool {
	same := func(kind v1beta1.EgressConditionType) bool {
		ca := conditionOf(a, kind)
		cb := conditionOf(b, kind)
		return ca.Status == cb.Status && ca.Reason == cb.Reason && ca.Message == cb.Message
	}
	return a.EgressNode == b.EgressNode && a.EgressIP == b.EgressIP && slices.Equal(a.EgressIPs, b.EgressIPs) &&
		same(v1beta1.IPAssigned) && same(v1beta1.TunnelAvailable) && gistOf(ofAddresses(a)) == gistOf(ofAddresses(b))
}

func ofAddresses(s *v1beta1.EgressStatus) []v1beta1.EgressCondition {
	return slices.DeleteFunc(slices.Clone(s.Conditions), func(c v1beta1.EgressCondition) bool { return !isOfAddress(c) })
}

// gistOf returns a text by which conditions are compared, without their times and their order.
func gistOf(conditions []v1beta1.EgressCondition) string {
	var lines []string
	for _, c := range conditions {
		lines = append(lines, string(c.Type)+" "+c.Message)
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func assigned(s *v1beta1.EgressStatus) v1beta1.EgressCondition {
	return conditionOf(s, v1beta1.IPAssigned)
}

func conditionOf(s *v1beta1.EgressStatus, kind v1beta1.EgressConditionType) v1beta1.EgressCondition {
	for _, c := range s.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return v1beta1.EgressCondition{}
}
