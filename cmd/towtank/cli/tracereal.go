package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/diagnose/tracing"
	"towtank/internal/try/format"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// prepareCluster rebuilds a real cluster for a trace. It reads only the nodes on the packet's way: that is found
// without any, and again with those that it has met, until it meets no other.
func (t *terminal) prepareCluster(ctx context.Context, o *inspectOptions, s *bundle.Source,
	r tracing.Request) (*preparedTrace, error) {
	b, err := s.Read(ctx)
	if err != nil {
		return nil, &exitError{exitUnavailable, err}
	}
	for alreadyRead := []string(nil); ; {
		p, err := b.Plan("")
		if err != nil {
			return nil, &exitError{exitInvalid, err}
		}
		p = tracing.AsInstalled(p)
		x, err := prepareTrace(o, p, p.File, r)
		if err != nil {
			return nil, err
		}
		newNodes := slices.DeleteFunc(x.Nodes, func(n string) bool { return slices.Contains(alreadyRead, n) })
		if len(newNodes) == 0 {
			return x, nil
		}
		if err := s.ReadNodes(ctx, b, newNodes); err != nil {
			return nil, &exitError{exitUnavailable, err}
		}
		alreadyRead = append(alreadyRead, newNodes...)
	}
}

// assumedPortsNote says of the Pod that a packet came to that its ports are a guess, if they are.
func assumedPortsNote(p *plan.Plan, s *scenarios.Step, from lang.Address) []string {
	for _, l := range s.Trace {
		if l.Node != from.String() && p.Workload("Pod "+l.Node).Undeclared {
			return []string{l.Node + " declares no ports: it is assumed to listen only on its Services' target ports"}
		}
	}
	return nil
}

// addRealNodeNotes adds to a trace how the real nodes on its way differ, and makes that its reason if it decides the
// verdict.
func addRealNodeNotes(p *plan.Plan, seed uint64, s *scenarios.Step, live *scenarios.Live) {
	step, _ := lang.ParseStep(s.Text) // it has run
	traced, ok := step.(lang.Trace)
	if !ok || s.Outcome == scenarios.Fail {
		return
	}
	nodes := tracing.Nodes(live, lang.Probe{From: traced.From, To: traced.To, Flow: traced.Flow}, s.Trace,
		s.Got.Verdict == string(sim.OK))
	s.Detail = strings.Join(
		slices.Concat(format.Differences(p, nodes...), p.Real.Doubts, assumedPortsNote(p, s, traced.From)), "\n")
	s.Why = cmp.Or(decisiveDifferences(p, seed, traced, s.Got.Verdict), s.Why)
	if unread := format.Unread(p, nodes...); unread != "" {
		s.Why = strings.TrimPrefix(s.Why+". "+unread, ". ")
	}
}

// decisiveDifferences names the differences of real nodes that decide the verdict of a trace, "" if none do.
func decisiveDifferences(p *plan.Plan, seed uint64, traced lang.Trace, verdict string) string {
	if !slices.ContainsFunc(p.Real.Differences, func(d plan.Difference) bool { return d.Simulated }) {
		return ""
	}
	// The traced connection has left entries in conntrack: it is tried again where it has not been.
	fresh, err := reach.Build(p, seed)
	if err != nil {
		return ""
	}
	probe := lang.Probe{From: traced.From, To: traced.To, Flow: traced.Flow}
	probe.Flow.SPort = cmp.Or(probe.Flow.SPort, tracing.FirstPort)
	otherwise := ""
	why := paths.Decisive(fresh.World(), p, func() bool {
		sent, err := fresh.Try(probe)
		got := string(sent.Result.Verdict)
		if err != nil || got == verdict {
			return true
		}
		otherwise = cmp.Or(otherwise, got)
		return false
	})
	if why == "" {
		return ""
	}
	return fmt.Sprintf("%s. Otherwise the verdict would be %s", why, otherwise)
}
