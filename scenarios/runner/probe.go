package runner

import (
	"errors"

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
		f, err := r.resolver.flow(p.From, p.To, p.Flow)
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
		// The expectation may refer to an earlier probe of the same name.
		defer func() { r.resolver.lastBackends[p.As] = &backendRef{final.Backend, final.Port} }()
	}
	bad := r.matcher.checkResults(s, p.Expect, results)
	sent := dialled{from: p.From, to: p.To, flow: last, results: results}
	if p.Expect != nil && p.Expect.Denied && s.Outcome != Fail {
		r.checkDenied(s, sent)
	}
	r.subjects.checkSubject(s, sent, p.Expect)
	r.explainer.noteUnserved(s, p.From, p.To, last, results[bad])
	s.Got.Verdicts = map[string]int{}
	for _, res := range results {
		s.Got.Verdicts[string(res.Verdict)]++
	}
	if len(branches.all) > 0 && r.checkBranches(s, p, last, branches) {
		return nil
	}
	r.subjects.checkLuck(s, p.Expect, results[bad], branches)
	failedUnchecked := p.Expect == nil && results[bad].Verdict != sim.OK && !r.opts.CheckProbes
	if s.Outcome == Fail || failedUnchecked {
		r.traceFailure(s, last, results[bad])
		s.setReason(r.explainer.explainConnection(p.From, p.To, p.Expect, last, results[bad], s.Trace))
	}
	return nil
}

// skipIfUnsupported checks with Options.Cannot whether the backend supports the flow f. If not, it marks the step s as
// skipped and returns true. It also records the reason under the connection's name, so that later steps that use the
// name are skipped too.
func (r *Runner) skipIfUnsupported(s *Step, name string, to lang.Address, f Flow) bool {
	delete(r.resolver.skipReasons, name)
	if r.opts.Cannot == nil {
		return false
	}
	why := r.opts.Cannot(to, f)
	if why == "" {
		return false
	}
	if name != "" {
		r.resolver.skipReasons[name] = why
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
