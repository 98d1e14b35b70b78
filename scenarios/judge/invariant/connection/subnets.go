package connection

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/scenarios/judge/reference/egressips"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file detects the causes of the exemption subnet-mismatch. The predicates compare the scenario's configuration
// with the scenario's networks. They never rely on the agent's output, so they cannot hide a mistake of the agent.

func (a *Attempt) endedAtSubnetMismatch() bool {
	return a.failed() && (a.endedAtWrongVLAN() || a.endedOnPoolLink() || a.endedAtMissingCard())
}

// endedAtMissingCard reports whether the last packet was lost because a node holds a pool address without having a card
// in the address's network. ARP or NDP then gets no reply, in one of two places:
//   - The holder asks for the pool's gateway, or for a server in the pool's subnet.
//   - Another machine asks for the pool address.
//
// If the former holder is powered off, that machine sends its packets there until it asks again.
//
// The rule card-placement checks whether that node may hold the address.
func (a *Attempt) endedAtMissingCard() bool {
	w := a.cluster.World
	awaited := a.Journey.AwaitedNeighbour()
	if hops := a.Journey.Hops; !awaited.IsValid() && len(hops) > 0 {
		last := hops[len(hops)-1]
		if receiver := w.Node(last.To); receiver != nil && !receiver.Up() && w.Node(last.From) == nil {
			awaited = last.Dst
		}
	}
	for _, network := range w.SeparateNetworks() {
		lacksCard := func(name string) bool {
			n := w.Node(name)
			return n != nil && len(history.CardsFor(n, awaited)) == 0
		}
		if len(network.Nodes) == 0 || !network.CIDR.Contains(awaited) {
			continue
		}
		hasAwaited := func(s *v1beta1.SubnetInfo) bool { return subnetOf(s).Contains(awaited) }
		at := a.Journey.At()
		holders := w.Holders(awaited)
		return (lacksCard(at) && slices.ContainsFunc(a.subnetsHeldBy(at), hasAwaited)) ||
			slices.ContainsFunc(holders, lacksCard)
	}
	return false
}

// endedAtWrongVLAN reports whether the last packet was lost because its next-hop address is on the wrong VLAN. That is,
// the scenario has configured the address on one VLAN, but the network has the address's subnet on another. As a
// result, ARP or NDP got no reply, or the node with the address did not accept the frame.
func (a *Attempt) endedAtWrongVLAN() bool {
	path := &a.Journey
	ip := path.AwaitedNeighbour()
	if _, untaken := path.End.(packet.NoVLANLink); untaken && len(path.Hops) > 0 {
		ip = path.Hops[len(path.Hops)-1].Dst
	}
	if !ip.IsValid() {
		return false
	}
	w := a.cluster.World
	return slices.ContainsFunc(w.Holders(ip), func(holder string) bool {
		vlan, known := a.configuredVLAN(w.Node(holder), ip)
		return known && !slices.Contains(w.VLANsOf(ip), vlan)
	})
}

// configuredVLAN returns the VLAN on which the scenario intends node n to have the address ip, regardless of where the
// agent has put the address. For an address from a pool, this is the VLAN in the pool's subnetInfo, or 0 if there is
// none. For an address that the scenario has added to the uplink, it is 0. For any other address, and for one that
// belongs on a second card, ok is false.
func (a *Attempt) configuredVLAN(n *sim.Node, ip netip.Addr) (vlan int, ok bool) {
	pool := poolOf(a.cluster.View(n), ip)
	switch {
	case pool == nil:
		return 0, isOnUplink(n, ip) && !history.AgentConfigured(n, ip)
	case history.BelongsOnSecondCard(n, ip):
		return 0, false
	case pool.Spec.SubnetInfo == nil:
		return 0, true
	}
	return int(pool.Spec.SubnetInfo.VLAN), true
}

func isOnUplink(n *sim.Node, ip netip.Addr) bool {
	return slices.ContainsFunc(n.Netns().Link(sim.Uplink).Addresses(), func(p netip.Prefix) bool {
		return p.Addr() == ip
	})
}

// endedOnPoolLink reports whether the packet was lost because the subnetInfo of an ExternalIPPool does not match the
// actual network. It detects two cases on a node that has an address from the pool:
//   - The node waited for ARP or NDP to resolve an address in the pool's subnet, but that address is not on the pool's
//     VLAN.
//   - The node sent the packet to the pool's gateway, which did not forward it.
func (a *Attempt) endedOnPoolLink() bool {
	w := a.cluster.World
	path := &a.Journey
	if awaited := path.AwaitedNeighbour(); awaited.IsValid() {
		return slices.ContainsFunc(a.subnetsHeldBy(path.At()), func(s *v1beta1.SubnetInfo) bool {
			return subnetOf(s).Contains(awaited) && !slices.Contains(w.VLANsOf(awaited), int(s.VLAN))
		})
	}
	if path.End != nil || len(path.Hops) == 0 {
		return false
	}
	last := path.Hops[len(path.Hops)-1]
	return slices.ContainsFunc(a.subnetsHeldBy(last.From), func(s *v1beta1.SubnetInfo) bool {
		gateway, _ := netip.ParseAddr(s.Gateway)
		host := a.cluster.ExternalAt(gateway)
		return host != nil && host.Name() == last.To && last.Dst != gateway
	})
}

func subnetOf(s *v1beta1.SubnetInfo) netip.Prefix {
	gateway, _ := netip.ParseAddr(s.Gateway)
	return netip.PrefixFrom(gateway, int(s.PrefixLength))
}

// subnetsHeldBy returns the subnetInfo of each ExternalIPPool from which the node named machine has an address. It
// returns nil if machine is not the name of a node.
func (a *Attempt) subnetsHeldBy(machine string) (subnets []*v1beta1.SubnetInfo) {
	n := a.cluster.World.Node(machine)
	if n == nil {
		return nil
	}
	for _, own := range n.Netns().Addresses() {
		if pool := poolOf(a.cluster.View(n), own.Addr()); pool != nil && pool.Spec.SubnetInfo != nil {
			subnets = append(subnets, pool.Spec.SubnetInfo)
		}
	}
	return subnets
}

// poolOf returns the ExternalIPPool from which an Egress or a Service in the view v got address a, or nil.
func poolOf(v *reference.View, a netip.Addr) *v1beta1.ExternalIPPool {
	for _, name := range slices.Sorted(maps.Keys(v.Egresses)) {
		for _, requested := range egressips.Requested(v.Egresses[name]) {
			if ip, err := netip.ParseAddr(requested.IP); err == nil && ip == a && requested.Pool != "" {
				return v.Pools[requested.Pool]
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(v.Services)) {
		if ip, pool := reference.BalancerOf(v.Services[key]); ip == a {
			return v.Pools[pool]
		}
	}
	return nil
}

// endedOnCard reports whether the server's reply to a pool address was lost in the host of its holder. A holder
// must accept the reply whatever its routes and its rp_filter are.
func (a *Attempt) endedOnCard() bool {
	hops := a.Journey.Hops
	if len(hops) == 0 || a.Journey.EndedInSwitch() {
		return false
	}
	last := hops[len(hops)-1]
	n := a.cluster.World.Node(last.To)
	return last.Reply && !last.Tunnel && n != nil && history.AgentConfigured(n, last.Dst)
}

// endedAtReversePathFilter reports whether the holder's strict rp_filter has dropped the server's reply to a pool
// address. That is a failure even though a command of the scenario has turned the filter on.
func (a *Attempt) endedAtReversePathFilter() bool {
	if !a.endedOnCard() {
		return false
	}
	holder := a.cluster.World.Node(a.Journey.At())
	card := sim.Uplink
	if history.BelongsOnSecondCard(holder, a.Result.Source) {
		card = history.CardsFor(holder, a.Result.Source)[0]
	}
	return history.FiltersOn(holder, card, a.Result.To)
}
