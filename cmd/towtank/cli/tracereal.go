package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/bundle"
	"towtank/internal/plan"
	"towtank/internal/reach"
	"towtank/scenarios"
	"towtank/scenarios/lang"
)

// planOfCluster rebuilds a real cluster for a trace. It reads only the nodes on the packet's way: that is found
// without any, and again with those that it has met, until it meets no other.
func (t *terminal) planOfCluster(ctx context.Context, o *lookOptions, s *bundle.Source,
	command string) (*plan.Plan, error) {
	b, err := s.Read(ctx)
	if err != nil {
		return nil, &status{exitCannot, err}
	}
	for asked := []string(nil); ; {
		p, err := b.Plan("")
		if err != nil {
			return nil, &status{exitWrong, err}
		}
		var met []string
		quiet := lookOptions{seed: o.seed}
		if err := t.lookAt(&quiet, b.Name, p, command, func(step scenarios.Step, live *scenarios.Live) error {
			met = nodesOn(step.Trace, live)
			return nil
		}); err != nil {
			return nil, err
		}
		if met = slices.DeleteFunc(met, func(n string) bool { return slices.Contains(asked, n) }); len(met) == 0 {
			return p, nil
		}
		if err := s.ReadNodes(ctx, b, met); err != nil {
			return nil, &status{exitCannot, err}
		}
		asked = append(asked, met...)
	}
}

// nodesOn returns the nodes that a packet and its reply have met.
func nodesOn(way []scenarios.TraceLine, live *scenarios.Live) (out []string) {
	for _, l := range way {
		if live.World().Node(l.Node) != nil && !slices.Contains(out, l.Node) && strings.HasPrefix(l.Where, "table ") {
			out = append(out, l.Node)
		}
	}
	return out
}

// firstPort is the source port of a trace that names none, in a cluster in which nothing has dialled yet.
const firstPort = 40000

// withRealNodes adds to a trace how the real nodes on its way differ, and makes that its reason if it decides the
// verdict.
func withRealNodes(p *plan.Plan, seed uint64, s *scenarios.Step, live *scenarios.Live) {
	step, _ := lang.ParseStep(s.Text) // it has run
	traced, ok := step.(lang.Trace)
	if !ok || s.Outcome == scenarios.Fail {
		return
	}
	s.Detail = strings.Join(slices.Concat(reach.Differences(p, nodesOn(s.Trace, live)...), p.Real.Doubts), "\n")
	if !slices.ContainsFunc(p.Real.Differences, func(d plan.Difference) bool { return d.Simulated }) {
		return
	}
	// The traced connection has left entries in conntrack: it is tried again where it has not been.
	fresh, err := reach.Build(p, seed)
	if err != nil {
		return
	}
	probe := lang.Probe{From: traced.From, To: traced.To, Flow: traced.Flow}
	probe.Flow.SPort = cmp.Or(probe.Flow.SPort, firstPort)
	otherwise := ""
	why := reach.Decisive(fresh.World(), p, func() bool {
		sent, err := fresh.Try(probe)
		got := string(sent.Result.Verdict)
		if err != nil || got == s.Got.Verdict {
			return true
		}
		otherwise = cmp.Or(otherwise, got)
		return false
	})
	if why != "" {
		s.Why = fmt.Sprintf("%s. Otherwise the verdict would be %s", why, otherwise)
	}
}
