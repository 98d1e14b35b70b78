package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/diagnose/tracing"
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// newTrace returns the command towtank trace, which shows the path of one packet.
func newTrace(t *terminal) *cobra.Command {
	o := inspectOptions{}
	cluster := clusterOptions{}
	detail := traceDetail{}
	// real reports whether the trace uses a real cluster instead of a file.
	real := func(args []string) bool { return cluster != clusterOptions{} || omitsFile(args) }
	words := func(args []string) []string {
		if real(args) {
			args = append([]string{"the cluster"}, args...)
		}
		return traceWords(args)
	}
	c := &cobra.Command{
		Use:   "trace [FILE] FROM TO[:PORT[/PROTO]] [sport=N] [size=N] [df] [family=v4|v6] [next=N]",
		Short: "Show the path of one packet, and why it was dropped",
		Long: `Run a scenario, then send one packet and print every table, flow, rule and route on its path, node
by node. Each flow is shown with the Kubernetes object that it belongs to. The last line is the
verdict; for a drop, it says where and why. --brief prints one line for each machine. FILE may
also be manifests or a bundle, as for towtank try, and FROM and TO may then name workloads.

Without FILE, trace uses the real cluster of the current context, or of --kubeconfig and --context.
No real packet is sent: trace reads the current flows of the nodes on the path and simulates the
packet. It also reports where these nodes differ from what their agents should have written, and
whether that changes the verdict.

Write FROM and TO as in a probe: default/client, svc/default/web:80, ext, node/n1, lb/default/web,
[fd00::1]:80, ext/icmp. You may put '->' between them, in quotes so that the shell does not
redirect. TO may also be a DNS name, such as web, web.shop or db-0.db.shop.svc.cluster.local.
Unless FILE is a scenario, either end may be any IP address outside the cluster, and TO may be a
domain name such as api.example.com, which the client looks up first.

Exit status: 0 the packet was traced, even if it was dropped; 1 the verdict is unknown, because a
real connection may get another one; 2 invalid file or arguments, or the API rejected one of the
file's changes; 3 no cluster, no agent, or missing permissions.`,
		Example: `  towtank trace builtin:tour/first.scenario default/client ext
  towtank trace builtin:tour/first.scenario default/client svc/default/web sport=40001
  towtank trace --line 16 builtin:tour/first.scenario default/client svc/default/web:80/tcp
  towtank trace builtin:tour/first.scenario 'default/client -> ext:53/udp'
  towtank trace shop/web-0 svc/shop/db
  towtank trace --context staging -n shop web-0 db:5432
  towtank trace --context staging 203.0.113.7 lb/shop/web`,
		Args: func(cmd *cobra.Command, args []string) error {
			return requireArgs(cmd, words(args), 3)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.checkLine(cmd); err != nil {
				return err
			}
			if !real(args) {
				return t.trace(cmd.Context(), &o, nil, detail, words(args))
			}
			if (beginsWithFile(args) && !omitsFile(args)) || o.line > 0 {
				return invalidf("%s: found FILE or --line beside a real cluster, allowed: FROM TO", cmd.CommandPath())
			}
			s, err := cluster.open(cmd.Context())
			if err != nil {
				return err
			}
			return t.trace(cmd.Context(), &o, s, detail, words(args))
		},
	}
	o.flags(c)
	cluster.flags(c)
	c.Flags().StringVarP(&o.namespace, "namespace", "n", "", "the `namespace` of names and manifests that have none")
	c.Flags().BoolVar(&t.input.mode.Enforce, "enforce", false,
		"enforce the policies of manifests or a bundle, even if Towtank's setting networkPolicy is audit or off")
	t.input.chartFlags(c)
	c.Flags().BoolVar(&detail.all, "all", false, "also show the packets that follow the reply")
	c.Flags().BoolVar(&detail.brief, "brief", false, "print one line for each machine on the path, without flows")
	c.MarkFlagsMutuallyExclusive("all", "brief")
	return c
}

// omitsFile reports whether the arguments of towtank trace are only FROM, TO and options. It is false if the first one
// is clearly a file or a bundle, so that a forgotten TO does not select a cluster. Another directory does not count,
// because directories are often named like workloads. For the kubectl plugin, whose usual input is the cluster, a file
// that is only named like a workload does not count either.
func omitsFile(args []string) bool {
	words := traceWords(append([]string{""}, args...))[1:]
	isOption := func(word string) bool { return word == "df" || strings.Contains(word, "=") }
	if len(words) < 2 || (len(words) > 2 && !isOption(words[2])) {
		return false
	}
	first := args[0]
	info, err := os.Stat(first)
	isFile := err == nil && !info.IsDir() && !isKubectlPlugin()
	isPath := strings.HasPrefix(first, ".") || filepath.IsAbs(first) || strings.HasSuffix(first, "/")
	hasFileSyntax := first == stdin || isPath || strings.Contains(first, "://") ||
		slices.Contains(inputExtensions, filepath.Ext(first))
	return !isFile && !hasFileSyntax && !bundle.Is(first)
}

// beginsWithFile reports whether the arguments of towtank trace have the form FILE FROM TO, as opposed to FROM TO. FILE
// must be an existing path or "-".
func beginsWithFile(args []string) bool {
	if len(traceWords(args)) < 3 {
		return false
	}
	_, err := os.Stat(args[0])
	return err == nil || args[0] == stdin
}

// traceWords splits the arguments of towtank trace at white space, and removes any "->". A user may therefore pass
// 'FROM -> TO' as one argument. The first argument is not split, because it may be a file name.
func traceWords(args []string) []string {
	if len(args) == 0 {
		return args
	}
	words := []string{args[0]}
	for _, a := range args[1:] {
		words = append(words, strings.Fields(a)...)
	}
	return slices.DeleteFunc(words, func(w string) bool { return w == "->" })
}

// requireArgs returns a usage error if there are fewer than n arguments. It also returns an error if the user seems to
// have typed -> without quotes. The shell takes the > for a redirection, so only "-" arrives as an argument.
func requireArgs(cmd *cobra.Command, args []string, n int) error {
	if len(args) > 0 && slices.Contains(args[1:], "-") && len(args) <= n {
		return invalidf("%s: found - where an address should be: did the shell take the > of -> for a redirection? "+
			"Leave the arrow out, or quote it", cmd.CommandPath())
	}
	if len(args) < n {
		return invalidf("%s: usage: towtank %s", cmd.CommandPath(), cmd.Use)
	}
	return nil
}

// traceDetail holds the flags --all and --brief, which select how much of a packet's path is printed.
type traceDetail struct{ all, brief bool }

// verdictUnknown replaces the verdict of a trace if a real connection might get a different verdict than the simulated
// one.
const verdictUnknown = "unknown"

// trace implements towtank trace: it simulates one packet and prints the packet's path. The slice words holds the
// arguments FILE, FROM and TO, followed by any options. If realCluster is not nil, the simulation is built from that
// cluster, and FILE is only a name for messages.
func (t *terminal) trace(ctx context.Context, o *inspectOptions, realCluster *bundle.Source, detail traceDetail,
	words []string) error {
	r := tracing.Request{From: words[1], To: words[2], Options: words[3:], Namespace: o.namespace}
	var x *preparedTrace
	var err error
	if realCluster != nil {
		x, err = t.prepareCluster(ctx, o, realCluster, r)
	} else {
		x, err = t.prepareFile(o, words[0], r)
	}
	if err != nil {
		return err
	}
	if t.input.mode.Enforce && (realCluster != nil || x.plan == nil) {
		return invalidf("--enforce: found a scenario or a real cluster, allowed: manifests or a bundle")
	}
	if x.HasNoPath {
		return t.showTrace(o, x, runner.Step{Text: x.Command(), Outcome: runner.Info}, detail)
	}
	return t.inspectFile(o, words[0], x.plan, x.file, x.Command(), func(s runner.Step, live *runner.Live) error {
		if s.Outcome == runner.Fail && !o.json { // an address does not exist
			return invalidf("%s: %s", x.Command(), s.Detail)
		}
		if x.plan != nil {
			addRealNodeNotes(x.plan, o.seed, &s, live)
		}
		return t.showTrace(o, x, s, detail)
	})
}

// showTrace prints the result s of the trace x. It returns an error if the verdict is unknown.
func (t *terminal) showTrace(o *inspectOptions, x *preparedTrace, s runner.Step, detail traceDetail) error {
	s.Detail = strings.TrimSpace(strings.Join(x.Notes, "\n") + "\n" + s.Detail)
	path := report.Path{All: detail.all, Drop: s.Got.Verdict == "drop", Mark: report.Mark(t.color)}
	if x.Unknown != "" {
		s.Got = runner.Got{Verdict: verdictUnknown}
		s.Why = x.Unknown
	}
	if x.Unknown != "" && len(s.Trace) > 0 {
		s.Detail = strings.TrimSpace("A real packet may not take the path above.\n" + s.Detail)
	}
	if o.json {
		(&report.JSON{W: t.out}).Step(s)
	} else {
		t.printTrace(s, path, detail.brief)
	}
	if x.Unknown != "" {
		return &exitError{code: exitFailed}
	}
	return nil
}

func (t *terminal) printTrace(s runner.Step, path report.Path, brief bool) {
	fmt.Fprintln(t.out, s.Text)
	if s.Why != "" {
		fmt.Fprintf(t.out, "  %s\n", report.Sentence(s.Why))
	}
	if brief {
		writeBriefPath(t.out, s.Trace, path)
	} else {
		path.Write(t.out, s.Trace)
	}
	if s.Detail != "" {
		fmt.Fprintln(t.out, s.Detail)
	}
	fmt.Fprintln(t.out, report.Verdict(s))
}

// preparedTrace is a request to trace a packet, with its source and destination names resolved. It also holds the
// scenario that builds the simulated cluster, and the plan.Plan from which that scenario was generated. The Plan is nil
// if the user gave a scenario instead of manifests.
type preparedTrace struct {
	tracing.Prepared
	plan *plan.Plan
	file *lang.File
}

// prepareFile loads the scenario, manifests or diagnostic bundle at path. It resolves the names in trace request r
// against that cluster.
func (t *terminal) prepareFile(o *inspectOptions, path string, r tracing.Request) (*preparedTrace, error) {
	t.input.mode.KeepOutages = true
	p, err := t.planIfManifestsIn(path, r.Namespace)
	if err != nil {
		return nil, err
	}
	if p != nil {
		p = tracing.AsInstalled(p)
	}
	f, err := t.scenarioFor(o, path, p)
	if err != nil {
		return nil, err
	}
	return prepareTrace(o, p, f, r)
}

// prepareTrace resolves the source and destination names in trace request r, running scenario f once if that is
// necessary. clusterPlan is the plan from which f was generated, or nil if the user wrote f. If the traced connection
// needs extra setup steps, the result has copies of f and clusterPlan that include those steps.
//
// If the scenario cannot be run, the result has the request unchanged. The later run of the trace then reports the
// error.
func prepareTrace(o *inspectOptions, clusterPlan *plan.Plan, f *lang.File, r tracing.Request) (*preparedTrace, error) {
	x := &preparedTrace{Prepared: tracing.Prepared{Request: r}, plan: clusterPlan, file: f}
	if r.IsPlain() && clusterPlan == nil {
		return x, nil
	}
	before, err := withFinalCommand(f, o.line, "get nodes") // a step that changes nothing
	if err != nil {
		return x, nil
	}
	var live *runner.Live
	_, err = runner.Run(before, runner.Options{Seed: o.seed, NoEnd: true, NoInvariants: true,
		Live: func(l *runner.Live) { live = l }}, &lastStepObserver{})
	if live == nil || (err != nil && clusterPlan != nil) {
		return x, nil
	}
	if x.Prepared, err = tracing.Prepare(live, clusterPlan, r); err != nil {
		return nil, &exitError{exitInvalid, err}
	}
	if len(x.Setup) > 0 {
		p := *clusterPlan
		file := *f
		file.Lines, file.Files = slices.Clone(f.Lines), slices.Concat(f.Files, x.Files)
		for _, step := range x.Setup {
			file.Lines = append(file.Lines, lang.Line{Number: maxLineNumber(file.Lines) + 1, Step: step})
		}
		p.File = &file
		x.plan = &p
		x.file = &file
	}
	return x, nil
}
