package addresses

import (
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
)

// marks wraps the allocator of the packet marks of Egress IPs. It records who reads an address's mark, so that the
// reader runs again when the mark changes.
type marks struct {
	all   *state.Marks
	watch *reads.Watch[netip.Addr]
}

// of returns the mark of an address, 0 if it has none.
func (m marks) of(ip netip.Addr) uint16 {
	m.watch.Read(ip)
	return m.all.Lookup(ip)
}

func (m marks) allocate(ip netip.Addr) (err error) {
	if m.of(ip) != 0 {
		return nil
	}
	if _, err = m.all.Mark(ip); err == nil {
		m.watch.Changed(ip)
	}
	return err
}

func (m marks) free(ip netip.Addr) {
	if m.of(ip) != 0 {
		m.all.Free(ip)
		m.watch.Changed(ip)
	}
}

// adoptMarks restores the packet marks of Egress IPs from the rules and flows in a dump of the node. Rules of an
// earlier agent or of Antrea may compare fewer bits, and so match other marks too. Those marks are withheld from
// allocation until the rules are gone.
func (e *Addresses) adoptMarks(dump []datapath.Object) {
	for _, o := range dump {
		rule, ok := o.(host.IPTables)
		if !ok {
			continue
		}
		if ip, m, ok := pipeline.EgressMarkOf(rule); ok {
			e.env.Marks.Adopt(ip, m.Value)
			e.adopted.Set(ip, true)
			if m.Mask != pipeline.MarkMask {
				// This rule of an earlier agent has a narrower mask and would also match the higher marks, so reserve
				// them until the rule is gone.
				e.env.Marks.Hold(func(mark uint16) bool { return mark > m.Mask })
			}
		}
	}
	e.adoptMarksOfFlows(dump)
	if slices.ContainsFunc(dump, isLeftover) {
		e.env.Marks.Hold(isAntreaMark)
	}
}

// adoptMarksOfFlows handles the marks that flows still set although their iptables rules are gone, for example after a
// reload of the node's firewall. Such a mark must not go to another address, because the new rules are written before
// the flows. It returns to its address if a flow names that address, and is withheld from allocation otherwise.
func (e *Addresses) adoptMarksOfFlows(dump []datapath.Object) {
	inFlows := map[uint16]bool{}
	for _, o := range dump {
		flow, isFlow := o.(*openflow.Flow)
		if !isFlow || !slices.Contains(markingCookies, flow.Cookie()>>56) {
			continue
		}
		mark, setsMark := pipeline.MarkOf(flow)
		if !setsMark {
			continue
		}
		inFlows[mark.Value] = true
		if ip := tunnelDestination(flow); !ip.IsUnspecified() {
			e.env.Marks.Adopt(ip, mark.Value)
			e.adopted.Set(ip, true)
		}
	}
	e.env.Marks.Hold(func(mark uint16) bool {
		_, isAdopted := e.env.Marks.IP(mark)
		return inFlows[mark] && !isAdopted
	})
}

// markingCookies are the cookie categories of the flows that set the mark of an Egress IP.
var markingCookies = []uint64{unit.EgressIP.Cookie, unit.PodEgress.Cookie}

// tunnelDestination returns the tunnel destination that the flow matches, or the unspecified address.
func tunnelDestination(flow *openflow.Flow) netip.Addr {
	if ip := flow.Match().Get(openflow.TunDst).Value.Addr4(); !ip.IsUnspecified() {
		return ip
	}
	return flow.Match().Get(openflow.TunIPv6Dst).Value.Addr6()
}

// isLeftover reports whether the object o was left by Antrea's agent. Until Antrea's rules are removed, they translate
// marked packets to the address that had the mark under Antrea.
func isLeftover(o datapath.Object) bool { return o.Kind() == datapath.KindLeftover }

// isAntreaMark reports whether one of Antrea's rules, which compare only the lower eight bits, may match mark.
func isAntreaMark(mark uint16) bool { return mark&0xff != 0 }

// settleMarks makes freed packet marks available again once no object on the node uses them. A Pod's flow, or an object
// of an earlier agent, may still have a freed mark because the object could not be changed or removed yet. If the mark
// were reused, such an object would send packets out with the wrong address.
func (e *Addresses) settleMarks() {
	now := e.env.Store.Answers()
	if now == e.marksSeen || !e.env.Marks.Cooling() {
		return
	}
	e.marksSeen = now
	var used []pipeline.Mark
	leftovers := slices.ContainsFunc(e.env.Store.Unowned(), isLeftover)
	look := func(objs []datapath.Object) {
		for _, o := range objs {
			if m, ok := pipeline.MarkOf(o); ok {
				used = append(used, m)
			}
		}
	}
	look(e.env.Store.Unowned())
	//determinism:ignore it only matters which there are
	for name := range e.markUsers {
		look(e.env.Store.OnNode(name))
	}
	e.env.Marks.Settled(func(mark uint16) bool {
		return (leftovers && isAntreaMark(mark)) ||
			slices.ContainsFunc(used, func(m pipeline.Mark) bool { return m.Matches(mark) })
	})
	for _, ip := range e.env.Marks.TakeRetry() {
		e.view.marks.watch.Changed(ip) // An address that got no mark may get one now.
	}
}
