package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// isSplit reports whether the addresses of an Egress go to separate nodes, instead of all to one. This is the case if
// the Egress's pools select no node in common, for example with one pool for each zone.
func (v *view) isSplit(e *v1beta1.Egress) bool {
	pools := e.Spec.ExternalIPPools
	return slices.ContainsFunc(pools, func(p string) bool { return p != pools[0] }) &&
		len(poolIPs(v.View, e)) > 1 && len(v.selectedNodes(e)) == 0
}

// partsOf divides an Egress into parts whose addresses one node holds together. Normally the only part is the Egress
// itself. If its pools have no node in common (see isSplit), there is one copy of the Egress for each address.
func (v *view) partsOf(e *v1beta1.Egress) (parts []*v1beta1.Egress) {
	if !v.isSplit(e) {
		return []*v1beta1.Egress{e}
	}
	for _, s := range sourcesOf(v.View, e) {
		parts = append(parts, partOf(e, s))
	}
	return parts
}

func partOf(e *v1beta1.Egress, s source) *v1beta1.Egress {
	part := *e
	part.Spec = v1beta1.EgressSpec{EgressIP: s.ip.String(), ExternalIPPool: s.pool}
	return &part
}

// nearest returns those of the given addresses of an Egress that the Pods of this node should use. In each IP family,
// it prefers addresses that some node holds. If the addresses are on separate nodes (see isSplit), it further prefers
// those in this node's zone.
func (v *view) nearest(e *v1beta1.Egress, ips []netip.Addr) []netip.Addr {
	const sameZone, otherZone, noHolder = 0, 1, 2
	if len(ips) < 2 {
		return ips
	}
	split := v.isSplit(e)
	distance := func(ip netip.Addr) int {
		node, pooled := v.assignedNode.Lookup(ip)
		if pooled && node == "" {
			node = v.unattendedHolder(ip)
		}
		switch {
		case pooled && (node == "" || v.isStuck(e, ip, node)):
			return noHolder
		case split && !v.isInOwnZone(node):
			return otherZone
		}
		return sameZone
	}
	return slices.DeleteFunc(slices.Clone(ips), func(ip netip.Addr) bool {
		nearer := func(o netip.Addr) bool { return o.Is6() == ip.Is6() && distance(o) < distance(ip) }
		return slices.ContainsFunc(ips, nearer)
	})
}

// isStuck reports whether the address ip of the Egress e is free, and the node that should take it reports that it
// cannot.
func (v *view) isStuck(e *v1beta1.Egress, ip netip.Addr, node string) bool {
	reported, _ := nodeRank(e.Status.Conditions, []netip.Addr{ip}, node)
	return reported == rankRefused && v.observedHolder.Get(ip) != node
}

func (v *view) isInOwnZone(node string) bool {
	traits := v.NodeTraits.Get(node)
	return traits != nil && traits.Labels[corev1.LabelTopologyZone] == v.Zone()
}

// unattendedHolder returns the node that last held an Egress IP, if strictEgress is on and that node is up but its
// agent is down. Otherwise it returns "". Pods keep using such a node as long as no other node can take the address.
func (v *view) unattendedHolder(ip netip.Addr) string {
	holder := cmp.Or(v.Claims.Get(ip).Holder, v.statusHolder.Get(ip))
	if v.Cfg.StrictEgress && v.NodeTraits.Has(holder) && v.member(holder).Unattended {
		return holder
	}
	return ""
}

func addressCondition(ip netip.Addr) v1beta1.EgressConditionType {
	return v1beta1.EgressConditionType(v1beta1.AddressCondition + ip.String())
}

func isAddressCondition(c v1beta1.EgressCondition) bool {
	return strings.HasPrefix(string(c.Type), v1beta1.AddressCondition)
}

// addsHolders reports whether newStatus assigns more Egress IPs to nodes than oldStatus, and keeps every address that
// oldStatus assigns on the same node. It compares only the conditions that each describe one address and are True.
func addsHolders(newStatus, oldStatus *v1beta1.EgressStatus) bool {
	holders := func(st *v1beta1.EgressStatus) []v1beta1.EgressCondition {
		return slices.DeleteFunc(slices.Clone(st.Conditions),
			func(c v1beta1.EgressCondition) bool {
				return !isAddressCondition(c) || c.Status != corev1.ConditionTrue
			})
	}
	replaced := func(was v1beta1.EgressCondition) bool {
		is := conditionOf(newStatus, was.Type)
		return is.Status != was.Status || is.Node != was.Node
	}
	return len(holders(newStatus)) > len(holders(oldStatus)) && !slices.ContainsFunc(holders(oldStatus), replaced)
}

// splitStatus returns the status that this node would write for an Egress whose addresses are on separate nodes. Each
// address has its own condition, which the node that holds the address writes. For an address without a node, an
// elected node writes the condition. The addresses in the status and the condition IPAssigned summarise these
// conditions.
func (w *statusUpdater) splitStatus(eg, base *v1beta1.Egress) v1beta1.EgressStatus {
	st := *base.Status.DeepCopy()
	me := w.Cfg.NodeName
	var held, missing []netip.Addr
	for _, s := range sourcesOf(w.View, eg) {
		c, ours := w.desiredAddressCondition(partOf(eg, s), s.ip, conditionOf(&st, addressCondition(s.ip)))
		if ours {
			w.setCondition(&st, c)
		}
		if conditionOf(&st, c.Type).Status == corev1.ConditionTrue {
			held = append(held, s.ip)
		} else {
			missing = append(missing, s.ip)
		}
	}
	if sameStatus(&st, &base.Status) && w.Spokesman(eg.Name) != me {
		return st
	}
	st.EgressNode = ""
	setIPs(&st, held)
	sum := v1beta1.EgressCondition{Type: v1beta1.IPAssigned, Status: corev1.ConditionTrue,
		Reason: v1beta1.ReasonAssigned, Message: "each address is on a node of its own pool"}
	if len(missing) > 0 {
		sum.Status = corev1.ConditionFalse
		sum.Reason = v1beta1.ReasonAssignmentError
		sum.Message = "no Node holds " + join(missing)
	}
	w.setCondition(&st, sum)
	return st
}

// desiredAddressCondition returns the status condition for one address of an Egress whose addresses are on separate
// nodes. It also reports whether this node should write that condition. The argument part is a copy of the Egress with
// only that address, and oldCondition is the condition that the status has now.
func (w *statusUpdater) desiredAddressCondition(part *v1beta1.Egress, ip netip.Addr,
	oldCondition v1beta1.EgressCondition) (v1beta1.EgressCondition, bool) {
	me := w.Cfg.NodeName
	ips := []netip.Addr{ip}
	c := v1beta1.EgressCondition{Type: addressCondition(ip), Status: corev1.ConditionFalse,
		Reason: v1beta1.ReasonAssignmentError}
	switch placed := w.assignedNode.Get(ip); {
	case placed == me && w.holds(ips):
		c.Status = corev1.ConditionTrue
		o := cmp.Or(w.faultObstacle(ips), w.tunnelObstacle(ips), w.subnetObstacle(part))
		c.Reason = v1beta1.ReasonAssigned
		c.Warning = o.reason
		c.Message = holderPrefix + me + o.suffix()
		c.Node = me
		w.refusals.problems.Delete(ip)
		if oldCondition.Node != me {
			w.foundAtStart.Delete(ip)
			w.recordAssigned(part.Name, ips, clause(w.moveReasons[ip])+o.suffix())
		}
	case placed == me && w.refusals.problems.Has(ip):
		c.Message = blockedPrefix + me + ": " + w.refusals.problems.Get(ip)
	case placed == "" && w.Spokesman(part.Name) == me:
		c.Message = "no Node available: " + w.whyNoNode(part)
		if w.mayStillForward(part, oldCondition.Node) {
			c.Node = oldCondition.Node
		}
	case placed != me && placed != "" && oldCondition.Node == me:
		c.Message = "the address is moving to node " + placed
	default:
		return c, false
	}
	return c, !w.lagsBehind(oldCondition.Node, w.statusHolder.Get(ip))
}
