package cli

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/spf13/cobra"

	"towtank/internal/try/plan"
	"towtank/internal/try/replay"
	"towtank/internal/try/suggest"
)

// newSuggest returns the command towtank suggest, which writes NetworkPolicies that allow only the needed connections.
func newSuggest(t *terminal) *cobra.Command {
	var o tryOptions
	var sources replay.Sources
	c := &cobra.Command{
		Use:   "suggest MANIFEST|DIRECTORY|BUNDLE|cluster:|-...",
		Short: "Write NetworkPolicies that allow only the connections that you need",
		Long: `Print NetworkPolicies that deny all traffic in a namespace, except the needed connections, DNS and
the API server. The input is the same as for towtank try. A connection is needed if:

  --seen FILE      it was used, according to towtank observe, a bundle or Hubble
  --expect FILE    an allow line names it; deny and ignore lines remove connections
  neither flag     a container's env, args or ConfigMap names its Service, or the manifests
                   expose its target by a load balancer, node port, route or webhook

The policies are tested in the simulator first, and are not printed if they block a needed
connection. Standard error shows what else they allow, and what they close.

Exit status: 0 every needed connection works; 1 one fails or is not known, an expectation is not met,
or the recording is incomplete; 2 invalid input; 3 the cluster cannot be read.`,
		Example: `  towtank suggest --context prod -n shop --seen seen.json > policies.yaml
  towtank suggest chart/ --expect connections.txt > policies.yaml
  towtank suggest chart/ > policies.yaml`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if args, _, err = t.input.resolveInputs(cmd, args, nil); err != nil {
				return err
			}
			if cmd.Flag("expect").Changed && o.expect == "" {
				return invalidf("--expect: found an empty value")
			}
			return t.suggest(args, &o, sources)
		},
	}
	t.input.flags(c)
	c.Flags().StringArrayVar(&o.seen, "seen", nil, "allow the connections that this `file` shows in use")
	c.Flags().StringVar(&o.expect, "expect", "", "allow the connections that this `file` of expectations allows")
	c.Flags().BoolVar(&sources.Manifests, "from-manifests", false,
		"with --seen or --expect: also allow the connections that the manifests name")
	c.Flags().BoolVar(&sources.DomainNames, "domain-names", false,
		"allow outside hosts by their names, with the experimental field domainNames of ClusterNetworkPolicy")
	c.Flags().BoolVar(&o.allowGaps, "allow-gaps", false, "with --seen: accept a recording that is incomplete")
	c.Flags().StringVarP(&o.namespace, "namespace", "n", "",
		"write policies only for this `namespace`, and use it for objects that have none")
	return c
}

func (t *terminal) suggest(args []string, o *tryOptions, sources replay.Sources) error {
	if err := o.check(args); err != nil {
		return err
	}
	if err := rejectScenarios(args, "suggest"); err != nil {
		return err
	}
	if os.Getenv("GOMEMLIMIT") == "" {
		defer debug.SetMemoryLimit(debug.SetMemoryLimit(softMemoryLimit))
	}
	expect, err := o.expectations()
	if err != nil {
		return err
	}
	rec, err := t.readRecording(o.seen, args)
	if err != nil {
		return err
	}
	t.input.mode = plan.Mode{Enforce: true, Simulate: plan.EnforceAlways}
	input, err := t.planner(args, o.namespace, plan.NewFolded)
	if err != nil {
		return err
	}
	sources.Seen = rec
	sources.Expect = expect
	sources.Manifests = sources.Manifests || (rec == nil && expect == nil)
	s, err := suggest.Policies(input, suggest.Options{Sources: sources, Namespace: o.namespace, AllowGaps: o.allowGaps})
	if _, hasStatus := errors.AsType[*exitError](err); hasStatus {
		return err
	} else if err != nil {
		return &exitError{exitInvalid, err}
	}
	_, _ = t.out.Write(s.YAML) // Main reports write errors
	fmt.Fprint(t.err, s.Trial)
	if !s.OK() {
		return &exitError{code: exitFailed}
	}
	return nil
}
