package runner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"towtank/scenarios/judge/outage"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// maxListedGaps limits the gaps that the runner explains with a trace, and that a failure lists.
const maxListedGaps = 20

// streamChange is a step that may have changed what happens to the packets of a running stream.
type streamChange struct {
	// change.at counts from the start of the stream.
	change
	// isDirect is set if the step can lose packets before any agent has written anything.
	isDirect bool
}

// noteChangeInStreams tells the running streams about a step that began at the given time, and had the result s.
func (r *Runner) noteChangeInStreams(step lang.Step, s *Step, began time.Duration) {
	if len(r.streamsByName) == 0 || !changesTraffic(step, s) {
		return
	}
	if simulated, isSimulated := r.tank.(simulator); isSimulated {
		simulated.World.SampleNodes()
	}
	text := s.Text
	if patch, isPatch := step.(lang.Patch); isPatch { // its JSON would hide the cause that follows
		text = fmt.Sprint("patch ", patch.Object.Kind, " ", patch.Object)
	}
	for _, name := range slices.Sorted(maps.Keys(r.streamsByName)) {
		x := r.streamsByName[name]
		c := change{line: s.Line, text: text, at: began - x.began}
		x.changes = append(x.changes, streamChange{change: c, isDirect: !actsThroughAgents(step)})
	}
}

// explainOutagesOf makes the simulator's stream of x trace a connection whenever an outage begins. Nobody reads those
// explanations in a generated file.
func (r *Runner) explainOutagesOf(x *trackedStream, stream simStream) {
	if r.opts.CheckProbes || r.opts.Judge != nil {
		return
	}
	x.whyByOutage = map[time.Duration]string{}
	stream.Stream.OnOutage = func() {
		if len(x.whyByOutage) >= maxListedGaps {
			return
		}
		// A stream is meant to see the cluster before it has settled, so that is no part of the explanation.
		defer func(unsettled []apiChange) { r.explainer.unsettled = unsettled }(r.explainer.unsettled)
		r.explainer.unsettled = nil
		probe := lang.Probe{From: x.step.From, To: x.step.To, Flow: x.step.Flow}
		x.whyByOutage[r.tank.Now()-x.began] = r.findLostConnection(probe).Why
	}
}

// gaps returns the explained gaps of the stopped stream x, which has returned the given results.
func (x *trackedStream) gaps(results []sim.Result) []outage.Gap {
	var gaps []outage.Gap
	switch stream := x.Stream.(type) {
	case *balancedStream:
		gaps = stream.result.Gaps()
	case simStream:
		var worst []sim.Result
		for _, sample := range stream.Stream.Worst {
			worst = append(worst, sample.Result)
		}
		gaps = outage.Find(worst, x.lasted)
	default:
		gaps = outage.Find(results, x.lasted)
	}
	for i := range gaps {
		x.complete(&gaps[i], i == 0)
	}
	return gaps
}

// complete adds to a gap what the runner knows about its start and its cause.
func (x *trackedStream) complete(g *outage.Gap, isFirst bool) {
	g.To = max(g.To, g.LastLoss) // a real stream may send once more while it stops
	g.Why = cmp.Or(g.Why, x.whyByOutage[g.From])
	if isFirst {
		g.Why = cmp.Or(g.Why, x.loss.Why)
	}
	g.Why = cmp.Or(g.Why, g.First.Note, describeLoss(g.First.Verdict))

	// A fault takes effect at once, but the stream notices it only with its next packet.
	isUnnoticed := func(c streamChange) bool { return c.isDirect && g.LastReply <= c.at && c.at <= g.From }
	var cause change
	for _, c := range x.changes {
		if c.at <= g.From {
			cause = c.change
		}
	}
	if i := slices.IndexFunc(x.changes, isUnnoticed); i >= 0 {
		g.From = x.changes[i].at
	}
	if cause.text != "" {
		g.Why = fmt.Sprintf("after %s, %s", cause, g.Why)
	}
}

func describeLoss(v sim.Verdict) string {
	if v == sim.Reject {
		return "the connection was refused or reset"
	}
	return "no reply arrived"
}

// shifted returns a copy of gaps in which each start and end is later by offset.
func shifted(gaps []outage.Gap, offset time.Duration) []outage.Gap {
	gaps = slices.Clone(gaps)
	for i := range gaps {
		gaps[i].From += offset
		gaps[i].To += offset
	}
	return gaps
}

// checkOutage fails the step s if one of the gaps is longer than limit, or has not ended.
func checkOutage(limit time.Duration, gaps []outage.Gap, s *Step) {
	if len(gaps) == 0 {
		return
	}
	byLength := func(a, b outage.Gap) int { return cmp.Compare(a.Length(), b.Length()) }
	s.Got.Outage = slices.MaxFunc(gaps, byLength).Length()
	switch {
	case s.Got.Outage > limit:
		s.fail("want outage<=%s, got outage=%s", limit, formatGapTime(s.Got.Outage))
	case !gaps[len(gaps)-1].Ended:
		s.fail("want outage<=%s, but the stream has not recovered", limit)
	default:
		return
	}
	unlisted := 0
	for i, g := range gaps {
		if i >= maxListedGaps && g.Ended && g.Length() < s.Got.Outage {
			unlisted++
			continue
		}
		length := formatGapTime(g.Length())
		if !g.Ended {
			length += " and not ended"
		}
		s.fail("gap at %s, for %s: %s", formatGapTime(g.From), length, g.Why)
	}
	if unlisted > 0 {
		s.fail("and %d shorter gaps", unlisted)
	}
}

// formatGapTime rounds d to milliseconds, or to microseconds if it is shorter than ten milliseconds.
func formatGapTime(d time.Duration) string {
	if d < 10*time.Millisecond {
		return d.Round(time.Microsecond).String()
	}
	return d.Round(time.Millisecond).String()
}
