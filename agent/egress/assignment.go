package egress

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
)

// isOutdated reports whether this node should delete the condition c from the status st of an Egress, because the
// condition's author will not. These conditions are outdated:
//   - TunnelAvailable, if no node holds the Egress IP, or if this node holds it and has tunnels;
//   - the condition of a single address, unless the Egress still has that pool address and places its addresses on
//     separate nodes (see isSplit);
//   - the condition of a node that was deleted.
//
// A node that holds the Egress IP deletes TunnelAvailable itself. In all other cases, only the node that is elected to
// report on the Egress deletes the condition.
func (w *statusUpdater) isOutdated(eg *v1beta1.Egress, st *v1beta1.EgressStatus, c v1beta1.EgressCondition) bool {
	me := w.Cfg.NodeName
	isReporter := func() bool { return w.Spokesman(eg.Name) == me }
	if c.Type == v1beta1.TunnelAvailable {
		return (st.EgressNode == "" && isReporter()) || (st.EgressNode == me && w.Cfg.HasTunnel())
	}
	if isAddressCondition(c) {
		current := func(ip netip.Addr) bool { return addressCondition(ip) == c.Type }
		return !(isSplit(w.View, eg) && slices.ContainsFunc(poolIPs(w.View, eg), current)) && isReporter()
	}
	node, ofNode := strings.CutPrefix(string(c.Type), nodeCondition)
	return ofNode && !w.Nodes.Has(node) && !w.IsAlive(node) && isReporter()
}

// assignmentStatus returns the status of an Egress as this node would write it, and this node's view of where the
// Egress's addresses are. It also records Kubernetes Events about the assignment. The argument eg is the Egress from
// the watch. The argument base is its newest known version, whose status is the starting point.
func (w *statusUpdater) assignmentStatus(eg, base *v1beta1.Egress) (v1beta1.EgressStatus, assignmentState) {
	me := w.Cfg.NodeName
	a := w.statusInputOf(eg, base)
	where := w.classify(&a)
	booting := where == noNode && len(eligible(w.View, eg)) < len(membersOf(w.View, eg))
	waits := where == nowhere || where == unreachableNode || booting
	if a.wroteThisEpoch && a.shouldSkipWrite(where) && !w.IsAlive(base.Status.EgressNode) {
		w.scheduleRewrite(eg.Name)
	}
	if a.shouldSkipWrite(where) || (waits && !w.unassignedLongEnough(eg.Name)) {
		return *base.Status.DeepCopy(), where
	}
	if !waits {
		w.historyOf(eg.Name).stopUnassignedTimer()
	}
	st := *base.Status.DeepCopy()
	failed := func(node, message, event string) {
		w.setCondition(&st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionFalse,
			Reason: v1beta1.ReasonAssignmentError, Message: message, Node: node})
		w.recordEvent(eg.Name, "Warning", v1beta1.ReasonAssignmentError, event)
	}
	switch where {
	case heldHere:
		for _, ip := range a.ips {
			w.problems.Delete(ip)
			if base.Status.EgressNode != me {
				w.foundAtStart.Delete(ip) // Another node held it, or this node died before announcing it.
			}
		}
		st.EgressNode = me
		setIPs(&st, a.ips)
		why := w.whyMoved(eg, base)
		rest := ""
		if a.notUsed != "" {
			rest = notUsedPrefix + a.notUsed
		}
		if a.pooled || rest != "" || hasAssignedCondition(base) {
			w.setAssigned(&st, base, why, rest)
		}
		if !w.Cfg.HasTunnel() && !serviceip.IsService(eg) {
			w.setCondition(&st, v1beta1.EgressCondition{Type: v1beta1.TunnelAvailable, Status: corev1.ConditionFalse,
				Reason: reasonNoTunnel, Message: "Pods of other nodes than " + me + " cannot leave with " +
					join(a.ips) + ", and are silent towards the outside: " + noTunnel})
		}
		w.recordAssigned(eg.Name, a.ips, why+rest)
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
		why := whyNoNode(w.View, eg)
		failed("", "no Node available: "+why, "no Node can take "+join(poolIPs(w.View, eg))+": "+why)
	case leftHere:
		st.EgressNode = ""
		if !a.pooled {
			setIPs(&st, nil)
		}
		was := base.Status.EgressIP
		if len(base.Status.EgressIPs) > 0 {
			was = strings.Join(base.Status.EgressIPs, " and ")
		}
		w.recordEvent(eg.Name, "Normal", eventUnassigned, "Unassigned address "+was+" from Node "+me)
	case otherFamily:
		st.EgressNode = ""
		setIPs(&st, nil)
		failed("", "not used: "+a.notUsed, "not used: "+a.notUsed)
	case noAddress:
		st.EgressNode = ""
		setIPs(&st, nil)
		if hasAssignedCondition(base) { // No Event is recorded, because the controller reports the reason.
			w.setCondition(&st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionFalse,
				Reason: v1beta1.ReasonAssignmentError, Message: noAddressMessage})
		}
	case nowhere:
		if st.EgressNode != "" { // its Node was deleted
			st.EgressNode = ""
			setIPs(&st, nil)
		}
		message := "no Node has the address " + join(a.ips)
		for _, ip := range a.ips {
			if own := w.OwnAddress(ip, ""); own != "" {
				message += "; " + ip.String() + " is " + own
			}
		}
		failed("", message, message)
	case unreachableNode:
		message := blockedPrefix + st.EgressNode + ": the node does not answer"
		failed(st.EgressNode, message, message)
	}
	return st, where
}

// whyMoved returns a message suffix, such as "; node n1 was deleted", that explains why the addresses of an Egress
// moved to this node. It returns "" if the status of the Egress base names no other node as their previous holder.
func (w *statusUpdater) whyMoved(eg, base *v1beta1.Egress) string {
	t := w.View
	was := base.Status.EgressNode
	if was == "" {
		// The previous holder has already removed its name from egressNode.
		was = holderOf(assignedCondition(&base.Status))
	}
	rank, _ := nodeRank(base.Status.Conditions, poolIPs(t, eg), was)
	switch {
	case was == "" || was == t.Cfg.NodeName:
		return ""
	case t.NodeTraits.Get(was) == nil:
		return "; node " + was + " was deleted"
	case !t.IsAlive(was):
		return "; node " + was + " does not answer"
	case cannotForward(t, was):
		return "; node " + was + " cannot forward"
	case rank == rankRefused:
		return "; node " + was + " could not hold it"
	case len(poolIPs(t, eg)) > 0 && !slices.Contains(eligible(t, eg), was):
		return "; its pool does not select node " + was
	case len(poolIPs(t, eg)) > 0 && t.NodeTraits.Get(was).Cordoned:
		return "; node " + was + " is cordoned"
	case len(poolIPs(t, eg)) > 0 && t.IsCordoned(was):
		return "; an autoscaler is removing node " + was
	}
	return "; it was on node " + was
}
