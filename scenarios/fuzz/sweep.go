package fuzz

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/effects"
)

// SweepProfile is the profile with policies and no faults, so that killing an agent is the only fault of a run.
const SweepProfile = "sweep"

// killSteps parses kill, a value of Config.Kill. It returns the step that sets up the fatal write fault, and the step
// that starts the agent again.
func killSteps(kill string) (fail, start lang.Step, err error) {
	parts := strings.Split(kill, ":")
	if len(parts) == 3 && (parts[2] == "die" || parts[2] == "die-after") {
		fail, err = lang.ParseStep(fmt.Sprintf("fail %s any skip=%s mode=%s", parts[0], parts[1], parts[2]))
		if err == nil {
			start, err = lang.ParseStep("agent " + parts[0] + " start")
		}
	}
	if start == nil || err != nil {
		return nil, nil, fmt.Errorf("kill: found %q, allowed: NODE:WRITES:die or NODE:WRITES:die-after", kill)
	}
	return fail, start, nil
}

// withKill returns lines with the fault from kill inserted after the nodes step. Every settle is followed by a start of
// the agent and a second settle. Starting a running agent does nothing.
func withKill(lines []lang.Line, kill string) ([]lang.Line, error) {
	fail, start, err := killSteps(kill)
	if err != nil {
		return nil, err
	}
	var out []lang.Line
	for _, l := range lines {
		out = append(out, l)
		switch l.Step.(type) {
		case lang.Nodes:
			out = append(out, lang.Line{Step: fail})
		case lang.Settle:
			out = append(out, lang.Line{Step: start}, l)
		}
	}
	return out, nil
}

// faultWasInjected reports whether a fault has hit a write on any node. In SweepProfile, only Config.Kill causes such a
// fault.
func faultWasInjected(w *sim.World) bool {
	return slices.ContainsFunc(w.Nodes(), func(n *sim.Node) bool {
		return slices.ContainsFunc(n.JournalSince(0), func(e effects.Entry) bool { return e.Fault != "" })
	})
}

// Sweep runs a seed of SweepProfile once without faults. For every n-th write of every agent, it then runs the seed
// twice more, and kills that agent before and after the write. The first such write is number seed%n. Sweep returns the
// first result that fails, or else the fault-free result, and the number of runs with a kill.
func Sweep(seed uint64, cfg Config, n int) (result *Seed, runs int) {
	var world *sim.World
	writes := map[string]int{}
	count := stepFunc(func() {
		if world == nil { // option steps run before the world exists
			return
		}
		for _, node := range world.Nodes() {
			writes[node.Name()] = node.Effects()
		}
	})
	result, _ = runSeed(seed, cfg, RunOptions{Hook: func(w *sim.World) { world = w }, Observer: count})
	if result.Failed() {
		return result, 0
	}
	for _, node := range slices.Sorted(maps.Keys(writes)) {
		for at := int(seed % uint64(n)); at < writes[node]; at += n {
			for _, mode := range []string{"die", "die-after"} {
				cfg.Kill = node + ":" + strconv.Itoa(at) + ":" + mode
				runs++
				if r, _ := runSeed(seed, cfg, RunOptions{}); r.Failed() {
					return r, runs
				}
			}
		}
	}
	return result, runs
}

// stepFunc is an observer that is called after each step.
type stepFunc func()

func (f stepFunc) Step(scenarios.Step) { f() }

func (stepFunc) Invariant(scenarios.Invariant) {}

func (stepFunc) End(scenarios.End) {}
