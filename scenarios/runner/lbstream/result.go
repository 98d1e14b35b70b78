package lbstream

import (
	"cmp"
	"slices"
	"time"

	"towtank/scenarios/judge/outage"
	"towtank/scenarios/runner/balancer"
	"towtank/sim"
)

// Result is what the clients of a balancer may have experienced.
type Result struct {
	// Connections has the results of the connections to each node while it may have been a target, sorted by time. It
	// also has one loss for each interval in which the balancer may have had no target.
	Connections []sim.Result
	// Losses are sorted by their start. The losses of different nodes may overlap.
	Losses []Loss
	// Undecided names a node that failed its health check at the end, but that the balancer may not have removed yet.
	// The stream has then not seen what the removal causes. It is "" if there is no such node.
	Undecided string
}

// Gaps returns the times during which any connection may have been lost.
func (r Result) Gaps() (gaps []outage.Gap) {
	for _, loss := range r.Losses {
		gaps = append(gaps, loss.Gap)
	}
	return outage.Merge(gaps)
}

// evaluation joins the samples of a stopped Stream with the balancer's decision. The slices views and Targets are in
// the order of Stream.nodes.
type evaluation struct {
	stream *Stream
	end    time.Duration
	views  []balancer.Node
	balancer.Decision
}

func (s *Stream) evaluate(end time.Duration) *evaluation {
	e := &evaluation{stream: s, end: end}
	for _, n := range s.nodes {
		var view balancer.Node
		if registration := s.registrations[n.name]; registration != nil {
			view = *registration
		}
		checks := n.checks
		if s.cfg.Balancer.Port == balancer.NodePort {
			checks = n.traffic
		}
		view.Answers = answersOf(checks, s.cfg.Balancer.HTTP)
		if view.WasRegistered && len(view.Answers) > 0 {
			view.Answers[0].At = 0 // on real nodes, the first sample takes a moment
		}
		e.views = append(e.views, view)
	}
	e.Decision = s.cfg.Balancer.Decide(e.views, end)
	return e
}

// answersOf returns the changes in the outcomes of the samples of a health check.
func answersOf(samples []Sample, isHTTP bool) (answers []balancer.Answer) {
	const statusOK = 200
	for _, sample := range samples {
		outcome := balancer.Refused
		switch {
		case sample.Partly || (sample.Verdict == sim.OK && (!isHTTP || sample.HTTP == statusOK)):
			outcome = balancer.Pass
		case sample.Verdict == sim.Drop:
			outcome = balancer.Silent
		}
		if len(answers) == 0 || answers[len(answers)-1].Outcome != outcome {
			answers = append(answers, balancer.Answer{At: sample.At, Outcome: outcome})
		}
	}
	return answers
}

func (e *evaluation) result() (r Result) {
	for i, n := range e.stream.nodes {
		target := e.Targets[i]
		var results []sim.Result
		for _, sample := range n.traffic {
			results = append(results, sample.Result)
			if target.MayReceive.Contains(sample.At) {
				r.Connections = append(r.Connections, sample.Result)
			}
		}
		for _, gap := range outage.Find(results, e.end) {
			for _, part := range e.partsOf(gap, target.MayReceive) {
				r.Losses = append(r.Losses, e.explainLoss(i, part))
				if part.From > gap.From { // the part may be shorter than the interval between two samples
					r.Connections = append(r.Connections, part.First)
				}
			}
		}
		last := e.end - 1
		if target.MayBeHealthy.Contains(last) && e.views[i].OutcomeAt(last) != balancer.Pass {
			r.Undecided = cmp.Or(r.Undecided, n.name)
		}
	}
	for _, span := range e.NoTarget {
		lost := sim.Result{Verdict: sim.Drop, Note: "the balancer has no healthy node", At: span.From}
		gap := outage.Gap{From: span.From, To: span.To, Ended: span.To < e.end, LastReply: span.From, First: lost}
		for ; lost.At < span.To; lost.At += e.stream.cfg.Every {
			r.Connections = append(r.Connections, lost)
			gap.LastLoss = lost.At
		}
		r.Losses = append(r.Losses, e.explainNoneHealthy(gap))
	}
	slices.SortStableFunc(r.Connections, func(a, b sim.Result) int { return cmp.Compare(a.At, b.At) })
	slices.SortStableFunc(r.Losses, func(a, b Loss) int { return cmp.Compare(a.From, b.From) })
	return r
}

// partsOf returns the parts of a node's gap during which the node may have received connections. A part must begin no
// later than the gap's last loss, because the node may have recovered at any time after that loss.
func (e *evaluation) partsOf(gap outage.Gap, mayReceive balancer.Spans) (parts []outage.Gap) {
	for _, span := range mayReceive {
		if span.From > gap.LastLoss || span.To <= gap.From {
			continue
		}
		part := gap
		part.From = max(gap.From, span.From)
		part.To = min(gap.To, span.To)
		part.Ended = part.To < e.end
		part.LastReply = max(gap.LastReply, span.From)
		part.LastLoss = min(gap.LastLoss, part.To)
		part.First.At = part.From
		parts = append(parts, part)
	}
	return parts
}
