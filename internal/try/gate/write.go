package gate

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

// Write returns a file that expects what the facts show: it allows what works, ignores what is not known or works in
// part, and denies the rest. The facts must have been found with expectations, if only empty ones, so that they have
// the neighbours and ports which a file is checked with.
func Write(c *facts.Facts) string {
	w := &writing{Facts: c, clientsOf: expect.ClientsOf(c), sets: judge.New(c.Zones),
		newPods: map[string]*model.Pod{}}
	w.rules = []*expect.Expectation{{Verb: expect.Deny, From: expect.Pattern{Name: model.Anything},
		To: expect.Pattern{Name: model.Anything}}}
	// A line of the file that is written later stands higher. So general targets come before their parts, and Pods
	// before the Services that go by their names.
	lines := slices.Clone(c.Lines)
	slices.Reverse(lines)
	isRest := func(l *facts.Line) int {
		if l.Kind == facts.ToPods && l.Port.Protocol == "" {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(lines, func(a, b *facts.Line) int {
		if a.Region == nil || b.Region == nil {
			return cmp.Or(int(b.Kind-a.Kind), isRest(a)-isRest(b))
		}
		return cmp.Or(narrowness(a)-narrowness(b), int(a.Port.First)-int(b.Port.First))
	})
	// A line of the file may match more than it is meant to, such as an exception within a network. The second round
	// corrects that, and the third gives up on what is still wrong.
	for _, onlyIgnore := range []bool{false, false, true} {
		for _, l := range lines {
			w.cover(l, onlyIgnore)
		}
	}
	out := expect.Header + "\n"
	for i := 0; i < len(w.rules); {
		e := w.rules[i]
		var clients []string
		for ; i < len(w.rules) && w.rules[i].Number == e.Number; i++ {
			clients = append(clients, w.rules[i].From.String())
		}
		out += fmt.Sprintf("%-6s %s -> %s\n", e.Verb, strings.Join(clients, ", "), e.To)
	}
	return out
}

// narrowness orders the lines of the outside, so that each comes after those whose patterns also match it.
func narrowness(l *facts.Line) int {
	const afterNetworks = 200
	if l.Domain != nil {
		return afterNetworks + 2*strings.Count(l.Domain.Entry, ".") - strings.Count(l.Domain.Entry, "*")
	}
	return l.Region.Network.Bits()
}

// writing is a file of expectations while it is written.
type writing struct {
	*facts.Facts
	rules     []*expect.Expectation
	clientsOf func(expect.Pattern) bitset.Set
	written   int
	sets      *judge.Judge
	// newPods has a Pod without labels for each namespace.
	newPods map[string]*model.Pod
}

// cover adds lines for the facts of a target that the file does not meet yet. With onlyIgnore, it gives up on them.
func (w *writing) cover(l *facts.Line, onlyIgnore bool) {
	all := l.Where((*facts.Outcome).Judged)
	var wrong bitset.Set
	for _, p := range l.Parts() {
		left := all
		for _, e := range expect.About(w.rules, p) {
			clients := w.clientsOf(e.From).And(left)
			if !clients.Empty() {
				unmet := l.Where(func(o *facts.Outcome) bool { return !e.IsMetBy(o.At(p.Backend)) })
				wrong = wrong.Or(clients.And(unmet))
			}
			left = left.Without(clients)
		}
	}
	for _, o := range openedByName(w.rules, l, w.clientsOf) {
		wrong = wrong.Or(o.clients)
	}
	for _, v := range []expect.Verb{expect.Allow, expect.Deny, expect.Ignore} {
		// What is denied at a Service is denied at its Pods too, where a connection may work that is broken here.
		if v == expect.Ignore || !onlyIgnore && (v != expect.Deny || len(l.Backends) == 0) {
			clients := wrong.And(l.Where(v.IsMetBy))
			w.add(v, clients, l)
			wrong = wrong.Without(clients)
		}
	}
}

// add puts a line at the top of the file.
func (w *writing) add(v expect.Verb, clients bitset.Set, l *facts.Line) {
	if clients.Empty() {
		return
	}
	from := w.patternsFor(v, clients, l)
	targets := []expect.Pattern{patternOf(l)}
	if l.Region != nil {
		for _, network := range l.Region.Alike {
			targets = append(targets, expect.Pattern{Network: network, Port: l.Port})
		}
	}
	var added []*expect.Expectation
	for _, to := range targets {
		w.written++
		for _, p := range from {
			added = append(added, &expect.Expectation{Number: w.written, Verb: v, From: p, To: to})
		}
	}
	w.rules = append(added, w.rules...)
}

// patternsFor names some clients of a line. A wildcard also accepts Pods that come later, so it is used only where the
// policies already admit those.
func (w *writing) patternsFor(v expect.Verb, clients bitset.Set, l *facts.Line) (out []expect.Pattern) {
	others, left := l.Where((*facts.Outcome).Judged).Without(clients), clients
	if routed := w.ClientByID[model.RoutedID]; routed != nil {
		others = others.Without(bitset.Of(routed.Index)) // the next round denies it, if need be
	}
	wildcard := func(name string, of bitset.Set, namespaces ...string) {
		p := expect.Pattern{Name: name}
		isClosed := func(namespace string) bool { return !w.admitsNewPod(namespace, l) }
		if matched := w.clientsOf(p); v != expect.Deny && matched.And(left).And(of).Len() > fewClients &&
			matched.And(others).Empty() && !slices.ContainsFunc(namespaces, isClosed) {
			out, left = append(out, p), left.Without(matched)
		}
	}
	wildcard("*/*", w.Given, w.NamespaceOrder...)
	for _, namespace := range w.NamespaceOrder {
		wildcard(namespace+"/*", w.Given, namespace)
	}
	wildcard(model.AssumedPrefix+"*/*", w.OfAssumed)
	for i := range left.All() {
		if r := w.Clients[i].Region; r == nil {
			out = append(out, expect.Pattern{Name: w.Clients[i].ID})
		} else {
			for _, network := range append([]netip.Prefix{r.Network}, r.Alike...) {
				out = append(out, expect.Pattern{Network: network})
			}
		}
	}
	return out
}

// fewClients is up to how many clients are listed by name, even if a wildcard would do.
const fewClients = 2

// admitsNewPod reports whether policies may let a Pod without labels reach all endpoints of a line.
func (w *writing) admitsNewPod(namespace string, l *facts.Line) bool {
	if w.newPods[namespace] == nil {
		w.newPods[namespace] = w.ExampleOf(&model.AbsentClass{Example: policy.Pod{Namespace: namespace}})
	}
	p := w.newPods[namespace]
	return !slices.ContainsFunc(l.To, func(d model.Destination) bool {
		k := judge.Link{Client: p, From: model.End{Addr: d.Addr, Pod: p}, To: d}
		if l.Domain != nil {
			k.Names = []string{l.Domain.Host}
		}
		result := w.sets.Decide(k, w.Real)
		return result.Blocked != nil && result.Doubt == nil
	})
}

// patternOf names the target and the port of a line.
func patternOf(l *facts.Line) expect.Pattern {
	switch l.Kind {
	case facts.ToService:
		return expect.Pattern{Name: model.ServicePrefix + l.Name, Port: l.Port}
	case facts.ToPods:
		return expect.Pattern{Name: l.Workload.Name, Port: l.Port}
	case facts.ToAPIServer:
		return expect.Pattern{Name: model.APIServerID}
	case facts.ToOutside:
		if l.Domain != nil {
			return expect.Pattern{Domain: l.Domain.Entry, Dot: map[bool]string{true: "."}[l.Domain.NeedsDot],
				Port: l.Port}
		}
		if l.Region != nil && l.Region.Network.Bits() > 0 {
			return expect.Pattern{Network: l.Region.Network, Port: l.Port}
		}
		return expect.Pattern{Name: model.OutsideID, Port: l.Port}
	}
	return expect.Pattern{Name: l.PatternName()}
}
