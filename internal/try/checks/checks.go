// Package checks implements the named checks of towtank try. A check reads the facts and reports findings. Start with
// Run, which runs all checks and drops the findings that are turned off. To add a check, write a file like
// webhookblocked.go, add its variable to All, and run
//
//	go test ./internal/try/checks -update
//
// Package facts defines the facts, and package finding defines findings.
package checks

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/plan"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/lib/spelling"
)

// Check describes one named check of towtank try: the problem that it finds, its severity, and the remedy.
type Check struct {
	ID    string
	Level finding.Level
	// Doc describes the problem in one sentence, and Remedy describes how to fix it.
	Doc, Remedy string
	// Rule is the check's rule ID in SARIF output. It is "" if the check uses the shared rule "warning".
	Rule string
	// Acceptable is set for an error that an object can accept with its towtank/ignore annotation.
	Acceptable bool
	// Run performs the check. It is nil if the findings are reported elsewhere, such as by another stage.
	Run func(*Pass)
}

// All returns the checks, sorted by their IDs.
func All() []*Check {
	all := append([]*Check{
		apiServerBlocked, apiClusterIP, configuredBlocked, configuredPortMissing, connectionFails, dnsBlocked,
		egressNeverApplies,
		dnsOnlyUDP, dnsUntrusted, domainsInDeny, domainNeverMatches, domainInHostAliases, enginesDisagree, headlessPort,
		ignoreUnused, podsNotAssumed, selectorMatchesNothing, servicePortInPolicy, webhookBlocked,
		configuredServiceMissing, monitorBlocked, monitorFindsNothing, portClosed, routeBlocked, changeNotChecked,
		nothingReached,
	}, otherStageChecks...)
	slices.SortFunc(all, func(a, b *Check) int { return strings.Compare(a.ID, b.ID) })
	return all
}

var checksByID = sync.OnceValue(func() map[string]*Check {
	out := map[string]*Check{}
	for _, c := range All() {
		out[c.ID] = c
	}
	return out
})

// Of returns the check that a finding belongs to.
func Of(f finding.Finding) *Check { return checksByID()[f.Check] }

// IsListed reports whether the finding f belongs in the general Warnings or Notes section of the output. Findings such
// as lost connections do not, because they have a section of their own.
//
// The result is true in two cases: the check of f has an empty Check.Rule (its rule ID in SARIF output), or f is an
// error that the user has accepted with a towtank/ignore annotation.
func IsListed(f finding.Finding) bool {
	return Of(f).Rule == "" || (Of(f).Acceptable && f.Level == finding.Note)
}

// CanTurnOff returns an error if id is not the ID of a check, or if that check has the level Error.
func CanTurnOff(id string) error {
	switch c := checksByID()[id]; {
	case c == nil:
		hint := spelling.Hint(id, lists.SortedKeys(checksByID()))
		return fmt.Errorf("found %.60q, allowed: the ID of a check%s", id, hint)
	case c.Level == finding.Error:
		return fmt.Errorf("found %s, which is an error, allowed: the ID of a warning or a note", id)
	}
	return nil
}

// Options selects which findings are reported, and which of them fail the run.
type Options struct {
	// Disabled are the IDs of the checks that are turned off. CanTurnOff must accept them.
	Disabled []string
	// Strict makes warnings fail the run, except warnings that the earlier version of the input also has.
	Strict bool
	// OnlyWarnings skips this package's error-level checks. It is for modes, such as --seen, that test other
	// connections than those in the table.
	OnlyWarnings bool
	// Incomplete is set if a part of the input cannot be rendered. Run then adds an error finding.
	Incomplete bool
}

// Passes reports whether a run with the given findings succeeds. Any error fails the run. If o.Strict is set, warnings
// fail it too, except those that the earlier version of the manifests also has (Finding.Old).
func (o Options) Passes(findings []finding.Finding) bool {
	return !slices.ContainsFunc(findings, func(f finding.Finding) bool {
		return f.Level == finding.Error || (f.Level == finding.Warning && o.Strict && !f.Old)
	})
}

// Input is what the checks know about one version of the manifests. Its fields Plan and Facts may be nil.
type Input struct {
	Plan  *plan.Plan
	Facts *facts.Facts
	// Found holds the findings of other stages, in addition to Plan.Findings.
	Found []finding.Finding
}

// Run runs the checks on newInput, the current version of the manifests. It returns their findings together with the
// findings that other packages have reported, except those that are turned off. It removes duplicates, and merges
// findings that differ only in their workloads.
//
// oldInput is the previous version, or the zero value if there is none. Run sets Finding.Old on the warnings and notes
// that the previous version also has.
func Run(newInput, oldInput Input, o Options) []finding.Finding {
	old := map[string]bool{}
	for _, f := range oldInput.findings(Options{Disabled: o.Disabled, OnlyWarnings: true}, Input{}) {
		old[f.ID()] = f.Level != finding.Error
	}
	var out []finding.Finding
	if o.Incomplete {
		out = append(out, finding.Finding{Check: finding.InputInvalid, Level: finding.Error,
			Text: "a part of the input cannot be rendered, so the result is incomplete"})
	}
	mergedIndex := map[string]int{}
	seen := map[string]bool{}
	for _, f := range newInput.findings(o, oldInput) {
		// The same problem may be found in several Pods of a workload.
		id := f.ID() + f.Text
		if seen[id] {
			continue
		}
		seen[id], f.Old = true, old[f.ID()] && !f.NotChecked
		// If the workload's probes used known ports in the earlier version, the author probably changed a port and
		// forgot the probe, so the note becomes a warning.
		if f.Check == finding.UndeclaredProbe && !f.Old && oldInput.Plan.Workload(f.Object).ProbedPorts != nil {
			f.Level = finding.Warning
		}
		if f.Wording == nil {
			out = append(out, f)
			continue
		}
		key := fmt.Sprint(f.Check, f.Object, f.Old, f.Wording(""))
		if i, known := mergedIndex[key]; known {
			out[i].Others = append(out[i].Others, f.Others...)
		} else {
			mergedIndex[key], out = len(out), append(out, f)
		}
	}
	for i := range out {
		if f := &out[i]; f.Wording != nil {
			f.Text = escape.Line(f.Wording(lists.Summarize(f.Others)))
		}
	}
	return out
}

// findings runs the checks on the manifests in the receiver. It returns the findings of the checks and the findings
// that other packages have reported, with the level, file and line filled in. old is the previous version of the
// manifests, or the zero Input.
//
// The user can turn off a check with o.Disabled or with a towtank/ignore annotation. Its warnings and notes are then
// dropped. Two kinds of findings become notes instead, so that they stay visible:
//
//   - an error of a check with Check.Acceptable set, other than a lost connection;
//   - a finding which says that Towtank could not evaluate a change (Finding.NotChecked).
func (in Input) findings(o Options, old Input) (out []finding.Finding) {
	p := &Pass{
		Facts: in.Facts, earlier: old.Plan, earlierFacts: old.Facts,
		failuresAreErrors: old.Plan == nil && !o.OnlyWarnings,
	}
	var ignored map[string][]string
	if in.Plan != nil {
		p.findings = slices.Clone(in.Plan.Findings)
		ignored = in.Plan.Ignored
	}
	p.findings = append(p.findings, in.Found...)
	for _, p.check = range All() {
		if p.check.Run != nil && in.Facts != nil && !(o.OnlyWarnings && p.check.Level == finding.Error) {
			p.check.Run(p)
		}
	}
	if in.Facts != nil {
		p.reportUnusedIgnores(ignored, o.OnlyWarnings)
	}
	for _, f := range p.findings {
		ignores := func(object string) bool { return slices.Contains(ignored[object], f.Check) }
		f.Level = cmp.Or(f.Level, Of(f).Level)
		isOff := slices.Contains(o.Disabled, f.Check) || ignores(f.Object) || slices.ContainsFunc(f.Others, ignores)
		switch {
		case isOff && f.NotChecked: // the summary must still count it
			f.Level = finding.Note
		case isOff && f.Level == finding.Error && Of(f).Acceptable && f.Check != finding.ConnectionLost:
			f.Level = finding.Note
			f.Text = "accepted: " + f.Text
		case isOff && f.Level != finding.Error:
			continue
		}
		if f.File == "" && in.Plan != nil {
			f.File, f.Line = in.Plan.Place(f.Object, f.Field)
		}
		out = append(out, f)
	}
	return out
}
