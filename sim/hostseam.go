package sim

import (
	"strings"

	"towtank/datapath"
	"towtank/sim/effects"
)

// hostSeam implements datapath.Host on a simulated network namespace.
type hostSeam struct{ p *proc }

// Apply writes ops to the host. Each run of consecutive ops of one class, such as routes or iptables rules, is a
// separate write that an injected fault can hit. If the outcome of a write is unknown, the remaining ops are skipped.
func (h hostSeam) Apply(_ datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	results := make([]datapath.OpResult, 0, len(ops))
	lane := "host"
	if effects.ClassOf(ops[0].Kind()) == effects.Link && len(ops[0].Units) > 0 {
		lane = "link " + ops[0].Units[0]
	}
	h.applyParts(lane, ops, results, done)
}

// applyParts writes the leading ops that have the same class in one operation, and then calls itself for the remaining
// ops. results holds the results so far. At the end, it passes all results to done.
func (h hostSeam) applyParts(
	lane string, ops []datapath.Op, results []datapath.OpResult, done func([]datapath.OpResult),
) {
	if len(ops) == 0 {
		done(results)
		return
	}
	part, rest := datapath.Part(ops)
	class := effects.ClassOf(part[0].Kind())
	n := h.p.node
	var got []datapath.OpResult
	next := func() {
		results = append(results, got...)
		for _, r := range got {
			if r.Outcome == datapath.Unknown {
				done(append(results, datapath.AllResults(len(rest), datapath.Skipped, nil)...))
				return
			}
		}
		h.applyParts(lane, rest, results, done)
	}
	h.p.effect(effect{
		class: class, units: unitsOf(part), text: h.p.node.world.opsText(part), lane: lane,
		do: func() { got = n.ns.Apply(part) },
		fail: func(err error, unknown bool) {
			got = datapath.AllResults(len(part), outcome(unknown), err)
			next()
		},
		respond: next,
	})
}

func (h hostSeam) Dump(done func([]datapath.Object, error)) {
	n := h.p.node
	h.p.read("host", "dump host", func() func() {
		objs := n.ns.Dump()
		return func() { done(objs, nil) }
	})
}

func (h hostSeam) Announce(list []datapath.Announcement, done func(error)) {
	n := h.p.node
	var err error
	h.p.effect(effect{
		class: effects.Announce, text: announcementsText(list), lane: "announce",
		do: func() {
			for _, a := range list {
				if e := n.ns.Announce(a.IP, a.Link); e != nil {
					err = e
				}
			}
		},
		fail:    func(e error, _ bool) { done(e) },
		respond: func() { done(err) },
	})
}

func (h hostSeam) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	n := h.p.node
	h.p.effect(effect{
		class: effects.Flush, text: tuplesText(tuples), lane: "host",
		do:      func() { n.ns.FlushConntrack(tuples) },
		fail:    func(e error, _ bool) { done(e) },
		respond: func() { done(nil) },
	})
}

func (h hostSeam) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	n := h.p.node
	h.p.readConntrack("host", func() func() {
		entries := n.ns.DumpConntrack()
		return func() { done(entries, nil) }
	}, func(err error) { done(nil, err) })
}

func (h hostSeam) Check(o datapath.Object, done func(error)) {
	n := h.p.node
	h.p.read("host", "check", func() func() {
		err := n.ns.Check(o)
		return func() { done(err) }
	})
}

// announcementsText lists the announcements for the event log, as in "172.18.0.50 on eth0".
func announcementsText(list []datapath.Announcement) string {
	texts := make([]string, len(list))
	for i, a := range list {
		texts[i] = a.IP.String() + " on " + a.Link
	}
	return strings.Join(texts, "; ")
}
