package scenarios

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/internal/lib/private"
	"towtank/internal/scenarios/failure"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// probe runs a probe step, which opens one or more connections and checks each against the expectation.
func (r *Runner) probe(st lang.Step, s *Step) error {
	p := st.(lang.Probe)
	count := max(p.Count, 1)
	var results []sim.Result
	var last Flow
	var branches flowBranches
	for i := range count {
		f, err := r.flow(p.From, p.To, p.Flow)
		// A probe to a Pod without an address is not an error. It gets no answer, like a probe to an unused address.
		if err != nil && !errors.Is(err, errNoAddress) {
			return r.failOrAbort(s, err)
		}
		if r.skipIfUnsupported(s, p.As, p.To.Address, f) {
			return nil
		}
		if i == 0 && p.Expect != nil {
			if branches, err = r.branchesOf(p.To, f); err != nil {
				return asInvalidStep(err)
			}
		}
		res, err := r.connectAndReport(p.From, p.To, f, func() (sim.Result, error) {
			// In a Go test, one matcher must not decide which endpoints the next one sees.
			if r.opts.Live != nil && len(branches.all) > 0 && count == 1 && p.As == "" && r.hasSessionAffinity(p.To) {
				return branches.all[0].Result, nil
			}
			return r.tank.Probe(f)
		})
		if err != nil {
			return asInvalidStep(err)
		}
		results = append(results, res)
		last = f
		if r.opts.CheckProbes && p.Expect == nil {
			r.reportInvariants(r.tank.Invariants().Probed(f, res))
		}
	}
	if p.As != "" {
		final := results[len(results)-1]
		r.lastBackends[p.As] = &backendRef{final.Backend, final.Port}
	}
	bad := r.checkResults(s, p.Expect, results)
	r.noteUnserved(s, p.From, p.To, last, results[bad])
	s.Got.Verdicts = map[string]int{}
	for _, res := range results {
		s.Got.Verdicts[string(res.Verdict)]++
	}
	if len(branches.all) > 0 && r.checkBranches(s, p, last, branches) {
		return nil
	}
	failedUnchecked := p.Expect == nil && results[bad].Verdict != sim.OK && !r.opts.CheckProbes
	if s.Outcome == Fail || failedUnchecked {
		r.traceFailure(s, last, results[bad])
		s.setReason(r.explainConnection(p.From, p.To, p.Expect, last, results[bad], s.Trace))
	}
	return nil
}

// skipIfUnsupported checks with Options.Cannot whether the backend supports the flow f. If not, it marks the step s as
// skipped and returns true. It also records the reason under the connection's name, so that later steps that use the
// name are skipped too.
func (r *Runner) skipIfUnsupported(s *Step, name string, to lang.Address, f Flow) bool {
	delete(r.skipReasons, name)
	if r.opts.Cannot == nil {
		return false
	}
	why := r.opts.Cannot(to, f)
	if why == "" {
		return false
	}
	if name != "" {
		r.skipReasons[name] = why
	}
	s.skip(why)
	return true
}

func (s *Step) skip(why string) {
	s.Outcome = Skip
	s.Detail = why
}

// failOrAbort returns err if err is an invalidStepError, which stops the run. For any other error, such as an address
// that is not assigned yet, it marks the step s as failed and returns nil.
func (r *Runner) failOrAbort(s *Step, err error) error {
	if _, ok := err.(invalidStepError); ok {
		return err
	}
	s.fail("%v", err)
	return nil
}

// maxTraceAttempts is the maximum number of new connections that traceFailure opens to reproduce a failure.
const maxTraceAttempts = 16

// traceFailure stores a packet trace of a failed connection in the step s. It opens up to maxTraceAttempts new
// connections for the flow f, until one reproduces the failed result.
//
// If none does, it tries once more with the failed connection's source port, and notes the result in s.Detail. If that
// port is unknown, it only notes that the trace shows a different result.
func (r *Runner) traceFailure(s *Step, f Flow, failed sim.Result) {
	want := gotOf([]sim.Result{failed})
	for range maxTraceAttempts {
		f.SPort = 0
		var got Got
		got, s.Trace = r.trace(f)
		if summarize(got) == summarize(want) {
			return
		}
	}
	if failed.SPort == 0 {
		s.Detail += "\nthis trace shows a later connection, which had a different result:"
		return
	}
	f.SPort = failed.SPort
	got, lines := r.trace(f)
	s.Trace = lines
	s.Detail += "\nthe same packet again: got " + summarize(got)
}

// summarize formats the observed values g without the note and the packet counts, so that the results of two
// connections can be compared.
func summarize(g Got) string {
	g.Note = ""
	g.Sent = 0
	g.Lost = 0
	return g.String()
}

// trace opens the connection f with tracing enabled, and returns the observed values and the packet trace.
func (r *Runner) trace(f Flow) (Got, []TraceLine) {
	var got Got
	lines := r.tank.Traced(func() {
		res, err := r.tank.Probe(f)
		if err != nil {
			r.tank.Note("trace", err.Error())
			got.Note = err.Error()
			return
		}
		got = gotOf([]sim.Result{res})
	})
	return got, lines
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
func (r *Runner) checkResults(s *Step, e *lang.Expect, results []sim.Result) int {
	s.Got = gotOf(results)
	last := len(results) - 1
	if e == nil {
		return last
	}
	s.Want = map[string]string{"expect": strings.TrimPrefix(lang.ExpectText(e), "expect ")}
	if r.opts.Unseen != nil && (e.Via != nil || e.ReplyVia != nil) {
		seen := *e
		seen.Via = nil
		seen.ReplyVia = nil
		e = &seen
		s.Detail = "by which node packets go is not seen here, and not compared"
	}
	if _, simulated := r.tank.(simulator); !simulated && e.Tunnel != "" {
		seen := *e
		seen.Verdict = e.Want()
		seen.Tunnel = ""
		e = &seen
		s.Detail = "whether packets are encrypted is not seen here, and not compared"
	}
	for i, res := range results {
		if why := r.compare(e, res); why != "" {
			s.Got = gotOf([]sim.Result{res})
			if e.Tunnel != "" {
				s.Got.Tunnel = tunnelOf(res)
			}
			if len(results) > 1 {
				why = fmt.Sprintf("connection %d of %d: %s", i+1, len(results), why)
			}
			s.fail("%s", why)
			s.Partly = slices.ContainsFunc(results, func(other sim.Result) bool { return r.compare(e, other) == "" })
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
		return r.checkBackendSet(s, e.Backends, results)
	}
	return last
}

// checkBackendSet fails the step s unless the servers that answered are exactly the set wantBackends. It returns the
// index of the first result from a server outside that set, or the last index if there is no such result.
func (r *Runner) checkBackendSet(s *Step, wantBackends []lang.Endpoint, results []sim.Result) int {
	for i, res := range results {
		if !slices.ContainsFunc(wantBackends, func(w lang.Endpoint) bool { return r.isBackend(w, res) }) {
			s.fail("%s:%d answered, which is not in the set", res.Backend, res.Port)
			return i
		}
	}
	for _, w := range wantBackends {
		if !slices.ContainsFunc(results, func(res sim.Result) bool { return r.isBackend(w, res) }) {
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
func (r *Runner) compare(e *lang.Expect, res sim.Result) string {
	if want := e.Want(); want != "" && !want.Allows(lang.Verdict(res.Verdict)) {
		return fmt.Sprintf("want %s, got %s", want, res.Verdict)
	}
	if e.Verdict != lang.OK && e.Verdict.Allows(lang.OK) && !res.Arrived {
		return "" // as in ok|drop; the other fields apply only if the packet arrived
	}
	isBackend := func(w lang.Endpoint) bool { return r.isBackend(w, res) }
	backend := fmt.Sprintf("%s:%d", res.Backend, res.Port)
	if why := compareField(e.Backend, res.Arrived, "backend", isBackend, backend); why != "" {
		return why
	}
	isSource := func(a lang.Address) bool { return r.isAddress(a, res.Source) }
	if why := compareField(e.Source, res.Arrived, "source", isSource, formatSeenAddress(res.Source)); why != "" {
		return why
	}
	isTo := func(a lang.Address) bool { return r.isAddress(a, res.To) }
	if why := compareField(e.To, res.Arrived, "to", isTo, formatSeenAddress(res.To)); why != "" {
		return why
	}
	isVia := func(n lang.NodeRef) bool { return r.isNode(n, res.Via) }
	if why := compareField(e.Via, res.Via != "", "via", isVia, res.Via); why != "" {
		return why
	}
	isReplyVia := func(n lang.NodeRef) bool { return r.isNode(n, res.ReplyVia) }
	if why := compareField(e.ReplyVia, res.ReplyVia != "", "reply-via", isReplyVia, res.ReplyVia); why != "" {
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
		return r.compareSameAs(e.SameAs, res)
	}
	return ""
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

func (r *Runner) compareSameAs(e *lang.SameAs, res sim.Result) string {
	o := r.lastBackends[e.Name]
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

func (r *Runner) isBackend(w lang.Endpoint, res sim.Result) bool {
	if w.Port != 0 && w.Port != res.Port {
		return false
	}
	w.Address = r.disambiguate(w.Address)
	switch w.Kind {
	case lang.AddrPod:
		return res.Backend == w.Namespace+"/"+w.Name
	case lang.AddrBackend:
		o := r.lastBackends[w.Name]
		return o != nil && o.backend == res.Backend
	case lang.AddrExternal:
		if !r.isDomain(w.Address) {
			return res.Backend == w.Name
		}
	case lang.AddrNode:
		n, err := r.node(w.Node)
		return err == nil && res.Backend == "node/"+n.Name
	}
	return r.isAddress(w.Address, res.To)
}

// formatSeenAddress formats an address that a receiver saw in a packet. It returns a placeholder if the address is
// invalid, which means that the backend did not report it.
func formatSeenAddress(a netip.Addr) string {
	if !a.IsValid() {
		return "an address that is not known"
	}
	return a.String()
}

func (r *Runner) isAddress(a lang.Address, got netip.Addr) bool {
	ips, err := r.addresses(a)
	return err == nil && slices.Contains(ips, got)
}

func (r *Runner) isNode(ref lang.NodeRef, got string) bool {
	n, err := r.node(ref)
	if err != nil {
		return ref.Name == got
	}
	return n.Name == got
}

// runConnectionStep runs the steps open, send and close.
func (r *Runner) runConnectionStep(st lang.Step, s *Step) error {
	switch c := st.(type) {
	case lang.Open:
		f, err := r.flow(c.From, c.To, c.Flow)
		if err != nil {
			return r.failOrAbort(s, err)
		}
		if r.skipIfUnsupported(s, c.Name, c.To.Address, f) {
			return nil
		}
		var conn Conn
		_, err = r.connectAndReport(c.From, c.To, f, func() (res sim.Result, err error) {
			if conn, err = r.tank.Open(f); err == nil {
				res = conn.Last()
			}
			return res, err
		})
		if err != nil {
			return asInvalidStep(err)
		}
		if old := r.conns[c.Name]; old != nil {
			old.Close()
		}
		r.conns[c.Name] = &trackedConn{Conn: conn, step: c, flow: f, opened: conn.Last()}
		res := conn.Last()
		r.lastBackends[c.Name] = &backendRef{res.Backend, res.Port}
		e := c.Expect
		if e == nil {
			e = &lang.Expect{Verdict: lang.OK}
		}
		r.checkResults(s, e, []sim.Result{res})
		if s.Outcome == Fail {
			r.traceFailure(s, f, res)
			s.setReason(r.explainConnection(c.From, c.To, e, f, res, s.Trace))
		}
	case lang.Close:
		if conn := r.conns[c.Name]; conn != nil {
			conn.Close()
			delete(r.conns, c.Name)
		}
	case lang.Send:
		conn := r.conns[c.Name]
		if why := r.skipReasons[c.Name]; why != "" {
			s.skip(why)
			return nil
		}
		if conn == nil {
			return callErrorf("no connection %q is open", c.Name)
		}
		return r.send(c, conn, s)
	}
	return nil
}

// trackedConn is a Conn with the step that opened it.
type trackedConn struct {
	Conn
	step lang.Open
	flow Flow
	// opened is the result of the first packet.
	opened sim.Result
	// resetTrace is the path of the packet that was answered with a reset, if that is known.
	resetTrace []TraceLine
}

// sendFromClient sends one packet on conn. A connection sends nothing after a reset, so the packet that causes the
// reset cannot be repeated for a trace. The simulator therefore traces each packet at once.
func (r *Runner) sendFromClient(c lang.Send, conn *trackedConn) (res sim.Result) {
	if _, simulated := r.tank.(simulator); !simulated || conn.WasReset() {
		return conn.Send(c.Size, c.DF)
	}
	trace := r.tank.Traced(func() { res = conn.Send(c.Size, c.DF) })
	if conn.WasReset() {
		conn.resetTrace = trace
	}
	return res
}

func (r *Runner) send(c lang.Send, conn *trackedConn, s *Step) error {
	var results []sim.Result
	send := func() (sim.Result, error) { return r.sendFromClient(c, conn), nil }
	if c.FromServer {
		simulated, ok := conn.Conn.(simConn)
		if !ok {
			s.skip("servers here only reply")
			return nil
		}
		send = simulated.Push
	}
	for range max(c.Count, 1) {
		result, err := send()
		if err != nil {
			return asInvalidStep(err)
		}
		results = append(results, result)
	}
	if last := results[len(results)-1]; last.Arrived {
		r.lastBackends[c.Name] = &backendRef{last.Backend, last.Port}
	}
	e := c.Expect
	reset := conn.WasReset() || results[len(results)-1].Verdict == sim.Reject
	if e != nil && (e.Verdict == lang.Reset || (reset && e.Verdict.Allows(lang.Reset))) {
		s.Got = gotOf(results)
		s.Want = map[string]string{"expect": string(e.Verdict)}
		if !reset {
			s.fail("want reset, got %s", results[len(results)-1].Verdict)
		}
		return nil
	}
	bad := results[r.checkResults(s, e, results)]
	wasReset := bad.Verdict == sim.Reject && conn.WasReset()
	switch {
	case s.Outcome != Fail:
		if wasReset && e == nil {
			s.setReason(explainReset(conn))
		}
		return nil
	case wasReset:
		s.Trace = conn.resetTrace
		s.setReason(explainReset(conn))
	case c.FromServer:
		s.Trace = r.tank.Traced(func() { _, _ = send() })
		return nil
	default:
		s.Trace = r.tank.Traced(func() { conn.Send(c.Size, c.DF) })
		if bad.Verdict == sim.OK { // Services and policies explain only where a new connection goes
			s.setReason(r.explainSource(conn.flow, e.Source, bad))
		} else {
			s.setReason(r.explainConnection(conn.step.From, conn.step.To, e, conn.flow, bad, s.Trace))
		}
	}
	r.reportFailedPacket(conn.step.From, conn.step.To, bad, s)
	return nil
}

// startOrStopStream runs the steps stream and stream-stop.
func (r *Runner) startOrStopStream(st lang.Step, s *Step) error {
	switch c := st.(type) {
	case lang.Stream:
		f, err := r.flow(c.From, c.To, c.Flow)
		if err != nil {
			return r.failOrAbort(s, err)
		}
		if r.skipIfUnsupported(s, c.Name, c.To.Address, f) {
			return nil
		}
		f.EveryEndpoint = r.mayBeService(c.To)
		f.Unbound = r.opts.Live != nil && r.hasSessionAffinity(c.To)
		x := &trackedStream{step: c, flow: f, began: r.tank.Now()}
		x.Stream = r.tank.Stream(c.Name, f, c.Every, c.OneFlow)
		r.streamsByName[c.Name] = x
		if s, ok := x.Stream.(simStream); ok {
			// If the packet was lost by chance, the new attempt succeeds and there is nothing to explain.
			s.OnLost(func() { x.loss = r.findLostConnection(lang.Probe{From: c.From, To: c.To, Flow: c.Flow}) })
		}
	case lang.StreamStop:
		x := r.streamsByName[c.Name]
		if why := r.skipReasons[c.Name]; why != "" {
			s.skip(why)
			return nil
		}
		if x == nil {
			return callErrorf("no stream %q runs", c.Name)
		}
		delete(r.streamsByName, c.Name)
		r.checkStream(c, x, s)
	}
	return nil
}

// trackedStream is a Stream with an explanation for its packet loss. When a stream in the simulator first loses a
// packet, the Runner tries another connection to the same target. If that connection fails too, its result and trace
// are stored in the field loss.
type trackedStream struct {
	Stream
	step  lang.Stream
	flow  Flow
	began time.Duration
	loss  Sent
}

// explainLoss stores the reason and the trace of the stream's first loss in the failed step s.
func (r *Runner) explainLoss(x *trackedStream, s *Step) {
	s.setReason(x.loss.reason)
	s.Trace = x.loss.Way
	res := x.loss.Result
	if stream, simulated := x.Stream.(simStream); simulated && len(s.Trace) == 0 {
		if traced := private.Of(stream.Stream); len(traced.LossTrace) > 0 {
			s.setReason(failure.StreamLoss.Of().Textf("the stream's open connection lost packets"))
			s.Trace = r.tank.(simulator).traceLines(traced.LossTrace)
			res = traced.Loss
		}
	}
	r.reportFailedPacket(x.step.From, x.step.To, res, s)
}

// checkStream stops the stream x, records its results in s, and checks them against the expectations of the stream-stop
// step c.
func (r *Runner) checkStream(c lang.StreamStop, x *trackedStream, s *Step) {
	results := x.Stop()
	lost := 0
	var first, last time.Duration
	s.Want = expectationOf(c)
	s.Got = Got{Sent: len(results), Backends: map[string]int{}}
	for _, b := range results {
		if b.Verdict != sim.OK {
			lost++
			if lost == 1 {
				first = b.At
			}
			last = b.At
		} else if b.Backend != "" {
			s.Got.Backends[fmt.Sprintf("%s:%d", b.Backend, b.Port)]++
		}
	}
	s.Got.Lost = lost
	if lost > 0 {
		private.Of(s).FirstLoss = x.began + first
		private.Of(s).LastLoss = x.began + last
	}
	if len(results) > 0 && !slices.ContainsFunc(results, func(b sim.Result) bool { return !b.Cause.Unsent() }) {
		s.Got.Cause = results[0].Cause
		s.Got.Note = results[0].Note
	}
	if len(results) == 0 {
		s.fail("the stream sent nothing")
		return
	}
	if lost == len(results) {
		r.noteUnserved(s, x.step.From, x.step.To, x.flow, results[0])
	}
	e := c.Expect
	if e == nil {
		return
	}
	if e.Lost != nil && !e.Lost.Holds(lost) {
		s.fail("want %s, got lost=%d of %d", formatBound("lost", e.Lost), lost, len(results))
		if lost > 0 {
			s.Detail += fmt.Sprintf(": the first %s after the stream began, the last after %s",
				first.Round(time.Millisecond), last.Round(time.Millisecond))
		}
	}
	arrived := slices.DeleteFunc(slices.Clone(results), func(b sim.Result) bool { return !b.Arrived })
	if e.Arrived != nil && !e.Arrived.Holds(len(arrived)) {
		s.fail("want %s, got arrived=%d of %d", formatBound("arrived", e.Arrived), len(arrived), len(results))
	}
	if s.Outcome == Fail && lost > 0 {
		r.explainLoss(x, s)
		wasRejected := x.step.OneFlow && results[len(results)-1].Verdict == sim.Reject
		if s.Why == "" && wasRejected {
			s.setReason(failure.Reset.Of().Textf("the stream's open connection was reset or refused"))
		}
	}
	ofEach := &lang.Expect{Source: e.Source, Backend: e.Backend}
	metBefore := false
	for i, b := range results {
		if !b.Arrived {
			continue
		}
		b.Verdict = sim.OK // a lost reply was already counted above
		why := r.compare(ofEach, b)
		if why != "" {
			s.fail("packet %d: %s", i+1, why)
			if s.Why == "" {
				s.setReason(r.explainWrongPacket(x, ofEach, b, metBefore))
			}
			return
		}
		metBefore = true
	}
}
