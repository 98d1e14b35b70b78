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

// Write returns the text of an expectations file that describes the connection results c. The file has "allow" lines
// for the connections that work, "partial" lines for those that are uncertain or work in part, and "deny" lines for the
// others. A connection that none of these verbs can describe gets a "keep" line, which checks nothing. Write never uses
// "ignore", because a later comparison would then accept the loss of the connection.
//
// The results must have been collected with a non-nil reach.Options.Expect, even an empty one. Only then do they cover
// all the Pods and ports that a later check of the file tests.
func Write(c *facts.Facts) string {
	w := &fileWriter{Facts: c, clientsOf: expect.ClientsOf(c), sets: judge.New(c.Zones),
		newPods: map[string]*model.Pod{}}
	w.rules = []*expect.Expectation{{Verb: expect.Deny, From: expect.Pattern{Name: model.Anything},
		To: expect.Pattern{Name: model.Anything}}}
	// Each new expectation goes to the top of the file. General targets are therefore handled before their parts, and
	// Pods before the Services that their names also match.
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
	// An expectation may match more than intended, such as an exception within a network. The second round corrects
	// that, and the third writes "keep" for whatever is still wrong.
	for _, giveUp := range []bool{false, false, true} {
		for _, l := range lines {
			w.cover(l, giveUp)
		}
	}
	for _, l := range lines {
		if l.Kind == facts.ToService && l.Where((*facts.Outcome).HasVerdict).Empty() && len(l.Groups) > 0 {
			// The Service has no address, so no expectation matches it yet, and the final "deny" would accept its loss.
			w.put(expect.Expectation{Verb: expect.Keep, To: patternOf(l)}, expect.Pattern{Name: model.Anything})
		}
	}
	out := expect.Header + "\n"
	for i := 0; i < len(w.rules); {
		e := w.rules[i]
		var clients []string
		for ; i < len(w.rules) && w.rules[i].Number == e.Number; i++ {
			clients = append(clients, w.rules[i].From.String())
		}
		out += fmt.Sprintf("%-6s %s -> %s\n", e.Verb, strings.Join(clients, ", "), e.Target())
	}
	return out
}

// narrowness returns a sort key for a target l outside the cluster. Wide networks sort first, then narrower networks,
// and then domain names from general to specific.
func narrowness(l *facts.Line) int {
	const afterNetworks = 200
	if l.Domain != nil {
		return afterNetworks + 2*strings.Count(l.Domain.Entry, ".") - strings.Count(l.Domain.Entry, "*")
	}
	return l.Region.Network.Bits()
}

// fileWriter holds the state of one call of Write, which generates an expectations file. The field "rules" has the
// expectations generated so far, in the order of the file.
type fileWriter struct {
	*facts.Facts
	rules     []*expect.Expectation
	clientsOf func(expect.Pattern) bitset.Set
	written   int
	sets      *judge.Judge
	// newPods has a Pod without labels for each namespace.
	newPods map[string]*model.Pod
}

// cover adds lines to the generated expectations file, so that the file describes the connections to the target port l.
// It adds lines only for the clients that the file does not yet describe correctly.
//
// giveUp is true in the last round. cover then adds only "keep" lines, which check nothing, for the clients whose
// connections still violate the file.
func (w *fileWriter) cover(l *facts.Line, giveUp bool) {
	all := l.Where((*facts.Outcome).HasVerdict)
	var wrong bitset.Set
	for _, p := range l.Parts() {
		left := all
		for _, e := range expect.Matching(w.rules, p) {
			clients := w.clientsOf(e.From).And(left)
			if !clients.Empty() {
				wrong = wrong.Or(clients.And(l.Where(func(o *facts.Outcome) bool {
					return !e.IsMetAt(o, p.Backend) || (!giveUp && understates(e, l, o))
				})))
			}
			left = left.Without(clients)
		}
	}
	for _, o := range openedByName(w.rules, l, w.clientsOf) {
		wrong = wrong.Or(o.clients)
	}
	if giveUp {
		w.add(expect.Expectation{Verb: expect.Keep}, wrong, l)
		return
	}
	open := wrong.And(l.Where(expect.Allow.IsMetBy))
	closed := wrong.And(l.Where(expect.Deny.IsMetBy))
	// A "deny" for a Service also applies to its Pods, where a direct connection may work although this one is broken.
	closed = closed.Without(open)
	if len(l.Backends) > 0 {
		closed = nil
	}
	// The pattern "outside" also matches the networks, so its expectation must come after theirs in the file.
	w.add(expect.Expectation{Verb: expect.Partial}, wrong.Without(open).Without(closed), l)
	for _, g := range l.Groups {
		as := egressSources(g.Outcome)
		same := open.And(l.Where(func(o *facts.Outcome) bool { return slices.Equal(egressSources(o), as) }))
		w.add(expect.Expectation{Verb: expect.Allow, As: as}, same, l)
		open = open.Without(same)
		if open.Empty() {
			break
		}
	}
	w.add(expect.Expectation{Verb: expect.Deny}, closed, l)
}

// understates reports whether the expectation e is too weak to describe the outcome o at the target port l, even if o
// meets e. The port then needs its own line in the expectations file that Write generates. Examples are a "partial" for
// connections that all fail, and an "allow" without an "as" clause for a client that uses an Egress.
func understates(e *expect.Expectation, l *facts.Line, o *facts.Outcome) bool {
	if e.Verb == expect.Partial {
		return o.IsClosed() && len(l.Backends) == 0
	}
	isIndirect := len(l.Routings) > 0 && e.To != patternOf(l) // a Service or a route can break while its Pods work
	return e.Verb == expect.Allow && (isIndirect || (e.As == nil && egressSources(o) != nil))
}

// egressSources returns the source addresses with which the connections of the outcome o leave the cluster, sorted and
// spelled as in an expectations file. An entry is an IP address, "egress/NAME" or "node". The result is nil if no
// Egress object provides any of the addresses.
func egressSources(o *facts.Outcome) []string {
	isEgress := func(s facts.Source) bool { return strings.HasPrefix(s.Name, facts.EgressPrefix) }
	if !slices.ContainsFunc(o.Sources, isEgress) {
		return nil
	}
	return sourcesOf(o)
}

func sourcesOf(o *facts.Outcome) (out []string) {
	for _, s := range o.Sources {
		out = append(out, s.String())
	}
	slices.Sort(out)
	return out
}

// add inserts lines at the top of the generated expectations file, for the connections from the given clients to the
// target port l. The lines take their verb from e.Verb, and their list of source addresses from e.As. add does nothing
// if there are no clients.
func (w *fileWriter) add(e expect.Expectation, clients bitset.Set, l *facts.Line) {
	if clients.Empty() {
		return
	}
	from := w.patternsFor(e.Verb, clients, l)
	if l.Region != nil {
		for _, network := range slices.Backward(l.Region.Alike) {
			e.To = expect.Pattern{Network: network, Port: l.Port}
			w.put(e, from...)
		}
	}
	e.To = patternOf(l)
	w.put(e, from...)
}

// put inserts one line at the top of the generated expectations file. The line lists the given clients. It takes its
// verb from e.Verb, its target from e.To, and its list of source addresses from e.As.
func (w *fileWriter) put(e expect.Expectation, clients ...expect.Pattern) {
	w.written++
	var added []*expect.Expectation
	for _, from := range clients {
		added = append(added, &expect.Expectation{Number: w.written, Verb: e.Verb, From: from, To: e.To, As: e.As})
	}
	w.rules = append(added, w.rules...)
}

// patternsFor returns the patterns that name the given clients in a line of an expectations file. The line has the verb
// v and the target port l. A wildcard such as "shop/*" also matches Pods that are added later. patternsFor therefore
// uses it only if the policies already admit such Pods, and never in a "deny" line.
func (w *fileWriter) patternsFor(v expect.Verb, clients bitset.Set, l *facts.Line) (out []expect.Pattern) {
	others := l.Where((*facts.Outcome).HasVerdict).Without(clients)
	left := clients
	if routed := w.ClientByID[model.RoutedID]; routed != nil {
		others = others.Without(bitset.Of(routed.Index)) // the next round denies it, if need be
	}
	wildcard := func(name string, of bitset.Set, namespaces ...string) {
		p := expect.Pattern{Name: name}
		isClosed := func(namespace string) bool { return !w.admitsNewPod(namespace, l) }
		if matched := w.clientsOf(p); v != expect.Deny && matched.And(left).And(of).Len() > maxListedClients &&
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

// maxListedClients decides when Write uses a wildcard such as "shop/*" in a line of an expectations file. The wildcard
// must replace more than this number of client names.
const maxListedClients = 2

// admitsNewPod reports whether the policies may let a new Pod reach all endpoints of the target port l. The Pod is in
// the given namespace and has no labels. An uncertain verdict counts as admitted.
func (w *fileWriter) admitsNewPod(namespace string, l *facts.Line) bool {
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

// patternOf returns the pattern by which an expectations file names the target and the port that l describes.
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
