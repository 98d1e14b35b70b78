package state

// IsDown reports whether the named node appears not to forward traffic. It is false if only the node's agent has
// stopped, and while this node is itself cut off from the gossip.
//
// With leaveOnStop, a node also leaves the gossip whenever its agent restarts, so its Node must confirm the outage.
// Without gossip, a node is down only if it was taken out of use and its kubelet has stopped reporting.
func (v *View) IsDown(node string) bool {
	hasGossip := v.Cfg.GossipPort != 0
	if hasGossip && !v.isMissing(node) {
		return false
	}
	traits := v.NodeTraits.Get(node)
	if traits == nil {
		return true
	}
	isRetired := traits.Cordoned || traits.Doomed || traits.ShuttingDown
	if !hasGossip {
		return isRetired && traits.Unreported
	}
	return !v.Cfg.LeaveOnStop || isRetired || traits.Unreported
}

// isMissing reports whether this agent takes part in the gossip, but gets neither gossip nor ping replies from the
// named node.
func (v *View) isMissing(node string) bool {
	if v.IsAlive(node) || v.Member(node).Unattended {
		return false
	}
	return v.Synced(Gossip) && v.IsAlive(v.Cfg.NodeName) && !v.Gossip().Isolated
}
