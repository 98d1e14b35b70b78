package sim

import (
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/unit"
	"towtank/sim/effects"
)

// ipamSeam implements boundary.IPAM for one agent, on the model of host-local.
type ipamSeam struct{ p *proc }

func (s ipamSeam) Add(a boundary.Attachment, done func([]netip.Prefix, error)) {
	n := s.p.node
	var ips []netip.Prefix
	var err error
	s.p.effect(effect{
		class: effects.IPAM, units: []string{unit.Sandbox.Of(a)}, text: "add " + a.ContainerID,
		lane:    "ipam " + a.ContainerID,
		do:      func() { ips, err = n.ipam.Add(a, kubeletOf(n.world).Requested(a.ContainerID)) },
		fail:    func(e error, _ bool) { done(nil, e) },
		respond: func() { done(ips, err) },
	})
}

func (s ipamSeam) Del(a boundary.Attachment, done func(error)) {
	n := s.p.node
	s.p.effect(effect{
		class: effects.IPAM, units: []string{unit.Sandbox.Of(a)}, text: "del " + a.ContainerID,
		lane:    "ipam " + a.ContainerID,
		do:      func() { n.ipam.Del(a) },
		fail:    func(e error, _ bool) { done(e) },
		respond: func() { done(nil) },
	})
}

// GC frees the addresses of the unused attachments; see hostLocal.Unused. If there is nothing to free, the call
// counts as a read, so it is not in the node's journal and no fault can hit it.
func (s ipamSeam) GC(keep []boundary.Attachment, keepIPs []netip.Addr, done func(error)) {
	n := s.p.node
	if len(n.ipam.Unused(keep, keepIPs)) == 0 {
		s.p.read("ipam gc", "ipam gc", func() func() { return func() { done(nil) } })
		return
	}
	s.p.effect(effect{
		class: effects.IPAM, text: "gc", lane: "ipam gc",
		do: func() {
			for _, a := range n.ipam.Unused(keep, keepIPs) {
				n.ipam.Del(a)
			}
		},
		fail:    func(e error, _ bool) { done(e) },
		respond: func() { done(nil) },
	})
}
