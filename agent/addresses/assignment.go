package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
)

// isOutdated reports whether this node should delete the condition c from the status st of an Egress. These conditions
// are outdated:
//   - TunnelAvailable, if the status names no node, or if it names this node and this node has tunnels;
//   - the condition about one address, if the address is no longer a pool address of the Egress;
//   - the condition about one address, if the Egress's addresses no longer go to separate nodes (see isSplit);
//   - the condition about a node that was deleted.
//
// If the status names this node, this node deletes TunnelAvailable itself. In all other cases, the result is true only
// on the node that is elected to report on the Egress.
func (w *statusUpdater) isOutdated(eg *v1beta1.Egress, st *v1beta1.EgressStatus, c v1beta1.EgressCondition) bool {
	me := w.Cfg.NodeName
	if c.Type == v1beta1.TunnelAvailable {
		return (st.EgressNode == "" && w.isReporter(eg)) || (st.EgressNode == me && w.whyNoTunnel() == "")
	}
	if isAddressCondition(c) {
		current := func(ip netip.Addr) bool { return addressCondition(ip) == c.Type }
		return !(w.isSplit(eg) && slices.ContainsFunc(poolIPs(w.View, eg), current)) && w.isReporter(eg)
	}
	node, ofNode := strings.CutPrefix(string(c.Type), nodeCondition)
	return ofNode && !w.Nodes.Has(node) && !w.IsAlive(node) && w.isReporter(eg)
}

// assignmentStatus returns the status of an Egress as this node would write it, and this node's view of where the
// Egress's addresses are. It also records Kubernetes Events about the assignment. The argument eg is the Egress from
// the watch. The argument newest is the newest known version of that Egress, and its status is the starting point.
func (w *statusUpdater) assignmentStatus(eg, newest *v1beta1.Egress) (v1beta1.EgressStatus, assignmentState) {
	me := w.Cfg.NodeName
	a := w.statusInputOf(eg, newest)
	where := w.classify(&a)
	booting := where == noNode && len(w.eligible(eg)) < len(w.membersOf(eg))
	waits := where == nowhere || where == unreachableNode || booting
	if a.wroteThisEpoch && a.shouldSkipWrite(where) && !w.IsAlive(newest.Status.EgressNode) {
		w.scheduleRewrite(eg.Name)
	}
	if a.shouldSkipWrite(where) || (waits && !w.unassignedLongEnough(eg.Name)) {
		return *newest.Status.DeepCopy(), where
	}
	if !waits {
		w.historyOf(eg.Name).stopUnassignedTimer()
	}
	st := *newest.Status.DeepCopy()
	failed := func(node, message, event string) {
		w.setCondition(&st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionFalse,
			Reason: v1beta1.ReasonAssignmentError, Message: message, Node: node})
		w.recordEvent(eg.Name, "Warning", v1beta1.ReasonAssignmentError, event)
	}
	switch where {
	case heldHere:
		w.reportHeld(&st, &a)
	case blockedHere:
		message := blockedPrefix + me + ": " + a.problem
		failed(me, message, message)
		if st.EgressNode == me || !w.IsAlive(st.EgressNode) {
			st.EgressNode = "" // A dead node cannot remove its own name.
		}
	case freedHere:
		st.Conditions = slices.DeleteFunc(st.Conditions,
			func(c v1beta1.EgressCondition) bool { return c.Type == v1beta1.IPAssigned })
	case noNode:
		if !w.mayStillForward(eg, st.EgressNode) {
			st.EgressNode = ""
			setIPs(&st, nil)
		}
		why := w.whyNoNode(eg)
		failed("", "no Node available: "+why, "no Node can take "+join(poolIPs(w.View, eg))+": "+why)
	case leftHere:
		st.EgressNode = ""
		if !a.pooled {
			setIPs(&st, nil)
		}
		was := newest.Status.EgressIP
		if len(newest.Status.EgressIPs) > 0 {
			was = strings.Join(newest.Status.EgressIPs, " and ")
		}
		w.recordUnassignedFrom(eg.Name, was, "")
	case otherFamily:
		st.EgressNode = ""
		setIPs(&st, nil)
		failed("", "not used: "+a.notUsed, "not used: "+a.notUsed)
	case noAddress:
		st.EgressNode = ""
		setIPs(&st, nil)
		if hasAssignedCondition(newest) { // No Event is recorded, because the controller reports the reason.
			w.setCondition(&st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionFalse,
				Reason: v1beta1.ReasonAssignmentError, Message: noAddressMessage})
		}
	case nowhere:
		if st.EgressNode != "" { // its Node was deleted
			st.EgressNode = ""
			setIPs(&st, nil)
		}
		message := w.nowhereMessage(a.ips)
		failed("", message, message)
	case unreachableNode:
		message := blockedPrefix + st.EgressNode + ": the node does not answer"
		failed(st.EgressNode, message, message)
	}
	return st, where
}

// reportHeld updates the status st for an Egress whose addresses this node holds, and records the Event about the
// assignment. It also clears this node's recorded problems with those addresses.
func (w *statusUpdater) reportHeld(st *v1beta1.EgressStatus, a *statusInput) {
	me := w.Cfg.NodeName
	for _, ip := range a.ips {
		w.refusals.problems.Delete(ip)
		if a.base.Status.EgressNode != me {
			w.foundAtStart.Delete(ip) // Another node held it, or this node died before announcing it.
		}
	}
	st.EgressNode = me
	setIPs(st, a.ips)
	why := w.whyMoved(a.eg, a.base)
	rest := ""
	if a.notUsed != "" {
		rest = notUsedPrefix + a.notUsed
	}
	fault := w.faultObstacle(a.ips)
	warning := cmp.Or(fault, w.subnetObstacle(a.eg))
	if a.pooled || rest != "" || hasAssignedCondition(a.base) {
		w.setAssigned(st, a.base, why, warning, rest)
	}
	if o := w.tunnelObstacle(a.ips); o.reason != "" && !serviceip.IsService(a.eg) {
		w.setCondition(st, v1beta1.EgressCondition{Type: v1beta1.TunnelAvailable, Status: corev1.ConditionFalse,
			Reason: o.reason, Message: o.message})
	}
	w.recordAssigned(a.eg.Name, a.ips, why+warning.suffix()+rest)
	w.recordFault(a.eg.Name, fault)
}

// nowhereMessage returns the message of the condition and the Event for static Egress IPs that no node has.
func (w *statusUpdater) nowhereMessage(ips []netip.Addr) string {
	message := "no Node has the address " + join(ips)
	for _, ip := range ips {
		if own := w.OwnAddress(ip, ""); own != "" {
			message += "; " + ip.String() + " is " + own
		}
	}
	return message
}

// whyMoved returns a message suffix, such as "; node n1 was deleted", that explains why the addresses of an Egress
// moved to this node. It reads the previous node from the status of the argument newest, the newest known version of
// the Egress. It returns "" if that status names no other node.
func (w *statusUpdater) whyMoved(eg, newest *v1beta1.Egress) string {
	was := newest.Status.EgressNode
	if was == "" {
		// The previous holder has already removed its name from egressNode.
		was = holderOf(assignedCondition(&newest.Status))
	}
	if was == "" || was == w.Cfg.NodeName {
		return ""
	}
	current := *eg
	current.Status = newest.Status
	if ips := poolIPs(w.View, eg); len(ips) > 0 && w.whyUnfit(&current, was) == "" {
		// The reason may have been in that node's claim, which this node's claim has replaced.
		return clause(cmp.Or(w.moveReasons[ips[0]], w.whyTakenFrom(&current, was)))
	}
	return clause(w.whyTakenFrom(&current, was))
}
