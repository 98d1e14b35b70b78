package runner

import (
	"slices"
	"time"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// realStream is implemented by the streams of real nodes.
type realStream interface {
	// AwaitSend returns when the stream has begun to send another packet.
	AwaitSend()
}

// maxStreamWait is the longest interval of a stream for which awaitLastPacket waits.
const maxStreamWait = 5 * time.Second

// awaitLastPacket lets a stream on real nodes send once more, if the cluster has changed since the stream began. The
// simulator's streams send after each write of an agent. A real stream does not, so its last packet could precede the
// change by chance. The result reports whether the stream can be judged without such chance.
func (r *Runner) awaitLastPacket(stream *trackedStream) bool {
	x := r.subjects
	if _, isSimulated := r.tank.(simulator); isSimulated || x == nil {
		return isSimulated
	}
	sender, canWait := stream.Stream.(realStream)
	if !canWait || stream.step.Every > maxStreamWait {
		return false
	}
	if x.lastChange != stream.changeAtStart {
		sender.AwaitSend()
	}
	return true
}

// checkStreamSubject reports why the expectation e of the step s says nothing about a stream's results. e may be nil.
func (x *subjects) checkStreamSubject(s *Step, stream *trackedStream, results []sim.Result, e *lang.StreamExpect) {
	if x == nil {
		return
	}
	d := dialled{from: stream.step.From, to: stream.step.To, flow: stream.flow, results: results}
	x.recordResults(d)
	if e == nil {
		return
	}
	x.selectors.ChecksTraffic = true
	x.checkReachable(d)
	ofEach := &lang.Expect{Source: e.Source, Backend: e.Backend}
	x.checkNames(ofEach, s.Outcome == Fail)
	if ofEach.Want() == lang.OK && d.count(hasArrived) == 0 {
		x.Lacks(subject.StreamNeverArrived.Textf("none of %d connections arrived, so none was compared", len(results)))
	}
	if s.Outcome == Fail {
		return
	}
	if d.count(isLost) == 0 {
		x.checkRollout(stream)
	}
	hasSentOnce := len(results) == 1
	if b, isBalanced := stream.Stream.(*balancedStream); isBalanced {
		hasSentOnce = results[len(results)-1].At < stream.step.Every // it has a result for each node
		x.Lacks(b.whyUndecided())
	}
	if hasSentOnce && (x.lastChange == stream.changeAtStart || x.Caller != nil) {
		x.Lacks(subject.StreamTooShort.Textf("no time has passed since the stream began, so it has sent only once"))
	}
	x.Lacks(x.whyTooCoarse(stream, e))
	if stream.hasLastPacket {
		x.Lacks(x.whyStale(stream, results, e))
	}
}

// whyTooCoarse reports a limit on the outage that a longer outage could have met between two packets. The simulator's
// streams also send after each write of an agent, so only a fault can fall between their packets.
func (x *subjects) whyTooCoarse(stream *trackedStream, e *lang.StreamExpect) subject.Finding {
	_, isSimulated := x.tank.(simulator)
	hasSeenAll := isSimulated && !slices.ContainsFunc(stream.changes, func(c streamChange) bool { return c.isDirect })
	if e.Outage == 0 || stream.step.Every <= e.Outage || hasSeenAll {
		return subject.Finding{}
	}
	return subject.IntervalTooLong.Textf("the stream sends every %s, so it can miss an outage of more than %s",
		stream.step.Every, e.Outage)
}

// whyStale reports a stream whose packets say nothing about the last change.
func (x *subjects) whyStale(stream *trackedStream, results []sim.Result, e *lang.StreamExpect) subject.Finding {
	since := func(c change) []sim.Result {
		return slices.DeleteFunc(slices.Clone(results), func(res sim.Result) bool {
			return stream.began+res.At <= c.at || res.Cause.Unsent()
		})
	}
	// A stream sends after each write of an agent. Once the agents have settled, it has seen all that they did.
	last := x.lastChange
	if x.isSettled && len(since(last)) == 0 {
		last = x.lastDirectChange
	}
	moment := "the stream began"
	if last.number > stream.changeAtStart.number {
		results = since(last)
		moment = last.String()
	}
	ofEach := &lang.Expect{Source: e.Source, Backend: e.Backend}
	limitsOutage := e.Lost != nil && e.Lost.AtMost && e.Lost.N > 0
	switch {
	case len(results) == 0:
		return subject.NotSentSinceChange.Textf("the stream sent no packet after %s", moment)
	case e.Arrived != nil || !endsInOutage(results):
		return subject.Finding{}
	case ofEach.Want() == lang.OK || limitsOutage:
		return subject.NoArrivalSinceChange.Textf("packets stopped arriving after %s, and the stream has not recovered",
			moment)
	case e.Source != nil || e.Backend != nil:
		return subject.NothingArrived.Textf("packets stopped arriving after %s, so the later ones were not compared",
			moment)
	}
	return subject.Finding{}
}

// minOutage is the number of missing packets in a row that a lossy link is unlikely to cause.
const minOutage = 3

// endsInOutage reports whether no packet has arrived, or none since the first one that did not. A change of objects
// takes effect only with an agent's write, so the first packets after it may still arrive.
func endsInOutage(results []sim.Result) bool {
	first := slices.IndexFunc(results, func(res sim.Result) bool { return !res.Arrived })
	if first < 0 || slices.ContainsFunc(results[first:], hasArrived) {
		return false
	}
	return first == 0 || len(results)-first >= minOutage
}

// checkRollout reports a stream that lost nothing while a rollout has not finished.
func (x *subjects) checkRollout(stream *trackedStream) {
	var f subject.Finding
	x.tank.API(func(k *kube.Cluster) { f = subject.UnfinishedRollout(k, x.isSettled) })
	if f.Reason == subject.RestartStuck || x.lastChange != stream.changeAtStart {
		x.Lacks(f)
	}
}

// checkStreamIsStopped reports, at the end of the run, a stream that has lost packets and that no step has stopped.
func (x *subjects) checkStreamIsStopped(stream *trackedStream) {
	if x == nil {
		return
	}
	stream.changeAtStart = x.lastChange
	x.Later(func() subject.Finding {
		d := dialled{results: stream.uncheckedResults}
		if d.count(isLost) == 0 {
			return subject.Finding{}
		}
		return subject.StreamUnchecked.Textf("the stream lost %d of %d connections, and nothing checked that",
			d.count(isLost), len(d.results))
	})
}
