package runner

import (
	"fmt"
	"strings"
	"time"

	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/effects"
)

// Sweep is the result of one of the scenario runs that KillSweep makes. In that run, one agent or the controller was
// killed at one of its writes.
type Sweep struct {
	Node     string
	Position int // number of effects (writes) of the node's agent before the kill
	Mode     effects.Mode
	Problems []string
}

// KillSweep checks that the agents and the controller recover from a crash at any write. It first runs the file without
// kills. It then repeats the run twice for each write of each process, and kills the process just before or just after
// that write. The process restarts a second later. If stride is N > 1, only every N-th write is tried.
//
// KillSweep passes the result of each run with a kill to the function report, and returns the number of these runs. A
// result lists as problems the failed expectations and invariants, and the differences between the nodes' final state
// and their state in the first run. Identifiers that are assigned by chance are not compared.
func KillSweep(file *lang.File, seed uint64, stride int, report func(Sweep)) (runs int, err error) {
	base, err := sweepRun(file, seed, "", 0, "")
	if err != nil {
		return 0, err
	}
	if len(base.failures) > 0 {
		return 0, fmt.Errorf("%s fails without a fault: %s", file.Name, strings.Join(base.failures, "; "))
	}
	for _, node := range base.nodes {
		for pos := 0; pos < base.effectCounts[node]; pos += max(stride, 1) {
			for _, mode := range []effects.Mode{effects.Die, effects.DieAfter} {
				run, err := sweepRun(file, seed, node, pos, mode)
				if err != nil {
					return runs, fmt.Errorf("%s: effect %d of %s, %s: %w", file.Name, pos, node, mode, err)
				}
				runs++
				s := Sweep{Node: node, Position: pos, Mode: mode, Problems: run.failures}
				for _, n := range base.nodes {
					for _, d := range lists.Changes(base.fingerprints[n], run.fingerprints[n]) {
						s.Problems = append(s.Problems, n+": "+d)
					}
				}
				report(s)
			}
		}
	}
	return runs, nil
}

type sweepResult struct {
	nodes        []string
	effectCounts map[string]int
	fingerprints map[string][]string
	failures     []string
}

// restartAfter is how long a killed agent stays down.
const restartAfter = time.Second

// sweepRun runs the file once, and kills the agent of the named node after that agent has made pos writes. If mode is
// empty, no agent is killed.
func sweepRun(file *lang.File, seed uint64, node string, pos int, mode effects.Mode) (*sweepResult, error) {
	res := &sweepResult{effectCounts: map[string]int{}, fingerprints: map[string][]string{}}
	obs := &sweepObserver{res: res}
	var world *sim.World
	_, err := Run(file, Options{
		Seed: seed, NoEnd: true, RestartAfterDeath: restartAfter,
		Hook: func(w *sim.World) {
			world = w
			if mode != "" {
				w.OnNode(node, func(n *sim.Node) {
					w.AddFault(n, effects.Fault{Effect: "any", Skip: pos, Count: 1, Mode: mode})
				})
			}
		},
	}, obs)
	if err != nil {
		return nil, err
	}
	for _, n := range append(world.Nodes(), world.Controller()) {
		res.nodes = append(res.nodes, n.Name())
		res.effectCounts[n.Name()] = n.Effects()
		if n != world.Controller() {
			res.fingerprints[n.Name()] = n.Fingerprint()
		}
	}
	return res, nil
}

type sweepObserver struct {
	Discard
	res *sweepResult
}

func (o *sweepObserver) Step(s Step) {
	if s.Outcome == Fail {
		o.res.failures = append(o.res.failures, fmt.Sprintf("line %d: %s: got %s: %s", s.Line, s.Text, s.Got, s.Detail))
	}
}

func (o *sweepObserver) Invariant(i Invariant) {
	if !i.OK {
		failure := fmt.Sprintf("invariant %d on %s after line %d: %s", i.ID, i.Node, i.After, i.Detail)
		o.res.failures = append(o.res.failures, failure)
	}
}
