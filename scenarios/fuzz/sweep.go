package fuzz

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/effects"
)

// SweepProfile names the fuzzing profile that Sweep requires. Its scenarios have network policies but no random faults,
// so the only fault that hits an agent's write is the kill that Sweep chooses.
const SweepProfile = "sweep"

// killSteps parses a value of Config.Kill. It returns two steps: the first makes the agent die at the chosen write, and
// the second starts the agent again.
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

// withKill returns a copy of the scenario's lines in which one agent dies, as specified by a value of Config.Kill. It
// inserts the fault after the "nodes" step. After every settle step, it inserts a start of that agent and a second
// settle. Starting a running agent does nothing.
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

// Sweep tests crash recovery for one seed of SweepProfile. It first runs the seed's scenario without faults, and counts
// each agent's writes. For every n-th write, starting at number seed%n, it then runs the scenario twice more. One run
// kills the agent before the write, and the other kills it after the write.
//
// Sweep returns the first result that fails, or the fault-free result if none fails. It also returns the number of runs
// with a kill.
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

// stepFunc is a runner.Observer that calls the function after each step of a scenario, and ignores all other
// results.
type stepFunc func()

func (stepFunc) Stopped(runner.Step) {}

func (f stepFunc) Step(runner.Step) { f() }

func (stepFunc) Invariant(runner.Invariant) {}

func (stepFunc) End(runner.End) {}
