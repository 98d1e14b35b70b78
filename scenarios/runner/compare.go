package runner

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/scenarios/lang"
	"towtank/sim"
)

// matcher compares the results of connections with the expectation of a step.
type matcher struct {
	tank     Tank
	resolver *resolver
	opts     *Options
}

// gotOf summarises the results of one or more connections. The counts cover all results, but Sent and Lost stay 0 if
// there is only one. The other fields describe the last result.
func gotOf(results []sim.Result) Got {
	var g Got
	for _, res := range results {
		g.Sent++
		if res.Verdict != sim.OK {
			g.Lost++
		}
		if res.Backend != "" {
			if g.Backends == nil {
				g.Backends = map[string]int{}
			}
			g.Backends[fmt.Sprintf("%s:%d", res.Backend, res.Port)]++
		}
	}
	last := results[len(results)-1]
	g.Verdict = string(last.Verdict)
	g.Via = last.Via
	g.ReplyVia = last.ReplyVia
	g.HTTP = last.HTTP
	g.Note = last.Note
	g.Cause = last.Cause
	if last.Source.IsValid() {
		g.Source = last.Source.String()
	}
	if last.To.IsValid() {
		g.To = last.To.String()
	}
	if len(results) == 1 {
		g.Sent = 0
		g.Lost = 0
	}
	return g
}

// checkResults records the results of connections in the step s, and fails the step if they do not meet the expectation
// e. A nil expectation accepts anything. It returns the index of the first offending result, or the last index if no
// single result is at fault.
func (m *matcher) checkResults(s *Step, e *lang.Expect, results []sim.Result) int {
	s.Got = gotOf(results)
	last := len(results) - 1
	if e == nil {
		return last
	}
	s.Want = map[string]string{"expect": strings.TrimPrefix(lang.ExpectText(e), "expect ")}
	if m.opts.Unseen != nil {
		results = slices.Clone(results)
		for i := range results {
			results[i].PathUnseen = true
		}
	}
	isPathUnseen := func(res sim.Result) bool { return res.PathUnseen }
	if (e.Via != nil || e.ReplyVia != nil) && slices.ContainsFunc(results, isPathUnseen) {
		s.Detail = "by which node packets go is not seen here, and not compared"
	}
	if _, simulated := m.tank.(simulator); !simulated && e.Tunnel != "" {
		seen := *e
		seen.Verdict = e.Want()
		seen.Tunnel = ""
		e = &seen
		s.Detail = "whether packets are encrypted is not seen here, and not compared"
	}
	for i, res := range results {
		if why := m.compare(e, res); why != "" {
			s.Got = gotOf([]sim.Result{res})
			if e.Tunnel != "" {
				s.Got.Tunnel = tunnelOf(res)
			}
			if len(results) > 1 {
				why = fmt.Sprintf("connection %d of %d: %s", i+1, len(results), why)
			}
			isRight := func(other sim.Result) bool { return m.compare(e, other) == "" }
			s.fail("%s", why)
			s.TimedOut = allTimedOut(slices.DeleteFunc(slices.Clone(results), isRight))
			s.Partly = slices.ContainsFunc(results, isRight)
			return i
		}
	}
	if e.Sticky {
		for i, res := range results {
			if res.Backend != results[0].Backend || res.Port != results[0].Port {
				s.fail("not sticky: %s:%d and %s:%d answered", results[0].Backend, results[0].Port, res.Backend,
					res.Port)
				return i
			}
		}
	}
	if len(e.Backends) > 0 {
		return m.checkBackendSet(s, e.Backends, results)
	}
	return last
}

// allTimedOut reports whether each of the connections was sent, and is not known to have arrived or to have been
// refused.
func allTimedOut(results []sim.Result) bool {
	return !slices.ContainsFunc(results, func(res sim.Result) bool {
		return res.Verdict != sim.Drop || res.Arrived || res.Cause.Unsent()
	})
}

// checkBackendSet fails the step s unless the servers that answered are exactly the set wantBackends. It returns the
// index of the first result from a server outside that set, or the last index if there is no such result.
func (m *matcher) checkBackendSet(s *Step, wantBackends []lang.Endpoint, results []sim.Result) int {
	for i, res := range results {
		if !slices.ContainsFunc(wantBackends, func(w lang.Endpoint) bool { return m.isBackend(w, res) }) {
			s.fail("%s:%d answered, which is not in the set", res.Backend, res.Port)
			return i
		}
	}
	for _, w := range wantBackends {
		if !slices.ContainsFunc(results, func(res sim.Result) bool { return m.isBackend(w, res) }) {
			s.fail("%s never answered in %d connections", w, len(results))
			if len(results) < len(wantBackends) {
				s.Detail += fmt.Sprintf(": %d backends need more connections, so add an option such as count=%d",
					len(wantBackends), 15*len(wantBackends))
			}
			break
		}
	}
	return len(results) - 1
}

// compare checks a connection's result against the expectation e. It returns a description of the first mismatch, or ""
// if there is none.
func (m *matcher) compare(e *lang.Expect, res sim.Result) string {
	if want := e.Want(); want != "" && !want.Allows(lang.Verdict(res.Verdict)) {
		if e.Denied {
			want = "denied"
		}
		return fmt.Sprintf("want %s, got %s", want, res.Verdict)
	}
	if e.Verdict != lang.OK && e.Verdict.Allows(lang.OK) && !res.Arrived {
		return "" // as in ok|drop; the other fields apply only if the packet arrived
	}
	isBackend := func(w lang.Endpoint) bool { return m.isBackend(w, res) }
	backend := fmt.Sprintf("%s:%d", res.Backend, res.Port)
	if why := compareField(e.Backend, res.Arrived, "backend", isBackend, backend); why != "" {
		return why
	}
	isSource := func(a lang.Address) bool { return m.isAddress(a, res.Source) }
	if why := compareField(e.Source, res.Arrived, "source", isSource, formatSeenAddress(res.Source)); why != "" {
		return why
	}
	isTo := func(a lang.Address) bool { return m.isAddress(a, res.To) }
	if why := compareField(e.To, res.Arrived, "to", isTo, formatSeenAddress(res.To)); why != "" {
		return why
	}
	if why := m.comparePath(e, res); why != "" {
		return why
	}
	if got := tunnelOf(res); e.Tunnel != "" && e.Tunnel != got {
		return fmt.Sprintf("want tunnel=%s, got %s", e.Tunnel, got)
	}
	isStatus := func(h lang.HTTPStatus) bool { return int(h) == res.HTTP }
	if why := compareField(e.HTTP, res.HTTP != 0, "http", isStatus, fmt.Sprint("http=", res.HTTP)); why != "" {
		return why
	}
	if e.SameAs != nil {
		return m.compareSameAs(e.SameAs, res)
	}
	return ""
}

// comparePath is the part of compare for via= and reply-via=. It accepts a path that the backend has not seen.
func (m *matcher) comparePath(e *lang.Expect, res sim.Result) string {
	if res.PathUnseen {
		return ""
	}
	isVia := func(n lang.NodeRef) bool { return m.isNode(n, res.Via) }
	if why := compareField(e.Via, res.Via != "", "via", isVia, res.Via); why != "" {
		return why
	}
	isReplyVia := func(n lang.NodeRef) bool { return m.isNode(n, res.ReplyVia) }
	return compareField(e.ReplyVia, res.ReplyVia != "", "reply-via", isReplyVia, res.ReplyVia)
}

// tunnelOf returns how a connection's packets travelled between nodes. It returns "clear" if any packet was
// unencrypted, "encrypted" if all were encrypted, and "none" if no packet travelled between nodes.
func tunnelOf(res sim.Result) string {
	switch {
	case res.Clear:
		return lang.TunnelClear
	case res.Encrypted:
		return lang.TunnelEncrypted
	}
	return "none"
}

func (m *matcher) compareSameAs(e *lang.SameAs, res sim.Result) string {
	o := m.resolver.lastBackends[e.Name]
	if o == nil {
		return "there is no " + e.Name + " to compare with"
	}
	same := res.Arrived && o.backend == res.Backend && o.port == res.Port
	switch {
	case !e.Not && !same:
		return fmt.Sprintf("want the same backend as %s (%s:%d), got %s:%d", e.Name, o.backend, o.port, res.Backend,
			res.Port)
	case e.Not && same:
		return fmt.Sprintf("want another backend than %s, got %s:%d again", e.Name, res.Backend, res.Port)
	}
	return ""
}

// compareField checks one expectation m of the form KEY=A|B or KEY!=A|B. It returns a description of the mismatch, or
// "" if there is none. If no packet arrived, the form with = fails, and the form with != passes.
//
// isSame reports whether a listed value, such as A, equals the observed value. The description names the given key, and
// shows the observed value as the given text.
func compareField[T fmt.Stringer](m *lang.Match[T], arrived bool, key string, isSame func(T) bool, text string) string {
	if m == nil {
		return ""
	}
	if !arrived {
		if m.Not {
			return ""
		}
		return fmt.Sprintf("want %s=%s, but nothing arrived", key, m)
	}
	found := slices.ContainsFunc(m.Of, isSame)
	switch {
	case !m.Not && !found:
		return fmt.Sprintf("want %s=%s, got %s", key, m, text)
	case m.Not && found:
		return fmt.Sprintf("want %s!=%s, got %s", key, m, text)
	}
	return ""
}

func (m *matcher) isBackend(w lang.Endpoint, res sim.Result) bool {
	if w.Port != 0 && w.Port != res.Port {
		return false
	}
	w.Address = m.resolver.disambiguate(w.Address)
	switch w.Kind {
	case lang.AddrPod:
		return res.Backend == w.Namespace+"/"+w.Name
	case lang.AddrBackend:
		o := m.resolver.lastBackends[w.Name]
		return o != nil && o.backend == res.Backend
	case lang.AddrExternal:
		if !m.resolver.isDomain(w.Address) {
			return res.Backend == w.Name
		}
	case lang.AddrNode:
		n, err := m.resolver.node(w.Node)
		return err == nil && res.Backend == "node/"+n.Name
	}
	return m.isAddress(w.Address, res.To)
}

// formatSeenAddress formats an address that a receiver saw in a packet. It returns a placeholder if the address is
// invalid, which means that the backend did not report it.
func formatSeenAddress(a netip.Addr) string {
	if !a.IsValid() {
		return "an address that is not known"
	}
	return a.String()
}

func (m *matcher) isAddress(a lang.Address, got netip.Addr) bool {
	ips, err := m.resolver.addresses(a)
	return err == nil && slices.Contains(ips, got)
}

func (m *matcher) isNode(ref lang.NodeRef, got string) bool {
	n, err := m.resolver.node(ref)
	if err != nil {
		return ref.Name == got
	}
	return n.Name == got
}
