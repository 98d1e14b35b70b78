// Command kubeproxy runs the iptables proxier of Kubernetes in the simulator, beside the agent or alone, and checks it
// against the reference model. See e2e/kubeproxy/README.md.
//
// Start reading at run.go, which runs a scenario and schedules the checks. proxy.go and kernel.go connect the proxier
// to a simulated node.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"

	"github.com/go-logr/logr"
	"k8s.io/klog/v2"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

func init() {
	klog.SetLogger(logr.Discard())
	debug.SetGCPercent(400) // simulations keep little memory
}

func main() {
	t := &tank{}
	flag.BoolVar(&t.alone, "alone", false, "run kube-proxy instead of the agent, on nodes with plain routes")
	seeds := flag.String("seeds", "1..20", "the seeds to run, `A..B`, if no scenario files are given")
	find := flag.String("find", "", "fail on this known `bug` of kube-proxy, and stop")
	out := flag.String("out", "", "shrink failing seeds, and save them in this `directory`")
	events := flag.Bool("events", false, "print the event log")
	flag.Parse()
	if *events {
		t.events = os.Stdout
	}
	t.wanted = bug(*find)
	passed, err := t.runAll(*seeds, flag.Args(), *out)
	if err != nil {
		fmt.Fprintln(os.Stderr, "kubeproxy:", err)
		os.Exit(2)
	}
	if !passed {
		os.Exit(1)
	}
}

// runAll runs the given scenario files. If there are none, it generates and runs a scenario for each seed in the given
// range, written "A..B". It reports whether all runs passed. The last argument is an output directory. Unless it is "",
// failing generated scenarios are shrunk and saved in that directory.
func (t *tank) runAll(seeds string, files []string, out string) (bool, error) {
	if t.wanted != unknown && !slices.Contains(allBugs, t.wanted) {
		return false, fmt.Errorf("-find: found %q, allowed: %v", t.wanted, allBugs)
	}
	passed := true
	for _, name := range files {
		f, seed, err := load(name)
		if err != nil {
			return false, err
		}
		passed = t.print(name, t.do(f, seed)) && passed
	}
	if len(files) > 0 {
		return passed, nil
	}
	var first, last uint64
	if _, err := fmt.Sscanf(seeds, "%d..%d", &first, &last); err != nil || first > last {
		return false, fmt.Errorf("-seeds: found %q, allowed: A..B with A not above B", seeds)
	}
	ran, unjudged := 0, 0
	for seed := first; seed <= last && (passed || t.wanted == unknown); seed++ {
		f, err := generate(seed, t.alone)
		if err != nil {
			return false, err
		}
		run := t.do(f, seed)
		passed = t.print(f.Name, run) && passed
		ran++
		if t.checks == 0 {
			unjudged++
		}
		if out != "" && len(run.Findings) > 0 {
			if err := t.save(f, seed, out); err != nil {
				return false, err
			}
		}
	}
	fmt.Printf("%d seeds; in %d of them no connection of kube-proxy was judged\n", ran, unjudged)
	return passed, nil
}

func load(name string) (*lang.File, uint64, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, 0, err
	}
	f, err := lang.Parse(name, data)
	if err != nil {
		return nil, 0, err
	}
	seed, _, err := fuzz.SeedOf(f)
	return f, seed, err
}

func (t *tank) do(f *lang.File, seed uint64) *fuzz.Run {
	return fuzz.Do(f, fuzz.RunOptions{Seed: seed, On: t.run})
}

// print prints a summary of a run, and the run's first failed check if there is one. It reports whether the run passed.
func (t *tank) print(name string, run *fuzz.Run) bool {
	fmt.Printf("%s: hash %s, %d checks, known bugs %v\n", name, run.Hash, t.checks, t.bugs())
	if run.Wrong != nil {
		fmt.Printf("FAIL %s: %v\n", name, run.Wrong)
	}
	if len(run.Findings) > 0 {
		f := run.Findings[0]
		fmt.Printf("FAIL %s, line %d, %s %s: %s\n", name, f.Line, f.What, f.Node, f.Detail)
	}
	return run.Wrong == nil && len(run.Findings) == 0
}

// save shrinks the failing scenario f, and writes the result to dir.
func (t *tank) save(f *lang.File, seed uint64, dir string) error {
	proxyAll := f.Options("sim").ProxyAll
	on := func(smaller *lang.File, o runner.Options, obs runner.Observer) (runner.End, error) {
		if smaller.Options("sim").ProxyAll != proxyAll {
			return runner.End{}, fmt.Errorf("%w: the option proxyAll has to stay", runner.ErrCall)
		}
		return t.run(smaller, o, obs)
	}
	small, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: seed, On: on})
	if err != nil {
		return err
	}
	text := fuzz.Text(small.File, small.Seed, &small.Finding, 0, "")
	return errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, f.Name+".scenario"), text, 0o644))
}
