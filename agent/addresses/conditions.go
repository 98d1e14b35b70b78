package addresses

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// Agents read each other's conditions. The data that they need is in the fields node and address, and is repeated in
// the message: the conditions of a Service have no such fields.

// holderPrefix starts the message of a condition that names the node that holds an Egress IP. The node's name follows.
// If the address has moved, the reason for the move comes after the name.
const holderPrefix = "the address is on node "

// notUsedPrefix starts the optional last part of an IPAssigned message. That part lists the Egress's addresses in an IP
// family that Pods do not have.
const notUsedPrefix = "; not used: "

// setAssigned sets the IPAssigned condition in the status st to say that this node holds the Egress's addresses. It
// appends to the message moveReason, which explains a new move, the obstacle o, and unusedSuffix, which describes
// unused addresses.
//
// The argument newest is the newest known version of the Egress. If its status already names this node, the transition
// time and the explanation of the last move are kept.
func (w *statusUpdater) setAssigned(st *v1beta1.EgressStatus, newest *v1beta1.Egress, moveReason string, o obstacle,
	unusedSuffix string) {
	message, was := holderPrefix+w.Cfg.NodeName, assignedCondition(&newest.Status)
	if newest.Status.EgressNode == st.EgressNode && holderOf(was) == st.EgressNode {
		message, _, _ = strings.Cut(was.Message, notUsedPrefix)
		message, _, _ = strings.Cut(message, obstaclePrefix)
	}
	message += moveReason + o.suffix() + unusedSuffix
	w.setCondition(st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionTrue,
		Reason: v1beta1.ReasonAssigned, Warning: o.reason, Message: message, Node: st.EgressNode})
	if newest.Status.EgressNode != st.EgressNode && holderOf(was) != st.EgressNode {
		i := slices.IndexFunc(st.Conditions,
			func(c v1beta1.EgressCondition) bool { return c.Type == v1beta1.IPAssigned })
		st.Conditions[i].LastTransitionTime = metav1.NewTime(w.env.Clock.Now())
	}
}

// holderOf returns the node that holds the Egress IP according to the condition c. It returns "" if the condition is
// not True or names no node.
func holderOf(c v1beta1.EgressCondition) string {
	return nodeOf(c, corev1.ConditionTrue, holderPrefix, "; ")
}

// nodeOf returns the node that the condition c names, or "" if the condition does not have the given status. It uses
// the Node field if that is set. If the field is empty, it takes the part of the message between the given prefix and
// terminator.
func nodeOf(c v1beta1.EgressCondition, status corev1.ConditionStatus, prefix, terminator string) string {
	rest, ok := strings.CutPrefix(c.Message, prefix)
	switch {
	case c.Status != status:
		return ""
	case c.Node != "" || !ok:
		return c.Node
	}
	node, _, _ := strings.Cut(rest, terminator)
	return node
}

// setIPs records the addresses in use in st. EgressIP gets the first, and EgressIPs is set only if there are several.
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

// blockedPrefix starts the message of a condition that explains why a node cannot configure an Egress IP. The node's
// name and a colon follow.
const blockedPrefix = "on node "

// blockedNodeOf returns the node that cannot configure the Egress's address, according to the IPAssigned condition. It
// returns "" if there is no such node.
func blockedNodeOf(eg *v1beta1.Egress) string {
	return nodeOf(assignedCondition(&eg.Status), corev1.ConditionFalse, blockedPrefix, ": ")
}

func hasAssignedCondition(eg *v1beta1.Egress) bool {
	return slices.ContainsFunc(eg.Status.Conditions,
		func(c v1beta1.EgressCondition) bool { return c.Type == v1beta1.IPAssigned })
}

// setCondition adds or replaces the condition c in st. The transition time changes only if the condition's status does.
func (w *statusUpdater) setCondition(st *v1beta1.EgressStatus, c v1beta1.EgressCondition) {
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

// sameStatus reports whether two Egress statuses agree on the node, the addresses, and these conditions: IPAssigned,
// TunnelAvailable, and the conditions that describe a single address. It ignores transition times and all other
// conditions.
func sameStatus(a, b *v1beta1.EgressStatus) bool {
	same := func(kind v1beta1.EgressConditionType) bool {
		ca := conditionOf(a, kind)
		cb := conditionOf(b, kind)
		return ca.Status == cb.Status && ca.Reason == cb.Reason && ca.Message == cb.Message
	}
	return a.EgressNode == b.EgressNode && a.EgressIP == b.EgressIP && slices.Equal(a.EgressIPs, b.EgressIPs) &&
		same(v1beta1.IPAssigned) && same(v1beta1.TunnelAvailable) &&
		conditionsKey(addressConditions(a)) == conditionsKey(addressConditions(b))
}

func addressConditions(s *v1beta1.EgressStatus) []v1beta1.EgressCondition {
	isOther := func(c v1beta1.EgressCondition) bool { return !isAddressCondition(c) }
	return slices.DeleteFunc(slices.Clone(s.Conditions), isOther)
}

// conditionsKey returns a string for comparing lists of conditions by type and message, regardless of order.
func conditionsKey(conditions []v1beta1.EgressCondition) string {
	var lines []string
	for _, c := range conditions {
		lines = append(lines, string(c.Type)+" "+c.Message)
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func assignedCondition(s *v1beta1.EgressStatus) v1beta1.EgressCondition {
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
