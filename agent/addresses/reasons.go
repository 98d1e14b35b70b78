package addresses

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
)

// whyUnfit returns the reason why the named node should not hold the addresses of the Egress, or "" if it finds nothing
// wrong with the node. The reason is in the past tense, such as "node n1 was cordoned", because it stays in the status
// after the node is repaired.
func (v *view) whyUnfit(eg *v1beta1.Egress, node string) string {
	ips := poolIPs(v.View, eg)
	rank, _ := nodeRank(eg.Status.Conditions, ips, node)
	traits := v.NodeTraits.Get(node)
	fault := v.faultOf(node, ips)
	switch {
	case traits == nil:
		return "node " + node + " was deleted"
	case !v.IsAlive(node) && node == v.Cfg.NodeName:
		return "node " + node + " had left the gossip"
	case !v.IsAlive(node) && v.hasLostSwitch(node):
		return "the agent and Open vSwitch of node " + node + " had stopped"
	case !v.IsAlive(node):
		return "node " + node + " did not answer"
	case v.cannotForward(node):
		return "node " + node + " could not forward"
	case rank == rankRefused:
		return "node " + node + " could not hold it"
	case len(ips) == 0:
		return ""
	case !slices.Contains(v.eligible(eg), node):
		return "its pool did not select node " + node
	case v.lacksCard(&group{egress: eg, ips: ips}, node):
		return "node " + node + " had no network card in its subnet"
	case traits.ShuttingDown:
		return "node " + node + " was shutting down"
	case fault != "" && (!v.IsCordoned(node) || v.isOwnNodeCordoned()):
		return "node " + node + " had lost " + fault
	case traits.Cordoned:
		return "node " + node + " was cordoned"
	case v.IsCordoned(node):
		return "an autoscaler was removing node " + node
	case serviceip.IsService(eg) && len(v.Balancing(eg.Name, []string{node})) == 0:
		return "node " + node + " had no endpoint of the Service"
	case !v.seemsToHaveRoom(node, &group{egress: eg, ips: ips}):
		return "node " + node + " had no room for it"
	}
	return ""
}

// hasLostSwitch reports whether the Open vSwitch of the named node, whose agent is down, is known to have stopped too.
// Without leaveOnStop, an agent leaves the gossip on purpose only for that reason; see agent.Loop.ShouldLeave.
func (v *view) hasLostSwitch(node string) bool {
	m := v.member(node)
	return m.Switchless || (m.Left && !v.Cfg.LeaveOnStop)
}

// isOwnNodeCordoned reports whether this node is cordoned. The cordon of another node then does not explain a move.
func (v *view) isOwnNodeCordoned() bool {
	return v.NodeTraits.Has(v.Cfg.NodeName) && v.IsCordoned(v.Cfg.NodeName)
}

// whyTakenFrom returns the reason why the addresses of the Egress have moved from the named node to this node.
func (v *view) whyTakenFrom(eg *v1beta1.Egress, node string) string {
	if why := v.whyUnfit(eg, node); why != "" {
		return why
	}
	why := "it was on node " + node
	switch ips := poolIPs(v.View, eg); {
	case len(ips) == 0, slices.ContainsFunc(ips, v.isUnmanaged):
		return why + ", and node " + v.Cfg.NodeName + " got it from an administrator"
	case v.Cfg.Failback:
		return why + ", and failback preferred node " + v.Cfg.NodeName
	}
	return why + ", which gave it up or was out of contact"
}

// otherHolder returns the other node that the claim or else the status names as the group's holder, or "".
func (d *decider) otherHolder() string {
	for _, node := range []string{d.claim.Holder, d.statusNode} {
		if node != "" && node != d.Cfg.NodeName {
			return node
		}
	}
	return ""
}

// whyReleased returns the reason why this node is dropping addresses of the group.
func (d *decider) whyReleased() string {
	if why := d.whyUnfit(d.group.egress, d.Cfg.NodeName); why != "" {
		return why
	}
	if node := d.otherHolder(); node != "" {
		return "node " + node + " has taken it over"
	}
	return "node " + d.Cfg.NodeName + " may no longer hold it"
}

// reportPhase logs the reason if this node begins or ceases to hold the address ip by entering the phase next.
func (d *decider) reportPhase(ip netip.Addr, next phase) {
	if wasHeld := d.roles.Peek(ip).phase == holding; wasHeld == (next == holding) {
		return
	}
	object := objectsOf([]string{d.group.egress.Name})[0]
	delete(d.status.moveReasons, ip)
	if next != holding {
		d.env.Log.Info("Released address", "address", ip, "object", object, "reason", d.whyReleased())
		return
	}
	if node := d.otherHolder(); node != "" {
		d.status.moveReasons[ip] = d.whyTakenFrom(d.group.egress, node)
	}
	if d.isUnremovable(ip) {
		d.status.moveReasons[ip] = "node " + d.Cfg.NodeName + " had failed to remove it"
	}
	why := cmp.Or(d.status.moveReasons[ip], "no node held it")
	d.env.Log.Info("Took address", "address", ip, "object", object, "reason", why)
}

// clause returns the text with a leading semicolon, for appending to a message. It returns "" for an empty text.
func clause(text string) string {
	if text == "" {
		return ""
	}
	return "; " + text
}
