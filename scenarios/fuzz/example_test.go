package fuzz_test

import (
	"fmt"

	"towtank/scenarios/fuzz"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
)

// A program runs on every node beside the agent, and creates a chain once it has listed the Services.
func ExampleDo_program() {
	writes := 0
	start := func(p *sim.Process) (func(kube.Event), error) {
		return func(e kube.Event) {
			if e.Type != kube.Synced {
				return
			}
			const restore = "iptables-restore --noflush\n*filter\n:MINE - [0:0]\nCOMMIT\n"
			err := p.Write(effects.IPTables, restore, func() error {
				_, err := p.Node.Netns().Exec(restore)
				return err
			})
			if err != nil {
				p.Fail(err)
			}
			writes++
		}, nil
	}
	program := sim.Program{Name: "mine", Kinds: []kube.Kind{kube.KindService}, Start: start}
	f, err := fuzz.Generate(1, fuzz.Config{Steps: 30, Nodes: 2, Profile: "calm"})
	if err != nil {
		fmt.Println(err)
		return
	}
	run := fuzz.Do(f, fuzz.RunOptions{Seed: 1, Hook: func(w *sim.World) { w.SetProgram(program) }})
	fmt.Println(writes, run.Findings, run.Wrong)
	// Output: 2 [] <nil>
}
