package pods

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// conntrackEffect is a datapath object whose only purpose is to flush the conntrack entries of a Pod's address when the
// object is removed. A sandbox has such objects for the addresses of a primary interface. They are removed when no
// sandbox on this node has the address any more, so the next Pod with the address does not inherit its connections.
type conntrackEffect struct {
	from netip.Addr
	zone uint16 // 0 for the kernel; the Service zone stands for all zones of the switch
	// elsewhere reports whether a Pod on another node has the address by now. Most entries then belong to that Pod.
	elsewhere func(netip.Addr) bool
	// flushInbound is set if connections to the Pod are flushed too, because policies do not check established
	// connections.
	flushInbound bool
	// nodeIPs are the addresses to which this node masquerades its Pods. They are set only for the host's zone.
	nodeIPs []netip.Addr
}

// conntrackEffects returns the objects whose removal flushes the conntrack entries of a sandbox's addresses. Secondary
// interfaces have none, because their connections are not tracked.
func (r *renderer) conntrackEffects(s *state.Sandbox) (list []datapath.Object) {
	elsewhere := func(a netip.Addr) bool {
		node := r.NodeOfPooled(a)
		return node != "" && node != r.Cfg.NodeName
	}
	for _, ip := range s.IPs {
		if a := ip.Addr(); s.First() {
			list = append(list, &conntrackEffect{a, 0, elsewhere, false, r.nodeIPs(a.Is6())},
				&conntrackEffect{a, pipeline.ServiceZone(a.Is6()), elsewhere, r.Cfg.HasPolicies(), nil})
		}
	}
	return list
}

// nodeIPs returns this node's transport address and InternalIP in one IP family.
func (r *renderer) nodeIPs(v6 bool) (addresses []netip.Addr) {
	for _, device := range r.Cfg.Interfaces() {
		if own := device.Address(v6); own.IsValid() {
			addresses = append(addresses, own.Addr())
		}
	}
	return addresses
}

// masqueradedFlows returns the tuples of the UDP and SCTP flows that have left with this node's address. If the Pod's
// address has moved to a Pod of another node, and this node holds that Pod's Egress IP, such an entry would give a new
// flow with the same ports the node's address.
func (c *conntrackEffect) masqueradedFlows() (tuples []datapath.Tuple) {
	for _, ip := range c.nodeIPs {
		for _, proto := range []uint8{openflow.ProtoUDP, openflow.ProtoSCTP} {
			tuples = append(tuples, datapath.Tuple{Proto: proto, Source: c.from, As: ip})
		}
	}
	return tuples
}

// isFlushing reports whether the conntrack flush for the removed sandbox s is still pending. A failed flush is retried,
// but not waited for, because it must not keep the address from being released.
func (p *Pods) isFlushing(s *state.Sandbox) bool {
	return slices.ContainsFunc(p.renderer.conntrackEffects(s), func(o datapath.Object) bool {
		return p.env.Store.Leaving(o.Key()) && !p.state.Refusals.Has(state.EffectName(o.Key()))
	})
}

func (c *conntrackEffect) Kind() datapath.Kind { return datapath.KindConntrack }

func (c *conntrackEffect) Key() datapath.Key { return datapath.Key{Kind: c.Kind(), Name: c.String()} }

func (c *conntrackEffect) String() string { return fmt.Sprintf("zone=%d pod=%s", c.zone, c.from) }

func (c *conntrackEffect) Zone() uint16 { return c.zone }

func (c *conntrackEffect) MadeByFlows() bool { return false }

func (c *conntrackEffect) Outdated(datapath.Object) []datapath.Tuple { return nil }

func (c *conntrackEffect) Allows(datapath.ConntrackEntry) bool { return true }

func (c *conntrackEffect) Ended() (tuples []datapath.Tuple) {
	switch {
	case c.elsewhere(c.from):
		return c.masqueradedFlows()
	case c.zone == 0:
		return []datapath.Tuple{{Source: c.from}}
	}
	for _, zone := range pipeline.Zones([]bool{c.from.Is6()}) {
		for _, proto := range []uint8{openflow.ProtoTCP, openflow.ProtoUDP, openflow.ProtoSCTP} {
			tuples = append(tuples, datapath.Tuple{Zone: zone, Proto: proto, Source: c.from})
			if c.flushInbound && zone == c.zone {
				tuples = append(tuples, datapath.Tuple{Zone: zone, Proto: proto,
					Backend: netip.AddrPortFrom(c.from, 0)})
			}
		}
	}
	return tuples
}
