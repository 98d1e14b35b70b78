package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/internal/try/checks"
	"towtank/internal/try/expect"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/scenarios/runner/balancer"
)

// tryOptions holds the flags of towtank try. towtank suggest uses some of them too.
type tryOptions struct {
	seed              uint64
	scenario, json    bool
	rollout           bool
	balancer          string
	report, namespace string
	against, seen     []string
	allowGaps         bool
	format, expect    string
	checks            checks.Options
}

// newTry returns the command towtank try, which shows who can reach whom in Kubernetes manifests.
func newTry(t *terminal) *cobra.Command {
	o := tryOptions{}
	files := []string(nil)
	c := &cobra.Command{
		Use:   "try MANIFEST|DIRECTORY|BUNDLE|SCENARIO|-...",
		Short: "Show who can reach whom in your manifests, and why not",
		Long: `Apply Kubernetes manifests in a simulated cluster, and print a table of who can reach whom, with a
reason for each failure. In the table:

  ✓         every Pod of the client reaches every endpoint of the target
  ✗         the connection fails
  blocked   a NetworkPolicy or ClusterNetworkPolicy drops the connection
  ?         the result depends on something that is not simulated

The input may be files, directories, a kustomization, a Helm chart, or the output of kubectl get -o
yaml, whose Pods stay on their nodes. It may also be a scenario, which is run first, or an archive
from towtank bundle, which is rebuilt with the flows of the real switches.

No container runs. A Pod listens on the ports that it declares or that its probes use. If it
declares none, it listens on the target ports of its Services.

Exit status: 0 every connection works or is blocked by a policy; 1 a connection fails (with
--against: a connection is lost; with --seen: a connection that was used is lost, or is not certain
to work; with --strict: also a new warning); 2 invalid input; 3 the cluster cannot be read.

Each warning ends with the ID of its check. To turn a check off, use --disable, or list it in the
annotation towtank/ignore of the object.`,
		Example: `  towtank try builtin:tour/shop.yaml
  towtank try web.yaml --json
  kubectl get nodes,ns,pods,svc,endpointslices,ingress,netpol -A -o yaml | towtank try -
  towtank try --context staging                                read a running cluster
  towtank try deploy/ --against origin/main --strict           show what a change breaks
  towtank try deploy/ --context staging --against cluster:     show what applying it would break
  towtank try deploy/ --context staging --seen seen.json       show which used connections would break
  towtank try chart/ --rollout                                 find what a rollout or a drain loses
  towtank try chart/ --rollout --balancer aws-nlb              also behind a cloud's load balancer
  towtank try --scenario web.yaml > web.scenario               convert manifests to a scenario`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if args, o.against, err = t.input.resolveInputs(cmd, append(args, files...), o.against); err != nil {
				return err
			}
			return t.try(args, &o)
		},
	}
	t.input.flags(c)
	c.Flags().StringArrayVarP(&files, "filename", "f", nil, "a `file` or directory, as for kubectl apply -f")
	c.Flags().StringArrayVar(&o.against, "against", nil,
		"print only what differs from this earlier `file`, directory or git revision, or from cluster:")
	c.Flags().StringArrayVar(&o.seen, "seen", nil,
		"test only the connections that this `file` of towtank observe, bundle or Hubble shows in use")
	c.Flags().BoolVar(&o.checks.Strict, "strict", false,
		"also fail on a warning or a change that is not checked; with --against, only on new warnings")
	c.Flags().StringSliceVar(&o.checks.Disabled, "disable", nil, "turn off the checks with these `IDs`")
	c.Flags().BoolVar(&o.allowGaps, "allow-gaps", false, "with --seen: accept a recording that is incomplete")
	c.Flags().BoolVar(&t.input.mode.Enforce, "enforce", false,
		"judge policies as if they were enforced, even if Towtank's setting networkPolicy is audit or off")
	c.Flags().StringVarP(&o.namespace, "namespace", "n", "",
		"test only this `namespace`, and use it for objects that have none")
	c.Flags().BoolVar(&o.json, "json", false, "print the result as one JSON object, as --format json does")
	c.Flags().StringVar(&o.format, "format", "", "print the result in this `format`: "+strings.Join(tryFormats, ", "))
	c.Flags().StringVar(&o.expect, "expect", "",
		"check the connections that this `file` allows and denies; --format expect writes one")
	c.Flags().StringVar(&o.report, "report", "", "also write an HTML report with each packet's path to this `file`")
	c.Flags().BoolVar(&o.scenario, "scenario", false, "print the manifests as a scenario, with the table as probes")
	c.Flags().BoolVar(&o.rollout, "rollout", false,
		"restart each workload and drain each node under traffic, and print which Services lose connections")
	c.Flags().StringVar(&o.balancer, "balancer", "",
		"with --rollout: test LoadBalancer Services through this `preset`: "+strings.Join(balancer.Names(), ", "))
	c.Flags().Uint64Var(&o.seed, "seed", 1, "random seed; it does not affect the verdicts")
	return c
}

// check rejects invalid flag values, and flags that cannot be combined.
func (o *tryOptions) check(args []string) error {
	switch all := slices.Concat(args, o.against); {
	case o.scenario && (o.json || len(o.against) > 0 || o.expect != ""):
		return invalidf("--scenario: found it beside --json, --against or --expect, allowed: one of them")
	case o.format != "" && !slices.Contains(tryFormats, o.format):
		return invalidf("--format: found %q, allowed: %s", o.format, strings.Join(tryFormats, ", "))
	case o.format != "" && (o.scenario || (o.json && o.format != "json")):
		return invalidf("--format: found it beside --json or --scenario, allowed: one of them")
	case o.format == "expect" && (len(o.against) > 0 || o.expect != ""):
		return invalidf("--format expect: found it beside --against or --expect, allowed: one of them")
	case o.scenario && o.checks.Strict:
		return invalidf("--scenario: found it beside --strict, allowed: one of them")
	case o.balancer != "" && !o.rollout:
		return invalidf("--balancer: found it without --rollout, allowed: only beside it")
	case o.allowGaps && len(o.seen) == 0:
		return invalidf("--allow-gaps: found it without --seen, allowed: only beside it")
	case o.namespace != "" && len(validation.IsDNS1123Label(o.namespace)) > 0:
		return invalidf("--namespace: found %q, allowed: the name of a Namespace", o.namespace)
	case slices.Contains(all[slices.Index(all, stdin)+1:], stdin):
		return invalidf("found - twice, allowed: once, as there is one standard input")
	}
	for _, id := range o.checks.Disabled {
		if err := checks.CanTurnOff(id); err != nil {
			return invalidf("--disable: %w", err)
		}
	}
	return nil
}

// softMemoryLimit is the Go runtime's soft memory limit for try and suggest, in bytes, unless the environment sets
// GOMEMLIMIT.
const softMemoryLimit = 2400 << 20

// limitMemory lowers Go's soft memory limit if plan p is folded. A folded plan groups equivalent Pods into classes, and
// simulates only a few Pods of each class. Such a simulation needs well under 800 KiB per class.
//
// The limit is not changed if the command will run a second simulation, or if GOMEMLIMIT is set.
func (o *tryOptions) limitMemory(p *plan.Plan) {
	const perClass, minLimit = 800 << 10, 800 << 20
	isAlone := len(o.against) == 0 && (o.expect == "" || !p.NeedsBothModes()) // no second simulation follows
	if p.FoldedClasses > 0 && isAlone && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(min(softMemoryLimit, max(minLimit, perClass*int64(p.FoldedClasses))))
	}
}

// try runs towtank try in the mode that o selects: --seen, --rollout, or the table of connections.
func (t *terminal) try(args []string, o *tryOptions) error {
	if err := o.check(args); err != nil {
		return err
	}
	read := slices.Concat(args, o.against, o.seen, t.input.render.ValueFiles, []string{o.expect, t.input.kubeconfig})
	if err := checkOutput("--report", o.report, read...); err != nil {
		return err
	}
	t.input.failOnBrokenRefs = true
	if t.input.mode.Enforce {
		if err := rejectScenarios(slices.Concat(args, o.against), "--enforce"); err != nil {
			return err
		}
	}
	if os.Getenv("GOMEMLIMIT") == "" {
		defer debug.SetMemoryLimit(debug.SetMemoryLimit(softMemoryLimit))
	}
	if len(o.seen) > 0 {
		return t.trySeen(args, o)
	}
	if o.rollout {
		return t.tryRollout(args, o)
	}
	// A scenario or expectations file that is generated from only a part of the input would be wrong.
	t.input.allowPartial = !o.scenario && o.format != "expect"
	err := t.tryConnections(args, o)
	if s, ok := errors.AsType[*exitError](err); len(t.input.failures) == 0 || (ok && s.code == exitUnavailable) {
		return err
	} else if ok {
		err = s.err
	}
	return &exitError{exitInvalid, errors.Join(append(t.input.failures, err)...)}
}

// tryConnections implements the default mode of towtank try. It simulates the cluster, computes who can reach whom, and
// prints the result. With --against it also simulates the earlier version of the input, and compares the two versions.
func (t *terminal) tryConnections(args []string, o *tryOptions) error {
	expect, err := o.expectations()
	if err != nil {
		return err
	}
	now, buildErr := t.build(args, o)
	if now.live == nil {
		return buildErr
	}
	if now.plan != nil && len(o.against) == 0 && !o.scenario {
		if err := now.plan.CheckTestable(); err != nil {
			return &exitError{exitInvalid, err}
		}
	}
	source := representativeFile(args, now.file.Name)
	r := tryResult{file: now.file, source: source, input: t.input.last, revision: t.input.revision}
	var before builtCluster
	if len(o.against) > 0 {
		if before, err = t.buildAgainst(o); err != nil {
			return err
		}
		if t.input.inheritAddresses(now.plan, before.plan) {
			if now, err = o.buildPlan(now.planner); err != nil {
				return err
			}
			r.file = now.file
		}
		if before, err = t.resolveEarlierMode(before, now.plan, o); err != nil {
			return err
		}
	}
	options := reach.Options{Plan: now.plan, Namespace: o.namespace, Expect: expect, Checks: o.checks}
	if now.plan != nil && now.plan.NeedsBothModes() {
		options.Enforced = func() (was, is reach.Cluster, err error) { return t.buildEnforced(before, now, o) }
		if o.format == "expect" {
			fmt.Fprintln(t.err, "warning: policies are not enforced, so this file may allow connections that they "+
				"would block, and --expect fails\nfor those. Add --enforce both to write the file and to check it.")
		}
	}
	if len(o.against) == 0 {
		options.Checks.Incomplete = len(t.input.failures) > 0
		r.table, err = reach.Find(now.live, options)
	} else {
		hasBothPlans := now.plan != nil && before.plan != nil
		if hasBothPlans && before.plan.CheckTestable() != nil && now.plan.CheckTestable() != nil {
			return &exitError{exitInvalid, now.plan.CheckTestable()}
		}
		if now.plan != nil {
			now.plan.Findings = append(now.plan.Findings, t.input.warnings...)
			noteMode(now.plan)
		}
		options.Checks.Incomplete = len(t.input.failures) > 0
		r.table, r.changes, err = reach.Compare(before.live, now.live, before.plan, options)
	}
	if s := (*exitError)(nil); errors.As(err, &s) {
		return err
	} else if err != nil {
		return &exitError{exitInvalid, err}
	}
	if o.report != "" {
		if err := writeTryReport(o, r); err != nil {
			return err
		}
	}
	if o.scenario {
		_, err := t.out.Write(r.table.WithProbes(r.file, false).Format())
		return err
	}
	r.print(t.out, o)
	if buildErr == nil && !r.ok() {
		return &exitError{code: exitFailed}
	}
	return buildErr
}

// expectations returns the connections that the user requires to be allowed or denied. The result depends on the flags:
//   - With --expect FILE, it is the parsed contents of FILE.
//   - With --format expect, which prints such a file, it is empty but not nil. towtank try then tests connections in
//     the same way as it will when the printed file is passed to --expect.
//   - With neither flag, it is nil.
func (o *tryOptions) expectations() (*expect.Expectations, error) {
	if o.expect == "" && o.format != "expect" {
		return nil, nil
	}
	var data []byte
	if o.expect != "" {
		file, err := os.Open(o.expect)
		if err == nil {
			defer file.Close()
			data, err = io.ReadAll(io.LimitReader(file, maxExpectBytes+1))
		}
		if err != nil {
			return nil, invalidf("--expect: %w", err)
		}
		if len(data) > maxExpectBytes {
			return nil, invalidf("%s: found more than %d MiB, allowed: at most that", o.expect, maxExpectBytes>>20)
		}
	}
	x, err := expect.Parse(o.expect, data)
	if err == nil && o.expect != "" && x.Empty() {
		err = fmt.Errorf("%s: found no expectation, allowed: lines such as allow shop/web -> shop/db:5432", o.expect)
	}
	if err != nil {
		return nil, &exitError{exitInvalid, err}
	}
	return x, nil
}

const maxExpectBytes = 4 << 20

// builtCluster is a running simulated cluster, with the scenario that built it. If the scenario was generated from
// manifests, builtCluster also holds the plan.Plan of those manifests. If the user gave a scenario, the Plan is nil.
type builtCluster struct {
	file *lang.File
	plan *plan.Plan
	live *runner.Live
	// planner plans the input again without reading it, because standard input can be read only once.
	planner plan.Planner
}

// build simulates the cluster that the arguments describe. They name either one scenario file, or manifests and other
// inputs. If a scenario fails after creating its cluster, build returns both the cluster and an error.
func (t *terminal) build(args []string, o *tryOptions) (builtCluster, error) {
	if len(args) != 1 || !strings.HasSuffix(args[0], scenarioSuffix) {
		planner, err := t.planner(args, o.namespace, plan.NewFolded)
		if err != nil {
			return builtCluster{}, err
		}
		for {
			if b, err := o.buildPlan(planner); !t.input.dropInvalid(err) {
				return b, err
			}
		}
	}
	f, err := t.parse(args[0])
	if err != nil {
		return builtCluster{}, err
	}
	b := builtCluster{file: f}
	last := &lastStepObserver{}
	run := runner.Options{Seed: o.seed, NoEnd: true, Live: func(l *runner.Live) { b.live = l }}
	_, err = runner.Run(f, run, last)
	last.printFailures(t.err, f.Name, o.seed)
	if b.live == nil {
		err = cmp.Or(err, fmt.Errorf("%s: there is no cluster: nodes NAME… is missing", f.Name))
		return builtCluster{}, &exitError{exitInvalid, err}
	}
	return b, buildFailure(err)
}

// buildPlan calls the planner to turn the input manifests into a cluster plan. It then builds that cluster in the
// simulator.
func (o *tryOptions) buildPlan(planner plan.Planner) (builtCluster, error) {
	p, err := planner()
	if err != nil {
		return builtCluster{}, err
	}
	o.limitMemory(p)
	live, err := reach.Build(p, o.seed)
	if errors.Is(err, runner.ErrCall) && plan.InvalidObjects(err) != nil {
		return builtCluster{}, &exitError{exitInvalid, err} // dropInvalid needs the objects
	}
	return builtCluster{file: p.File, plan: p, live: live, planner: planner}, buildFailure(err)
}

// buildFailure attaches an exit status to a simulation's error: exitInvalid for an invalid scenario, and otherwise
// exitFailed. It returns nil if err is nil.
func buildFailure(err error) error {
	switch {
	case errors.Is(err, runner.ErrCall):
		return invalidScenario(err)
	case err != nil:
		return &exitError{exitFailed, err}
	}
	return nil
}
