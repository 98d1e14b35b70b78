package cli

import (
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

// portsTried is how many connections are made to find one that fares as the traced one did: each may get another
// endpoint.
const portsTried = 32

// byDifference names the differences of real nodes that decide the verdict of a trace, "" if none do.
func byDifference(p *plan.Plan, s scenarios.Step, live *scenarios.Live) string {
	step, _ := lang.ParseStep(s.Text) // it has run
	traced, ok := step.(lang.Trace)
	if !ok || len(p.Real.Differences) == 0 {
		return ""
	}
	probe := lang.Probe{From: traced.From, To: traced.To, Flow: traced.Flow}
	verdict := ""
	same := func() bool {
		sent, err := live.Try(probe)
		if got := string(sent.Result.Verdict); err == nil && got != s.Got.Verdict {
			verdict = got
			return false
		}
		return true
	}
	for i := range uint16(portsTried) {
		if probe.Flow.SPort = 50000 + i; same() {
			if why := reach.Decisive(live.World(), p, same); why != "" {
				return fmt.Sprintf("%s. Otherwise the verdict would be %s", why, verdict)
			}
			break
		}
	}
	return ""
}
