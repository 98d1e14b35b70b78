package addresses

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/addresses/ownership"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/reads"
	"towtank/agent/serviceip"
)

// deriveUsage registers rules in g that keep two mappings up to date as addresses move: the Egresses that use each
// address, and the source addresses that each Egress gives to its Pods.
func (v *view) deriveUsage(g *reads.Graph) {
	reads.Each(v.users, netip.Addr.Compare, v.updateUsersOf)

	// If this node's Pods switch away from a pool address, their TCP connections through it are reset, so that they do
	// not hang. One rule does that for all addresses, because it has to list conntrack.
	var abandoned []netip.Addr
	var reset *reads.Rules[struct{}]
	reads.Each(v.Egresses, strings.Compare, func(name string) {
		before := v.nearestIPs.Peek(name)
		v.updateAddressesOf(name)
		for _, ip := range before {
			if v.assignedNode.Holds(ip) && !slices.Contains(v.nearestIPs.Peek(name), ip) {
				abandoned = append(abandoned, ip)
				reset.Requeue(struct{}{})
			}
		}
	})
	reset = g.Rule(func() {
		if len(abandoned) > 0 && v.handovers.Possible() {
			v.handovers.Abandon(abandoned)
		}
		abandoned = nil
	})
}

// updateUsersOf recomputes which Egresses and Services use the address ip. It stores the result in the tables
// egressesByIP, placedEgresses and serviceIPs.
func (v *view) updateUsersOf(ip netip.Addr) {
	if v.users.Has(ip) && !v.isSynced() {
		return
	}
	var using, placed []string
	isServiceHere := false
	for _, u := range v.users.Get(ip) {
		isPlaced := !u.fromPool || v.assignedNode.Get(ip) != ""
		if isPlaced {
			placed = append(placed, u.name)
		}
		if isPlaced || v.awaitsHolder(v.Egresses.Get(u.name)) || v.awaitsRoom(ip) {
			using = append(using, u.name)
		}
		isServiceHere = isServiceHere || (isService(u.name) && (v.phaseOf(ip) != standby || v.isLeaving(ip)))
	}
	v.egressesByIP.Put(ip, using, len(using) > 0)
	v.placedEgresses.Put(ip, placed, len(placed) > 0)
	v.serviceIPs.Put(ip, true, isServiceHere)
}

// updateAddressesOf recomputes which source addresses the Pods of the named Egress may use, and which of these the Pods
// of this node prefer. It stores the results in the tables ipsByEgress and nearestIPs.
func (v *view) updateAddressesOf(name string) {
	eg := v.Egresses.Get(name)
	if eg == nil {
		v.ipsByEgress.Delete(name)
		v.nearestIPs.Delete(name)
		return
	}
	if !v.isSynced() {
		return
	}
	var ips []netip.Addr
	for _, s := range sourcesOf(v.View, eg) {
		if slices.Contains(v.egressesByIP.Get(s.ip), name) {
			ips = append(ips, s.ip)
		}
	}
	v.ipsByEgress.Put(name, ips, len(ips) > 0)
	v.nearestIPs.Set(name, v.nearest(eg, ips))
}

// awaitsHolder reports whether the Pods of an Egress keep using a pool address while no node can take it. Their packets
// then reach a node that still has the address, or are dropped. The result is true in two cases:
//   - strictEgress is on, and the Egress does not represent a Service;
//   - a node of the pool counts as alive but cannot forward.
func (v *view) awaitsHolder(eg *v1beta1.Egress) bool {
	if v.Cfg.StrictEgress && !serviceip.IsService(eg) {
		return true
	}
	isHindered := func(node string) bool { return v.cannotForward(node) || v.contactWith(node) == ownership.Gone }
	return slices.ContainsFunc(v.partsOf(eg), func(part *v1beta1.Egress) bool {
		return slices.ContainsFunc(v.membersOf(part), isHindered)
	})
}
