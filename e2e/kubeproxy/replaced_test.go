package main

import (
	"testing"
	"time"

	"towtank/agent/boundary"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// The agent keeps the rules that kube-proxy's own code has written, and removes them once kube-proxy has stopped.
func TestAgentRemovesTheRules(t *testing.T) {
	program := sim.Program{
		Name:  "kube-proxy",
		Kinds: []kube.Kind{kube.KindService, kube.KindEndpointSlice, kube.KindNode},
		Start: func(p *sim.Process) (func(kube.Event), error) {
			p.After(3*time.Minute, boundary.Background, p.Stop)
			k, err := start(p)
			return k.handle, err
		},
	}
	run := fuzz.Do(loadScenario(t, "replaced"), fuzz.RunOptions{
		On:   runner.Run,
		Hook: func(w *sim.World) { w.SetProgram(program) },
	})
	if run.Wrong != nil || len(run.Findings) > 0 {
		t.Errorf("%v %v", run.Wrong, run.Findings)
	}
}
