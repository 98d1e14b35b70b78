package egress

import (
	"net/netip"
	"slices"

	"towtank/agent/internal/reads"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/internal/plugin/unit"
)

// marks is the allocator of packet marks as a table.
type marks struct {
	all   *tables.Marks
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

// adoptMarks reads the marks from the rules that use them.
func (e *Egress) adoptMarks(dump []datapath.Object) {
	for _, o := range dump {
		rule, ok := o.(host.IPTables)
		if !ok {
			continue
		}
		if ip, m, ok := pipeline.EgressMarkOf(rule); ok {
			e.env.Marks.Adopt(ip, m.Value)
			e.adopted.Set(ip, true)
			if m.Mask != pipeline.MarkMask {
				// The rule of an earlier agent takes them for its own, until it is gone.
				e.env.Marks.Hold(func(mark uint16) bool { return mark > m.Mask })
			}
		}
	}
	if slices.ContainsFunc(dump, isLeftover) {
		e.env.Marks.Hold(isAntreaMark)
	}
}

// isLeftover reports whether an object is of Antrea's agent. Its rules give packets with a mark the address that had
// the mark there, until they are gone.
func isLeftover(o datapath.Object) bool { return o.Kind() == datapath.KindLeftover }

// isAntreaMark reports whether a rule of Antrea's may match a mark: it looks at the lower eight bits.
func isAntreaMark(mark uint16) bool { return mark&0xff != 0 }

// settleMarks makes marks that were given back usable again when nothing on the node has them any more. What has one,
// and could not be changed or removed yet, would send packets out with the address that has the mark next: the flow of
// a Pod, and what an agent before this one left.
func (e *Egress) settleMarks() {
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
	for key := range e.pods {
		look(e.env.Store.OnNode(unit.PodEgress.Of(key)))
	}
	e.env.Marks.Settled(func(mark uint16) bool {
		return (leftovers && isAntreaMark(mark)) ||
			slices.ContainsFunc(used, func(m pipeline.Mark) bool { return m.Matches(mark) })
	})
	for _, ip := range e.env.Marks.TakeRetry() {
		e.view.marks.watch.Changed(ip) // one that got none may get one now
	}
}
