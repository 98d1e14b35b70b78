package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/remote"
	"towtank/internal/try/finding"
	"towtank/internal/try/inputs"
	_ "towtank/internal/try/kustomize" // the command must render without Go
	"towtank/internal/try/plan"
	"towtank/lib/escape"
	"towtank/scenarios/lang"
)

// tryInput holds the flags and the state for reading the input of towtank try and related commands. The input may be
// manifests, Helm charts, a cluster, or a git revision. With --against, the newer version of the input is read first,
// and then the earlier version.
type tryInput struct {
	// warnings describe problems with the earlier version. They are added to the result of the comparison.
	warnings []finding.Finding
	clusterOptions
	mode   plan.Mode
	render inputs.Options
	// newer holds the file arguments of the newer version. It is nil until that version is read.
	newer []string
	// allowPartial is set if the command continues without the parts of the input that fail. failures collects the
	// errors of those parts, from both versions.
	allowPartial bool
	failures     []error
	// failOnBrokenRefs makes a comparison fail if the newer version has broken a Flux or Argo CD reference.
	failOnBrokenRefs bool

	last         *inputs.Set // the version that was read last
	clusterCache *inputs.Set // the cluster, which is read once for both sides of a comparison

	// revision is the argument of --against if that is a git revision. paths lists the files and directories to read at
	// that revision.
	revision string
	paths    []string
}

func (in *tryInput) flags(c *cobra.Command) {
	c.Flags().StringVar(&in.kubeconfig, "kubeconfig", "", "read the cluster of this kubeconfig `file`")
	c.Flags().StringVar(&in.context, "context", "", "read the cluster of this kubeconfig `context`")
	in.chartFlags(c)
}

func (in *tryInput) chartFlags(c *cobra.Command) {
	c.Flags().StringArrayVar(&in.render.ValueFiles, "values", nil, "render Helm charts with the values in this `file`")
	c.Flags().StringArrayVar(&in.render.Release.Set, "set", nil, "render Helm charts with this `key=value`")
	c.Flags().StringVar(&in.render.Release.Name, "release", "", "render Helm charts as the release with this `name`")
	c.Flags().StringVar(&in.render.ChartDirectory, "charts", "",
		"take remote Helm charts from this `directory`")
	c.Flags().BoolVar(&in.render.Pull, "pull", false,
		"let helm download the remote charts that the input names, into --charts or your cache directory")
}

// resolveInputs validates the positional arguments and the values of --against. It returns the list of inputs for the
// newer version, and the list for the earlier version. If a version includes a real cluster, its list ends with the
// marker inputs.Cluster. If --against names a git revision, the method also sets in.revision and in.paths.
func (in *tryInput) resolveInputs(cmd *cobra.Command, args, against []string) (now, earlier []string, err error) {
	for _, flag := range []string{"kubeconfig", "context", "against", "expect", "release"} {
		// An unset variable in a script must not select the current cluster, or skip the comparison or the
		// expectations.
		f := cmd.Flag(flag) // towtank view has only --against
		if f == nil || !f.Changed {
			continue
		}
		if f.Value.String() == "" || (flag == "against" && slices.Contains(against, "")) {
			return nil, nil, invalidf("--%s: found an empty value", flag)
		}
	}
	isCluster := func(arg string) bool { return arg == inputs.Cluster }
	hasCluster := in.kubeconfig+in.context != "" || slices.ContainsFunc(slices.Concat(args, against), isCluster)
	now = slices.DeleteFunc(slices.Clone(args), isCluster)
	earlier = slices.DeleteFunc(slices.Clone(against), isCluster)
	if !hasCluster || (len(now) == 0 && len(against) > len(earlier)) {
		if err := requireFiles(cmd, now); err != nil {
			return nil, nil, err
		}
	}
	if i := slices.IndexFunc(earlier, isRevision); i >= 0 {
		in.revision = earlier[i]
		if len(earlier) > 1 || len(now) == 0 || slices.ContainsFunc(now, hasNoRevisions) {
			return nil, nil, invalidf("--against %s: no such file or directory; a git revision must be the only "+
				"--against, and the input must be files or directories of manifests", escape.Word(in.revision))
		}
		// Bundles and built-in files are the same on both sides.
		same := func(arg string) bool { return bundle.Is(arg) || strings.HasPrefix(arg, inputs.Builtin) }
		in.paths = slices.DeleteFunc(slices.Clone(now), same)
		if len(in.paths) == 0 {
			return nil, nil, invalidf("--against %s: no such file or directory", escape.Word(in.revision))
		}
		earlier = append(earlier, slices.DeleteFunc(slices.Clone(now), func(arg string) bool { return !same(arg) })...)
	}
	if !hasCluster {
		return now, earlier, nil
	}
	// If there are no files, the cluster itself is the newer version, to be compared with yesterday's dump for example.
	if len(against) > 0 && len(now) > 0 {
		earlier = append(earlier, inputs.Cluster)
	}
	return append(now, inputs.Cluster), earlier, nil
}

// isRevision reports whether a value of --against must be treated as a git revision. That is the case if the value is
// not an existing path, "-", a towtank serve URL, a scenario's file name or a "builtin:" name.
func isRevision(arg string) bool {
	_, err := os.Lstat(arg)
	return err != nil && !hasNoRevisions(arg) && !strings.HasPrefix(arg, inputs.Builtin)
}

// hasNoRevisions reports whether arg is an input that try cannot read at a git revision: the standard input, the URL of
// towtank serve, or a scenario.
func hasNoRevisions(arg string) bool {
	return arg == stdin || inputs.IsServed(arg) || strings.HasSuffix(arg, scenarioSuffix)
}

// layoutFunc turns manifests into a plan for building their cluster in the simulator. The string is the namespace for
// objects that have none. The implementations are plan.NewForReal, plan.NewFolded and plan.ForRollout.
type layoutFunc func(plan.Real, string, ...lang.Manifest) (*plan.Plan, error)

// plan reads the inputs that the arguments name, and returns a plan for building their cluster in the simulator. It
// normally calls makePlan to turn the manifests into the plan. If one input is an archive from towtank bundle, the
// archive's own Plan method is called instead, which keeps every Pod of the archived cluster.
func (t *terminal) plan(args []string, namespace string, makePlan layoutFunc) (*plan.Plan, error) {
	planner, err := t.planner(args, namespace, makePlan)
	if err != nil {
		return nil, err
	}
	return planner()
}

// planner reads the inputs that the arguments name, and returns a function that creates a plan for simulating their
// cluster. The returned function can be called repeatedly, with additional manifests, and does not read the inputs
// again. On each call, it reads t.input.mode.Simulate to decide whether the simulated agents enforce policies.
func (t *terminal) planner(args []string, namespace string, layout layoutFunc) (plan.Planner, error) {
	for _, a := range args {
		if strings.HasSuffix(a, scenarioSuffix) {
			return nil, invalidf("%s: found a scenario among %d inputs, allowed: one scenario, or manifests", a,
				len(args))
		}
	}
	var bundles, others []string
	for _, a := range args {
		if bundle.Is(a) {
			bundles = append(bundles, a)
		} else if a != inputs.Cluster {
			others = append(others, a)
		}
	}
	hasCluster := slices.Contains(args, inputs.Cluster)
	if len(bundles) > 1 {
		return nil, invalidf("found %d bundles, allowed: one, and manifests to apply to it", len(bundles))
	} else if len(bundles) > 0 && hasCluster {
		return nil, invalidf("%s: found a bundle and a cluster, allowed: one of them", bundles[0])
	}
	found, err := t.readInputs(others, namespace)
	if err != nil {
		return nil, &exitError{exitInvalid, err}
	}
	for _, f := range found.Failed {
		if err := t.input.skipFailedPart(found, f); err != nil {
			return nil, err
		}
	}
	if t.input.last != nil && t.input.failOnBrokenRefs {
		for _, err := range t.input.last.BrokenSince(found) {
			if err := t.input.reportInvalid(err); err != nil {
				return nil, err
			}
		}
	}
	t.input.last = found
	if hasCluster {
		cluster, err := t.input.cluster()
		if err != nil {
			return nil, &exitError{exitUnavailable, err}
		}
		found.Files = slices.Concat(cluster.Files, found.Files)
		found.Skipped = slices.Concat(cluster.Skipped, found.Skipped)
		found.Unread = slices.Concat(cluster.Unread, found.Unread)
		found.AllPolicies = true
	}
	mode := t.input.mode
	build := func(files ...lang.Manifest) (*plan.Plan, error) {
		real := plan.Real{AllPolicies: found.AllPolicies, Mode: mode, Referred: found.Referred,
			Incomplete: incompleteNamespaces(found), NamespaceLabels: found.NamespaceLabels}
		if found.Served != nil {
			real.SetServed(*found.Served)
		}
		return layout(real, namespace, files...)
	}
	if len(bundles) > 0 {
		b, err := bundle.Read(bundles[0])
		if err != nil {
			return nil, &exitError{exitInvalid, err}
		}
		build = func(files ...lang.Manifest) (*plan.Plan, error) {
			b.Mode = mode
			return b.Plan(namespace, files...)
		}
	}
	return func(more ...lang.Manifest) (*plan.Plan, error) {
		mode.Simulate = t.input.mode.Simulate
		mode.EarlierAddresses = t.input.mode.EarlierAddresses
		p, err := build(slices.Concat(found.Files, more)...)
		if err != nil {
			return nil, &exitError{exitInvalid, err}
		}
		p.Omitted = append(p.Omitted, found.Skipped...)
		p.Findings = append(p.Findings, found.Unread...)
		p.Omitted = append(p.Omitted, unreadSummary(found)...)
		p.Unchecked = append(p.Unchecked, found.Unchecked...)
		return p, nil
	}, nil
}

// inheritAddresses lets the Egresses of later plans keep the pool addresses that they have in the earlier version. It
// reports whether that may change the newer version, which must then be planned again. A plan is nil for a scenario.
func (in *tryInput) inheritAddresses(newer, earlier *plan.Plan) bool {
	if newer == nil || earlier == nil {
		return false
	}
	in.mode.EarlierAddresses = newer.OmittedAddresses(earlier)
	return len(in.mode.EarlierAddresses) > 0
}

// readInputs reads and renders the files, directories or git revision that the arguments name. The first call reads the
// newer version of the input. Later calls read the earlier version, which --against names.
func (t *terminal) readInputs(args []string, namespace string) (*inputs.Set, error) {
	in := &t.input
	o := in.render
	o.Release.Namespace = namespace
	o.UsualAPIs = true
	o.Repository = true
	if o.Pull && o.ChartDirectory == "" {
		cache, err := os.UserCacheDir()
		if err != nil {
			return nil, fmt.Errorf("--pull: %w; name a directory with --charts", err)
		}
		o.ChartDirectory = filepath.Join(cache, "towtank", "charts")
	} else if _, err := os.Stat(o.ChartDirectory); err != nil && o.ChartDirectory != "" && !o.Pull {
		return nil, fmt.Errorf("--charts: %w", err)
	}
	if in.newer == nil {
		in.newer = append([]string{}, args...)
		found, err := inputs.Find(args, t.in, o)
		if err == nil && found.Charts == 0 && len(o.ValueFiles)+len(o.Release.Set)+len(o.Release.Name) > 0 {
			err = errors.New("--values, --set and --release: found no Helm chart in the input to use them for")
		}
		return found, err
	}
	if in.revision == "" || len(args) == 0 || args[0] != in.revision {
		if len(args) > 0 && len(in.newer) > 0 {
			var missing []string
			o, missing = o.ForCheckout(args[0], in.newer[0])
			in.warnOfNewValues(args[0], missing)
		}
		return inputs.Find(args, t.in, o)
	}
	found, absent, err := inputs.AtRevision(in.revision, in.paths, o)
	if err != nil {
		return nil, err
	}
	for _, path := range absent {
		text := fmt.Sprintf("%s has no manifests in %s, so all of them count as new and nothing can be lost; if they "+
			"were moved, give --against a checkout of their old place", escape.Word(in.revision), escape.Word(path))
		in.warnings = append(in.warnings, finding.Finding{Check: finding.EarlierIsEmpty, Key: path, Text: text})
	}
	in.warnOfNewValues(in.revision, found.NewValues)
	builtin, err := inputs.Find(args[1:], t.in, inputs.Options{})
	if err != nil {
		return nil, err
	}
	found.Files = append(builtin.Files, found.Files...)
	return found, nil
}

// warnOfNewValues adds a warning for each of the given Helm values files. The warning says that the file is missing
// from the earlier version of the input, which --against names. versionName identifies that version in the message, for
// example as a git revision.
func (in *tryInput) warnOfNewValues(versionName string, files []string) {
	for _, path := range files {
		text := fmt.Sprintf("%s has no file %s, so both versions are rendered with its present values",
			escape.Word(versionName), escape.Word(path))
		in.warnings = append(in.warnings, finding.Finding{Check: finding.EarlierIsEmpty, Key: path, Text: text})
	}
}

// cluster lists the objects of the real cluster on the first call, and returns the cached result afterwards.
func (in *tryInput) cluster() (*inputs.Set, error) {
	if in.clusterCache != nil {
		return in.clusterCache, nil
	}
	c, err := remote.Connect(in.kubeconfig, in.context)
	if err != nil {
		return nil, fmt.Errorf("no cluster: %w", err)
	}
	in.clusterCache, err = inputs.FromCluster(context.Background(), c)
	return in.clusterCache, err
}
