package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/agent/pipeline"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// newCompare returns the command towtank diff, which compares a scenario's run in the simulator with its run on another
// backend.
func newCompare(t *terminal) *cobra.Command {
	backend := "ovsdummy"
	seed := uint64(1)
	c := &cobra.Command{
		Use:   "diff FILE",
		Short: "Compare a scenario in the simulator with a real backend",
		Long: `Run a scenario in the simulator and on another backend, and compare the two runs step by step: the
result of each probe and, after every settle, the state of the switches and hosts. The first
difference is shown side by side: both paths of a probe, or the lines that only one of the two nodes
has.

On real nodes (netns), timing differs, so Pods and Egresses get other addresses, and dumps have
another format. There diff compares only the result of each step and the verdict of each probe.

Open vSwitch may pick another endpoint of a Service than the simulator does. diff ignores that
choice and its consequences.

Exit status: 0 no difference; 1 the runs differ; 2 invalid file or arguments; 3 the backend cannot
run here, or the file does not run on both backends.`,
		Example: `  towtank diff builtin:tour/first.scenario
  sudo towtank diff --backend netns builtin:tour/first.scenario`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return invalidf("%s: found %d arguments, allowed: one FILE; see %s --help",
					cmd.CommandPath(), len(args), cmd.CommandPath())
			}
			return nil
		},
		RunE: func(_ *cobra.Command, args []string) error { return t.compare(args[0], backend, seed) },
	}
	c.Flags().StringVar(&backend, "backend", backend, "what to compare the simulator with: `ovsdummy|netns|kernel`")
	c.Flags().Uint64Var(&seed, "seed", seed, "random seed; the same seed repeats the same run")
	return c
}

// backendRun is an observer that records the steps and the end of a scenario's run on one backend.
type backendRun struct {
	runner.Discard
	datapath string // the datapath that the simulator models; empty for the default
	name     string
	steps    []runner.Step
	end      runner.End
}

func (s *backendRun) Step(x runner.Step) { s.steps = append(s.steps, x) }

func (s *backendRun) End(e runner.End) { s.end = e }

// compare runs the scenario file at path twice: in the simulator, and on the named backend. It prints the first step
// whose results differ.
func (t *terminal) compare(path, name string, seed uint64) error {
	if name == "sim" {
		return invalidf("--backend sim: it is what the other one is compared with; allowed: %s",
			strings.Join(comparableBackends(), ", "))
	}
	f, err := t.parse(path)
	if err != nil {
		return err
	}
	other, err := lookupBackend(name)
	if err != nil {
		return err
	}
	withDumps := *f
	simulated := name != "netns" && name != "kernel"
	if simulated {
		withDumps.Lines = (&dumpInserter{}).insert(f.Lines)
	}
	model := &backendRun{name: "sim", datapath: cmp.Or(f.Options(name).Datapath, lang.Userspace)}
	real := &backendRun{name: name}
	// If a run stops early, still compare the steps that it completed: a difference may explain why it stopped.
	stopped := cmp.Or(model.run(backends["sim"], &withDumps, seed, false), real.run(other, &withDumps, seed, false))
	for i := range min(len(model.steps), len(real.steps)) {
		a := &model.steps[i]
		b := &real.steps[i]
		if a.Outcome == runner.Skip || b.Outcome == runner.Skip {
			continue
		}
		if d := compareSteps(a, b, simulated); len(d) > 0 {
			t.printDifference(f, seed, other, a, b, model, real, d)
			return &exitError{code: exitFailed}
		}
	}
	if stopped != nil {
		return stopped
	}
	if a, b := len(model.steps), len(real.steps); a != b {
		fmt.Fprintf(t.out, "%s: %d steps on sim, %d on %s\n", f.Name, a, b, name)
		return &exitError{code: exitFailed}
	}
	fmt.Fprintf(t.out, "%s: no difference between sim and %s in %d steps\n", f.Name, name, len(model.steps))
	return nil
}

// comparableBackends returns the names of the backends in this build, other than the simulator.
func comparableBackends() []string {
	var out []string
	for _, n := range lang.Backends {
		if n != "sim" && backends[n].run != nil {
			out = append(out, n)
		}
	}
	return out
}

// run runs scenario f on backend b, and records the results in the receiver. A failed step is not an error, because the
// caller only compares whether two backends give the same results.
func (s *backendRun) run(b backend, f *lang.File, seed uint64, noEnd bool) error {
	_, err := b.run(f, runner.Options{Seed: seed, NoEnd: noEnd, Hook: matchInstalledOVS, Datapath: s.datapath}, s)
	switch {
	case errors.Is(err, runner.ErrCall):
		return invalidScenario(err)
	case err != nil:
		return &exitError{exitFailed, fmt.Errorf("%s: %w", s.name, err)}
	case s.end.Outcome == runner.Skip:
		return &exitError{exitUnavailable, fmt.Errorf("%s is not for the backend %s", f.Name, s.name)}
	}
	return nil
}

// dumpInserter adds dump steps to a scenario. After every settle step, the added steps print the switch and host state
// of each node. The field nodes lists the nodes that can still be dumped.
type dumpInserter struct{ nodes []string }

// insert returns a copy of the scenario lines, with steps that dump each node's state after every settle step. It also
// adds them inside loops.
func (d *dumpInserter) insert(list []lang.Line) (out []lang.Line) {
	for _, l := range list {
		if l.Loop != nil {
			loop := *l.Loop
			loop.Body = d.insert(loop.Body)
			l.Loop = &loop
		}
		out = append(out, l)
		switch s := l.Step.(type) {
		case lang.Nodes:
			d.nodes = append(d.nodes, s.Names...)
		case lang.NodeDown:
			d.dropNode(s.Node)
		case lang.OVS:
			if s.Op == "kill" {
				d.dropNode(s.Node)
			}
		case lang.Settle:
			for _, n := range d.nodes {
				for _, what := range []string{"switch", "host"} {
					out = append(out, lang.Line{Number: l.Number, Only: l.Only, Except: l.Except,
						Step: lang.Dump{Node: lang.NodeRef{Name: n}, What: what}})
				}
			}
		}
	}
	return out
}

// dropNode excludes a node from all later dumps, because it is down or its Open vSwitch was killed. If ref does not
// give the node by name, dropNode excludes all nodes.
func (d *dumpInserter) dropNode(ref lang.NodeRef) {
	d.nodes = slices.DeleteFunc(slices.Clone(d.nodes), func(n string) bool { return ref.Name == "" || ref.Name == n })
}

// fieldDifference describes one part of a scenario step's result, such as the verdict, that differs between two runs.
// It holds the part's name, its value in the simulator, and its value on the other backend.
type fieldDifference struct{ what, model, real string }

// compareSteps returns the differences between two results of the same scenario step: simStep from the simulator, and
// otherStep from another backend. The caller should set compareAddresses only if both backends allocate IP addresses in
// the same order.
func compareSteps(simStep, otherStep *runner.Step, compareAddresses bool) (out []fieldDifference) {
	add := func(what, x, y string) {
		if x != y {
			out = append(out, fieldDifference{what, x, y})
		}
	}
	if strings.HasPrefix(simStep.Text, "dump ") {
		x := onlyIn(simStep.Detail, otherStep.Detail)
		y := onlyIn(otherStep.Detail, simStep.Detail)
		add("lines", strings.Join(x, "\n"), strings.Join(y, "\n"))
		return out
	}
	add("result", string(simStep.Outcome), string(otherStep.Outcome))
	add("verdict", simStep.Got.Verdict, otherStep.Got.Verdict)
	add("http", fmt.Sprint(simStep.Got.HTTP), fmt.Sprint(otherStep.Got.HTTP))
	add("sent", fmt.Sprint(simStep.Got.Sent > 0), fmt.Sprint(otherStep.Got.Sent > 0))
	// Addresses and paths are comparable only if the OpenFlow groups of both runs picked the same endpoint.
	if compareAddresses && len(simStep.Got.Backends) <= 1 &&
		maps.EqualFunc(simStep.Got.Backends, otherStep.Got.Backends, func(int, int) bool { return true }) {
		add("source", simStep.Got.Source, otherStep.Got.Source)
		add("to", simStep.Got.To, otherStep.Got.To)
		if otherStep.Got.Via != "" { // Real nodes do not show the path of a TCP handshake that fails.
			add("via", simStep.Got.Via, otherStep.Got.Via)
		}
		add("reply-via", simStep.Got.ReplyVia, otherStep.Got.ReplyVia)
	}
	return out
}

// learnedLine matches the lines of a node's dump that are learned from traffic: session affinity flows and dynamic
// neighbour entries. These lines depend on which Service endpoints the OpenFlow groups picked, so towtank diff ignores
// them.
var learnedLine = regexp.MustCompile(
	fmt.Sprintf(` table=%d, | dev \S+ (lladdr \S+ )?(router )?(REACHABLE|STALE|DELAY|PROBE|INCOMPLETE|FAILED)$`,
		pipeline.TableAffinity))

// onlyIn compares two text dumps of a node's state, and returns the lines of dump that otherDump lacks. It omits the
// flows and neighbour entries that a node learns from traffic; see learnedLine.
func onlyIn(dump, otherDump string) (out []string) {
	has := map[string]bool{}
	for l := range strings.Lines(otherDump) {
		has[strings.TrimSpace(l)] = true
	}
	for l := range strings.Lines(dump) {
		l = strings.TrimSpace(l)
		if !has[l] && !learnedLine.MatchString(l) {
			out = append(out, l)
		}
	}
	return out
}

// printDifference prints how the results of one scenario step differ between two runs. Result a is from the simulator,
// result b is from the other backend, and the list d has their differences. If the step is a probe (a test connection),
// it also prints the packet's path on both backends.
func (t *terminal) printDifference(
	f *lang.File, seed uint64, other backend, a, b *runner.Step, model, real *backendRun, d []fieldDifference,
) {
	fmt.Fprintf(t.out, "%s:%d differs: %s\n", a.File, a.Line, a.Text)
	if strings.HasPrefix(a.Text, "dump ") {
		for _, s := range []struct{ name, lines string }{{model.name, d[0].model}, {real.name, d[0].real}} {
			fmt.Fprintf(t.out, "  only on %s:\n", s.name)
			for l := range strings.Lines(s.lines) {
				fmt.Fprintf(t.out, "    %s\n", strings.TrimSpace(l))
			}
		}
		return
	}
	fmt.Fprintf(t.out, "  %-10s %-30s %s\n", "", model.name, real.name)
	for _, x := range d {
		fmt.Fprintf(t.out, "  %-10s %-30s %s\n", x.what, orNone(x.model), orNone(x.real))
	}
	for _, s := range []*runner.Step{a, b} {
		if s.Detail != "" {
			fmt.Fprintf(t.out, "  %s: %s\n", map[bool]string{true: model.name, false: real.name}[s == a],
				strings.ReplaceAll(s.Detail, "\n", "\n    "))
		}
	}
	t.printProbePath(f, seed, backends["sim"], model, a)
	t.printProbePath(f, seed, other, real, a)
}

func orNone(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// probeOnlyOptions matches the options of a scenario's probe command that the trace command does not accept: count=,
// as= and the expectation.
var probeOnlyOptions = regexp.MustCompile(` (count|as)=\S+| expect .*`)

// printProbePath prints the path that the test packet of probe step s takes on backend b. To get the path, it reruns
// scenario f up to that step's line, and appends a trace command. It prints nothing if the step is not a probe or
// cannot be traced.
func (t *terminal) printProbePath(f *lang.File, seed uint64, b backend, on *backendRun, s *runner.Step) {
	rest, ok := strings.CutPrefix(s.Text, "probe ")
	if !ok {
		return
	}
	traced, err := withFinalCommand(f, s.Line, "trace "+probeOnlyOptions.ReplaceAllString(rest, ""))
	if err != nil {
		return // the probe has an option that trace lacks; the verdicts are already printed
	}
	x := &backendRun{name: on.name, datapath: on.datapath}
	if err := x.run(b, traced, seed, true); err != nil || len(x.steps) == 0 {
		return
	}
	last := x.steps[len(x.steps)-1]
	fmt.Fprintf(t.out, "on %s:\n", on.name)
	report.Path{Drop: last.Got.Verdict == "drop", Mark: report.Mark(t.color)}.Write(t.out, last.Trace)
	fmt.Fprintln(t.out, report.Verdict(last))
}
