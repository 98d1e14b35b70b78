package runner

import (
	"towtank/scenarios/lang"
	"towtank/sim"
)

// runConnectionStep runs the steps open, send and close.
func (r *Runner) runConnectionStep(st lang.Step, s *Step) error {
	switch c := st.(type) {
	case lang.Open:
		f, err := r.resolver.flow(c.From, c.To, c.Flow)
		if err != nil {
			return r.failOrAbort(s, err)
		}
		if r.skipIfUnsupported(s, c.Name, c.To.Address, f) {
			return nil
		}
		var branches flowBranches
		if c.Expect != nil && (c.Expect.SameAs != nil || c.Expect.Backend != nil) && r.subjects != nil {
			if branches, err = r.branchesOf(c.To, f); err != nil {
				return asInvalidStep(err)
			}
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
		// The expectation may refer to an earlier connection of the same name.
		defer func() { r.resolver.lastBackends[c.Name] = &backendRef{res.Backend, res.Port} }()
		e := c.Expect
		if e == nil {
			e = &lang.Expect{Verdict: lang.OK}
		}
		r.matcher.checkResults(s, e, []sim.Result{res})
		r.subjects.checkSubject(s, dialled{from: c.From, to: c.To, flow: f, results: []sim.Result{res}}, e)
		r.subjects.checkLuck(s, e, res, branches)
		if s.Outcome == Fail {
			r.traceFailure(s, f, res)
			s.setReason(r.explainer.explainConnection(c.From, c.To, e, f, res, s.Trace))
		}
	case lang.Close:
		if conn := r.conns[c.Name]; conn != nil {
			conn.Close()
			delete(r.conns, c.Name)
		}
	case lang.Send:
		conn := r.conns[c.Name]
		if why := r.resolver.skipReasons[c.Name]; why != "" {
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
		r.resolver.lastBackends[c.Name] = &backendRef{last.Backend, last.Port}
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
	bad := results[r.matcher.checkResults(s, e, results)]
	r.subjects.checkSubject(s, dialled{from: conn.step.From, to: conn.step.To, flow: conn.flow, results: results}, e)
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
			s.setReason(r.explainer.explainSource(conn.flow, e.Source, bad))
		} else {
			s.setReason(r.explainer.explainConnection(conn.step.From, conn.step.To, e, conn.flow, bad, s.Trace))
		}
	}
	r.reportFailedPacket(conn.step.From, conn.step.To, bad, s)
	return nil
}
