package runner

import (
	"cmp"
	"slices"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// opinionOf asks the reference model about the expectation of the step st, which has just failed. It sends packets, so
// the rest of the run is no longer the same.
func (r *Runner) opinionOf(st lang.Step) failure.Opinion {
	switch st := st.(type) {
	case lang.Probe:
		if f, err := r.resolver.flow(st.From, st.To, st.Flow); err == nil && st.Expect != nil {
			return r.opinionOfFlow(f, *st.Expect, st.Count <= 1 && f.SPort == 0)
		}
	case lang.Open:
		if f, err := r.resolver.flow(st.From, st.To, st.Flow); err == nil {
			return r.opinionOfFlow(f, *cmp.Or(st.Expect, &lang.Expect{Verdict: lang.OK}), f.SPort == 0)
		}
	case lang.Send:
		if conn := r.conns[st.Name]; conn != nil && st.Expect != nil {
			return r.opinionOfFlow(conn.flow, *st.Expect, false)
		}
	}
	return failure.CannotTell
}

// opinionOfFlow compares the expectation e with the results that the model allows for a new connection f. isNew is set
// if the step has opened one connection from an unused port. Only then does the model predict the step itself.
func (r *Runner) opinionOfFlow(f Flow, e lang.Expect, isNew bool) failure.Opinion {
	tank, simulated := r.tank.(simulator)
	if !simulated || tank.checker == nil || len(r.explainer.unsettled) > 0 {
		return failure.CannotTell
	}
	flow, err := tank.flow(f)
	if err != nil {
		return failure.CannotTell
	}
	allowed := tank.checker.Predict(flow)
	if len(allowed) == 0 {
		return failure.CannotTell
	}
	predictable := lang.Expect{Verdict: e.Want(), Backend: e.Backend, Source: e.Source, To: e.To}
	if slices.ContainsFunc(allowed, func(res sim.Result) bool { return res.Arrived && !res.Source.IsValid() }) {
		predictable.Source = nil
	}
	meeting := 0
	for _, res := range allowed {
		if r.matcher.compare(&predictable, res) == "" {
			meeting++
		}
	}
	e.Verdict = e.Want()
	isComplete := lang.ExpectText(&predictable) == lang.ExpectText(&e)
	switch {
	case meeting == len(allowed) && isNew && isComplete && r.repeatFailure(f, &e) == violatesInvariant:
		return failure.Agrees
	case meeting == len(allowed):
		return failure.CannotTell
	case meeting == 0 && isNew && r.repeatFailure(f, &e) == meetsInvariants:
		return failure.Contradicts
	}
	return failure.Doubts
}

// repetition is the result of repeatFailure.
type repetition int

const (
	notRepeated repetition = iota
	meetsInvariants
	violatesInvariant
)

// repeatFailure opens the connection f until it fails the expectation e again, and lets the invariants judge that
// connection. They know the documented limits of the agent, which the predictions of the model leave out.
func (r *Runner) repeatFailure(f Flow, e *lang.Expect) repetition {
	for range maxTraceAttempts {
		res, err := r.tank.Probe(f)
		switch {
		case err != nil:
			return notRepeated
		case r.matcher.compare(e, res) == "":
			continue // another connection may reach another endpoint
		case len(r.tank.Invariants().Probed(f, res)) > 0:
			return violatesInvariant
		}
		return meetsInvariants
	}
	return notRepeated
}
