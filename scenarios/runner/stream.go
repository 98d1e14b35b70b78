package runner

import (
	"fmt"
	"maps"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// startOrStopStream runs the steps stream and stream-stop.
func (r *Runner) startOrStopStream(st lang.Step, s *Step) error {
	switch c := st.(type) {
	case lang.Stream:
		f, err := r.resolver.flow(c.From, r.firstTarget(c), c.Flow)
		if err != nil {
			return r.failOrAbort(s, err)
		}
		if r.skipIfUnsupported(s, c.Name, c.To.Address, f) {
			return nil
		}
		f.EveryEndpoint = r.mayBeService(c.To)
		f.Unbound = r.opts.Live != nil && r.hasSessionAffinity(c.To)
		x := &trackedStream{step: c, flow: f}
		if c.Balancer == "" {
			x.Stream = r.tank.Stream(c.Name, f, c.Every, c.OneFlow)
			x.began = r.tank.Now()
		} else {
			x.began = r.tank.Now()
			if x.Stream, err = r.startBalanced(c, f); err != nil {
				return err
			}
		}
		r.subjects.checkStreamIsStopped(x)
		r.streamsByName[c.Name] = x
		if s, ok := x.Stream.(simStream); ok {
			// If the packet was lost by chance, the new attempt succeeds and there is nothing to explain.
			s.OnLost(func() { x.loss = r.findLostConnection(lang.Probe{From: c.From, To: c.To, Flow: c.Flow}) })
			r.explainOutagesOf(x, s)
		}
	case lang.StreamStop:
		x := r.streamsByName[c.Name]
		if why := r.resolver.skipReasons[c.Name]; why != "" {
			s.skip(why)
			return nil
		}
		if x == nil {
			return callErrorf("no stream %q runs", c.Name)
		}
		delete(r.streamsByName, c.Name)
		x.hasLastPacket = r.awaitLastPacket(x)
		x.lasted = r.tank.Now() - x.began
		results := x.Stop()
		r.checkStream(c, x, results, s)
		if len(results) > 0 {
			r.subjects.checkStreamSubject(s, x, results, c.Expect)
		}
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
	// lasted is how long the stream ran. It is set when a step stops the stream.
	lasted time.Duration
	loss   Sent
	// changes has the steps that may have changed what happens to packets while the stream ran.
	changes []streamChange
	// whyByOutage explains the first outages in the simulator, by the time of their first loss.
	whyByOutage map[time.Duration]string
	// changeAtStart is the last change before the stream began.
	changeAtStart change
	// hasLastPacket is set if the stream is known to have sent a packet after the last change; see awaitLastPacket.
	hasLastPacket bool
	// uncheckedResults has the results of a stream that ran until the end of the file, so that no step has checked
	// them.
	uncheckedResults []sim.Result
}

// stopStreams stops the streams that no step has stopped.
func (r *Runner) stopStreams() {
	// Sort the names for determinism, because closing a connection sends a packet.
	for _, name := range slices.Sorted(maps.Keys(r.streamsByName)) {
		x := r.streamsByName[name]
		x.uncheckedResults = x.Stop()
	}
	clear(r.streamsByName)
}

// explainLoss stores the reason and the trace of the stream's first loss in the failed step s.
func (r *Runner) explainLoss(x *trackedStream, s *Step) {
	if b, isBalanced := x.Stream.(*balancedStream); isBalanced {
		r.explainBalancedLoss(x.step, b, s)
		return
	}
	s.setReason(x.loss.reason)
	s.Trace = x.loss.Way
	res := x.loss.Result
	if stream, simulated := x.Stream.(simStream); simulated && len(s.Trace) == 0 && len(stream.LossTrace) > 0 {
		s.setReason(failure.StreamLoss.Of().Textf("the stream's open connection lost packets"))
		s.Trace = r.tank.(simulator).traceLines(stream.LossTrace)
		res = stream.Loss
	}
	r.reportFailedPacket(x.step.From, x.step.To, res, s)
}

// explainDeletedClient adds to the failed step s that the stream's client Pod is gone, if that is why the stream's last
// connection was not sent.
func (r *Runner) explainDeletedClient(from lang.Address, last sim.Result, s *Step) {
	wasSent := last.Cause != sim.CauseSendFailed && !last.Cause.Unsent()
	if from.Kind != lang.AddrPod || wasSent {
		return
	}
	var err error
	r.tank.API(func(k *kube.Cluster) { _, err = k.Get(kube.KindPod, from.Namespace, from.Name) })
	if apierrors.IsNotFound(err) {
		s.fail("the client Pod %s was deleted or replaced, and has sent nothing since. "+
			"A stream does not move to a new Pod, so send from a Pod that stays", from)
	}
}

// checkStream records the results of the stream x in s, and checks them against the expectations of the stream-stop
// step c.
func (r *Runner) checkStream(c lang.StreamStop, x *trackedStream, results []sim.Result, s *Step) {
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
		s.FirstLoss = x.began + first
		s.LastLoss = x.began + last
	}
	gaps := x.gaps(results)
	s.Gaps = shifted(gaps, x.began)
	if len(results) > 0 && !slices.ContainsFunc(results, func(b sim.Result) bool { return !b.Cause.Unsent() }) {
		s.Got.Cause = results[0].Cause
		s.Got.Note = results[0].Note
	}
	if len(results) == 0 {
		s.fail("the stream sent nothing")
		return
	}
	if lost == len(results) {
		r.explainer.noteUnserved(s, x.step.From, x.step.To, x.flow, results[0])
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
	if e.Outage > 0 {
		checkOutage(e.Outage, gaps, s)
	}
	// So far, only losses can have failed the step. Each later failure resets TimedOut.
	losses := slices.DeleteFunc(slices.Clone(results), func(b sim.Result) bool { return b.Verdict == sim.OK })
	lostTooFew := e.Lost != nil && !e.Lost.AtMost && lost < e.Lost.N
	s.TimedOut = s.Outcome == Fail && !lostTooFew && allTimedOut(losses)
	arrived := slices.DeleteFunc(slices.Clone(results), func(b sim.Result) bool { return !b.Arrived })
	if e.Arrived != nil && !e.Arrived.Holds(len(arrived)) {
		s.fail("want %s, got arrived=%d of %d", formatBound("arrived", e.Arrived), len(arrived), len(results))
	}
	if s.Outcome == Fail && lost > 0 {
		r.explainLoss(x, s)
		r.explainDeletedClient(x.step.From, results[len(results)-1], s)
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
		why := r.matcher.compare(ofEach, b)
		if why != "" {
			s.fail("packet %d: %s", i+1, why)
			if s.Why == "" {
				s.setReason(r.explainer.explainWrongPacket(x, ofEach, b, metBefore))
			}
			return
		}
		metBefore = true
	}
}
