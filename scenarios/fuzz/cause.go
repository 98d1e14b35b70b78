package fuzz

import (
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
)

// cause describes why an expectation failed, or how an invariant was violated. Almost any broken cluster fails
// "expect ok", so a reduced scenario must have an equal cause, and not only fail at the same step.
type cause struct {
	// symptom is the only field that is set for a violated invariant. A connection that is lost in another way shows
	// another bug, or a mistake of the invariants.
	symptom invariant.Symptom

	want        string
	verdict     string
	senderCause sim.Cause
	// dropEvent is the type of the packet.Event that ended the packet, and dropAt is its table, chain or link.
	dropEvent reflect.Type
	dropAt    string
	// owners lists the Kubernetes objects whose flows the packet matched.
	owners string
	// reason distinguishes mistakes in objects that lead a packet along the same path, such as a wrong selector and a
	// Pod that is not ready.
	reason failure.Cause
	// opinion is the reference model's. If the model agrees with the original expectation, a correct agent passes each
	// smaller scenario with the same cause.
	opinion failure.Opinion
}

// causeOf returns the cause of a step's failed expectation.
func causeOf(s runner.Step) cause {
	c := cause{want: s.Want["expect"], verdict: s.Got.Verdict, senderCause: s.Got.Cause}
	c.reason = s.Reason.Cause
	c.opinion = s.Reason.Opinion
	c.reason.Values = maskAllocations(c.reason.Values) // a field of a status may be an allocated address
	if sim.Verdict(s.Got.Verdict) != sim.OK {
		drop := runner.LastDrop(s.Trace)
		c.dropEvent = reflect.TypeOf(drop.Event)
		c.dropAt = drop.Where
	}
	var owners []string
	for _, line := range s.Trace {
		if _, isFlow := line.Event.(packet.Matched); isFlow {
			owners = append(owners, maskAllocations(line.Owner))
		}
	}
	slices.Sort(owners)
	c.owners = strings.Join(slices.Compact(owners), "\n")
	return c
}

// maskAllocations removes addresses and cookies from a name or a field value, because they change when an unrelated
// step is removed.
func maskAllocations(text string) string {
	for _, pattern := range []*regexp.Regexp{macPattern, ipv6Pattern, ipv4Pattern, hexPattern} {
		text = pattern.ReplaceAllString(text, "")
	}
	return text
}

// recoveryTime is long enough for agents and Kubernetes to detect a dead node.
const recoveryTime = time.Minute

// passesLater reports whether the expectation that failed in scenario f passes if it is checked recoveryTime later.
// This distinguishes a test that does not wait for a failover from a cluster that cannot fail over. It is false for
// other findings, and outside the simulator, where waiting is expensive.
func (s *shrinker) passesLater(f *lang.File, finding Finding) bool {
	if finding.isViolation || finding.cause == (cause{}) || s.opts.On != nil {
		return false
	}
	failed := f.Lines[finding.Line-1]
	if _, isStream := failed.Step.(lang.StreamStop); isStream { // waiting cannot undo a loss
		return false
	}
	wait := lang.Line{Step: lang.Advance{Duration: recoveryTime}}
	lines := append(slices.Clone(f.Lines[:finding.Line-1]), wait, failed)
	delayed := renumberAndPrune(&lang.File{Name: f.Name, Lines: lines, Files: f.Files})
	run := Do(delayed, RunOptions{Without: s.opts.Without, Seed: s.opts.Seed, Stop: len(lines)})
	return run.Wrong == nil && !slices.ContainsFunc(run.Findings, func(x Finding) bool { return x.Line == len(lines) })
}
