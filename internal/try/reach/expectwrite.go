package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Expectations returns a file that expects what the table found: it allows what works, ignores what is not known or
// works in part, and denies the rest. The table must have been found with Options.Expect set, if only to an empty file,
// so that it has the neighbours which a file is checked with.
func (t *Table) Expectations() string {
	c := t.cluster
	w := &writing{cluster: c, clientsOf: c.clientsOf()}
	w.rules = []*expectation{{verb: deny, from: pattern{name: anything}, to: pattern{name: anything}}}
	// A line of the file that is written later stands higher. So general targets come before their parts, and Pods
	// before the Services that go by their names.
	lines := slices.Clone(c.lines)
	slices.Reverse(lines)
	isRest := func(l *line) int {
		if l.kind == toPods && l.port.Protocol == "" {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(lines, func(a, b *line) int {
		if a.region == nil || b.region == nil {
			return cmp.Or(int(b.kind-a.kind), isRest(a)-isRest(b))
		}
		return cmp.Or(a.narrowness()-b.narrowness(), int(a.port.First)-int(b.port.First))
	})
	// A line of the file may match more than it is meant to, such as an exception within a network. The second round
	// corrects that, and the third gives up on what is still wrong.
	for _, onlyIgnore := range []bool{false, false, true} {
		for _, l := range lines {
			w.cover(l, onlyIgnore)
		}
	}
	out := header + "\n"
	for i := 0; i < len(w.rules); {
		e := w.rules[i]
		var clients []string
		for ; i < len(w.rules) && w.rules[i].number == e.number; i++ {
			clients = append(clients, w.rules[i].from.String())
		}
		out += fmt.Sprintf("%-6s %s -> %s\n", e.verb, strings.Join(clients, ", "), e.to)
	}
	return out
}

// narrowness orders the lines of the outside, so that each comes after those whose patterns also match it.
func (l *line) narrowness() int {
	const afterNetworks = 200
	if l.domain != nil {
		return afterNetworks + 2*strings.Count(l.domain.entry, ".") - strings.Count(l.domain.entry, "*")
	}
	return l.region.network.Bits()
}

// writing is a file of expectations while it is written.
type writing struct {
	*cluster
	rules     []*expectation
	clientsOf func(pattern) set
	written   int
}

// cover adds lines for the facts of a target that the file does not meet yet. With onlyIgnore, it gives up on them.
func (w *writing) cover(l *line, onlyIgnore bool) {
	all := l.where((*outcome).judged)
	var wrong set
	for _, p := range l.parts() {
		left := all
		for _, e := range about(w.rules, p) {
			clients := w.clientsOf(e.from).and(left)
			if !clients.empty() {
				unmet := l.where(func(o *outcome) bool { return !e.isMetBy(o.at(p.backend)) })
				wrong = wrong.or(clients.and(unmet))
			}
			left = left.without(clients)
		}
	}
	for _, o := range openedByName(w.rules, l, w.clientsOf) {
		wrong = wrong.or(o.clients)
	}
	for _, v := range []verb{allow, deny, ignore} {
		// What is denied at a Service is denied at its Pods too, where a connection may work that is broken here.
		if v == ignore || !onlyIgnore && (v != deny || len(l.backends) == 0) {
			clients := wrong.and(l.where(func(o *outcome) bool { return o.meets(v) }))
			w.add(v, clients, l, all)
			wrong = wrong.without(clients)
		}
	}
}

// add puts a line at the top of the file. All are the clients that the target has facts about.
func (w *writing) add(v verb, clients set, l *line, all set) {
	if clients.empty() {
		return
	}
	self := l.self()
	if l.of(self) != nil {
		self = nil
	}
	var from []pattern
	crowd := w.crowdOf(clients, self)
	if crowd.all {
		from = append(from, pattern{name: "*/*"})
	}
	for _, namespace := range crowd.namespaces {
		from = append(from, pattern{name: namespace + "/*"})
	}
	assumed := w.clientsOf(pattern{name: assumedPrefix + "*/*"})
	allAssumed := assumed.without(w.ofAbsent).len() > 1 && assumed.without(clients).and(all).empty() &&
		!assumed.and(clients).without(w.ofAbsent).empty()
	if allAssumed {
		from = append(from, pattern{name: assumedPrefix + "*/*"})
	}
	for _, c := range crowd.others {
		switch {
		case c.region != nil:
			for _, network := range append([]netip.Prefix{c.region.network}, c.region.alike...) {
				from = append(from, pattern{network: network})
			}
		case c.kind != fromAssumed && c.kind != fromAbsent || !allAssumed:
			from = append(from, pattern{name: c.id})
		}
	}
	targets := []pattern{l.pattern()}
	if l.region != nil {
		for _, network := range l.region.alike {
			targets = append(targets, pattern{network: network, port: l.port})
		}
	}
	var added []*expectation
	for _, to := range targets {
		w.written++
		for _, p := range from {
			added = append(added, &expectation{number: w.written, verb: v, from: p, to: to})
		}
	}
	w.rules = append(added, w.rules...)
}

// pattern names the target and the port of a line.
func (l *line) pattern() pattern {
	switch l.kind {
	case toService:
		return pattern{name: servicePrefix + l.name, port: l.port}
	case toPods:
		return pattern{name: l.workload.name, port: l.port}
	case toAPIServer:
		return pattern{name: apiServerID}
	case toOutside:
		if l.domain != nil {
			return pattern{domain: l.domain.entry, dot: map[bool]string{true: "."}[l.domain.needsDot], port: l.port}
		}
		if l.region != nil && l.region.network.Bits() > 0 {
			return pattern{network: l.region.network, port: l.port}
		}
		return pattern{name: outsideID, port: l.port}
	}
	return pattern{name: l.patternName()}
}
