package egress

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
)

// outdated reports whether a condition is to go because nobody is left who would take it back: that Pods lack a tunnel
// to the holder, where there is one or no holder, and what a Node said of itself that was deleted. One node takes it
// back, not all.
func (w *statuses) outdated(eg *v1beta1.Egress, st *v1beta1.EgressStatus, c v1beta1.EgressCondition) bool {
	me := w.Cfg.NodeName
	speaks := func() bool { return w.Spokesman(eg.Name) == me }
	if c.Type == v1beta1.TunnelAvailable {
		return (st.EgressNode == "" && speaks()) || (st.EgressNode == me && w.Cfg.HasTunnel())
	}
	if isOfAddress(c) {
		current := func(ip netip.Addr) bool { return addressCondition(ip) == c.Type }
		return !(isSplit(w.View, eg) && slices.ContainsFunc(poolIPs(w.View, eg), current)) && speaks()
	}
	node, ofNode := strings.CutPrefix(string(c.Type), nodeCondition)
	return ofNode && !w.Nodes.Has(node) && !w.IsAlive(node) && speaks()
}

// assignment returns the status of base with what this node says of where the address is.
func (w *statuses) assignment(eg, base *v1beta1.Egress) (v1beta1.EgressStatus, situation) {
	me := w.Cfg.NodeName
	a := w.sightOf(eg, base)
	where := w.situation(&a)
	booting := where == noNode && len(eligible(w.View, eg)) < len(membersOf(w.View, eg))
	waits := where == nowhere || where == silentNode || booting
	if a.spoken && a.silent(where) && !w.IsAlive(base.Status.EgressNode) {
		w.speakAgain(eg.Name)
	}
	if a.silent(where) || (waits && !w.unassignedLongEnough(eg.Name)) {
		return *base.Status.DeepCopy(), where
	}
	if !waits {
		w.memoryOf(eg.Name).nowAssigned()
	}
	st := *base.Status.DeepCopy()
	failed := func(node, message, event string) {
		w.set(&st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionFalse,
			Reason: v1beta1.ReasonAssignmentError, Message: message, Node: node})
		w.tell(eg.Name, "Warning", v1beta1.ReasonAssignmentError, event)
	}
	switch where {
	case heldHere:
		for _, ip := range a.ips {
			w.problems.Delete(ip)
			if base.Status.EgressNode != me {
				w.found.Delete(ip) // another node had it, or this one died before it told the neighbours
			}
		}
		st.EgressNode = me
		setIPs(&st, a.ips)
		why := w.whyMoved(eg, base)
		rest := ""
		if a.notUsed != "" {
			rest = notUsedPrefix + a.notUsed
		}
		if a.pooled || rest != "" || hasCondition(base) {
			w.assigned(&st, base, why, rest)
		}
		if !w.Cfg.HasTunnel() && !serviceip.IsService(eg) {
			w.set(&st, v1beta1.EgressCondition{Type: v1beta1.TunnelAvailable, Status: corev1.ConditionFalse,
				Reason: reasonNoTunnel, Message: "Pods of other nodes than " + me + " cannot leave with " +
					join(a.ips) + ", and are silent towards the outside: " + noTunnel})
		}
		w.tellAssigned(eg.Name, a.ips, why+rest)
	case blockedHere:
		message := inTheWayPrefix + me + ": " + a.problem
		failed(me, message, message)
		if st.EgressNode == me || !w.IsAlive(st.EgressNode) {
			st.EgressNode = "" // who is dead takes nothing back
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
		w.tell(eg.Name, "Normal", eventUnassigned, "Unassigned address "+was+" from Node "+me)
	case otherFamily:
		st.EgressNode = ""
		setIPs(&st, nil)
		failed("", "not used: "+a.notUsed, "not used: "+a.notUsed)
	case noAddress:
		st.EgressNode = ""
		setIPs(&st, nil)
		if hasCondition(base) { // without an Event, because the controller says why
			w.set(&st, v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionFalse,
				Reason: v1beta1.ReasonAssignmentError, Message: withoutAddress})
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
	case silentNode:
		message := inTheWayPrefix + st.EgressNode + ": the node does not answer"
		failed(st.EgressNode, message, message)
	}
	return st, where
}

// whyMoved says why the node that had the address has it no longer, now that this one has it; "" if it did not move.
func (w *statuses) whyMoved(eg, base *v1beta1.Egress) string {
	t := w.View
	was := base.Status.EgressNode
	if was == "" {
		was = holderOf(assigned(&base.Status)) // it has taken its name back
	}
	rank, _ := standing(base.Status.Conditions, poolIPs(t, eg), was)
	switch {
	case was == "" || was == t.Cfg.NodeName:
		return ""
	case t.NodeTraits.Get(was) == nil:
		return "; node " + was + " was deleted"
	case !t.IsAlive(was):
		return "; node " + was + " does not answer"
	case unable(t, was):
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
