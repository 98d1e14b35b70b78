package rollout

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/checks"
	"towtank/internal/try/finding"
	"towtank/internal/try/format"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/scenarios/runner/balancer"
	"towtank/scenarios/runner/lbstream"
)

// Kind is the kind of problem that a Finding reports.
type Kind string

// These are the kinds of problems that towtank try --rollout reports for a Service.
const (
	LosesConnections Kind = "loses-connections"
	LosesEndpoints   Kind = "loses-endpoints"
	Stuck            Kind = "stuck"
	NotTested        Kind = "not-tested"
)

// Phase is the step of the test during which a problem occurs.
type Phase string

// These are the phases of the rollout test: the check that everything works at the start, the restarts of the
// workloads, and the drains of the nodes.
const (
	Start   Phase = "start"
	Restart Phase = "restart"
	Drain   Phase = "drain"
)

// Finding describes one problem of one Service, and its cause.
type Finding struct {
	Service string `json:"service"`
	Kind    Kind   `json:"kind"`
	// During is the first phase in which the problem occurred.
	During Phase `json:"during"`
	// Object and Field name the setting to change. File and Line are its location in the input.
	Object string `json:"object"`
	Field  string `json:"field,omitempty"`
	File   string `json:"file,omitempty"`
	Line   int    `json:"line,omitempty"`
	Reason string `json:"reason"`
	// Minimums is set if the workload replaces its Pods faster than the Service's load balancer can follow.
	Minimums *balancer.Minimums `json:"minimums,omitempty"`
	// Old is set if the earlier version of a comparison has the same finding. An old finding does not fail the run.
	Old bool `json:"old,omitempty"`

	// underReplicated names the workload if the cause is that it has too few replicas. It identifies that cause whether
	// the workload or an autoscaler sets the number.
	underReplicated string
}

// Report is the result of Run.
type Report struct {
	OK bool `json:"ok"`
	// Services lists the Services that select Pods. WithoutPods lists those that select none, which are not tested.
	Services    []string `json:"services"`
	WithoutPods []string `json:"withoutPods,omitempty"`
	// Headless lists the headless ones among Services. They are checked only for ready endpoints.
	Headless []string `json:"headless,omitempty"`
	// SinglePodServices lists the Services that select a single Pod of a StatefulSet. They are not tested, because they
	// have no endpoint whenever that Pod is replaced.
	SinglePodServices []string  `json:"ofOnePod,omitempty"`
	Restarted         []string  `json:"restarted"`
	Drained           []string  `json:"drained"`
	Connections       int       `json:"connections"`
	Findings          []Finding `json:"findings"`
	Warnings          []string  `json:"warnings,omitempty"`
	Remarks           []string  `json:"notes,omitempty"`
	Assumed           []string  `json:"assumed,omitempty"`
	LeftOut           []string  `json:"left,omitempty"`
	// Outside says for each LoadBalancer Service without a pool whether traffic from outside was tested.
	Outside []Outside `json:"outside,omitempty"`
	// Checks holds the Findings and the Warnings in the format that all modes of towtank try share.
	Checks []finding.Finding `json:"checks,omitempty"`

	input checks.Input // without the Findings
	// workloadByService maps each of Services to the first workload behind it.
	workloadByService map[string]string
}

// add appends f, unless the report already has a finding with the same Service, kind and cause.
func (r *Report) add(f Finding) {
	if !slices.ContainsFunc(r.Findings, f.hasSameCause) {
		r.Findings = append(r.Findings, f)
	}
}

func (f Finding) hasSameCause(o Finding) bool {
	sameField := o.Object == f.Object && o.Field == f.Field
	sameReplicas := f.underReplicated != "" && o.underReplicated == f.underReplicated
	return o.Service == f.Service && o.Kind == f.Kind && (sameField || sameReplicas)
}

// cause is one problem together with all the Services that it affects. It represents the findings that have the same
// Kind, Object and Field. Its field Old is set only if all those findings also occur in the previous version of the
// manifests.
type cause struct {
	Finding
	services []string // as in "Service shop/web"
}

func causesOf(findings []Finding) (out []*cause) {
	for _, f := range findings {
		isSame := func(c *cause) bool { return c.Kind == f.Kind && c.Object == f.Object && c.Field == f.Field }
		i := slices.IndexFunc(out, isSame)
		if i < 0 {
			i = len(out)
			out = append(out, &cause{Finding: f})
		}
		if f.Minimums != nil && (out[i].Minimums == nil || f.Minimums.PreStop > out[i].Minimums.PreStop) {
			out[i].Reason = f.Reason // the advice for the slowest balancer also serves the other Services
			out[i].Minimums = f.Minimums
		}
		out[i].services = append(out[i].services, "Service "+f.Service)
		out[i].Old = out[i].Old && f.Old
	}
	return out
}

// Compare marks the findings of r that are not new, so that only new findings fail the run. The parameter earlier is
// the report for the previous version of the manifests. Compare sets Finding.Old on each finding that both reports
// have, and then recomputes r.OK and r.Checks.
func (r *Report) Compare(earlier *Report, checkOptions checks.Options) {
	for i, f := range r.Findings {
		r.Findings[i].Old = slices.ContainsFunc(earlier.Findings,
			func(o Finding) bool { return f.hasSameCause(o) && f.During == o.During })
	}
	r.runChecks(earlier.input, checkOptions)
}

// checkIDByKind maps each kind of finding to the ID of the corresponding check in package checks.
var checkIDByKind = map[Kind]string{LosesConnections: finding.RolloutLoses, LosesEndpoints: finding.RolloutEmpties,
	Stuck: finding.RolloutStuck, NotTested: finding.RolloutNotTested}

func (r *Report) finish(in checks.Input, checkOptions checks.Options) {
	r.Findings = append([]Finding{}, r.Findings...)
	r.Restarted = append([]string{}, r.Restarted...)
	slices.SortStableFunc(r.Findings, func(a, b Finding) int { return strings.Compare(a.Service, b.Service) })
	r.input = in
	r.runChecks(checks.Input{}, checkOptions)
}

// runChecks decides whether the run passes, and sets r.Checks, r.OK, r.Warnings and r.Remarks. It passes the report's
// findings to checks.Run, which drops or downgrades those that checkOptions turns off. Findings that the previous
// version of the manifests also has (Finding.Old) are left out. oldInput describes that previous version, and is the
// zero value if there is none.
func (r *Report) runChecks(oldInput checks.Input, checkOptions checks.Options) {
	in := r.input
	for _, c := range causesOf(r.Findings) {
		if c.Old {
			continue
		}
		text := fmt.Sprintf("%s: %s: %s: %s.", strings.Join(c.services, ", "), c.headline(), c.Object, c.Reason)
		in.Found = append(in.Found, finding.Finding{Check: checkIDByKind[c.Kind], Object: c.Object, Field: c.Field,
			Others: c.services, File: c.File, Line: c.Line, Text: escape.Line(text)})
	}
	r.Checks = checks.Run(in, oldInput, checkOptions)
	notes := r.Notes()
	r.OK = checkOptions.Passes(r.Checks)
	r.Warnings = notes.Warnings
	r.Remarks = notes.Remarks
}

// Notes returns the findings of all checks, the assumptions, and the parts of the input that were left out.
func (r *Report) Notes() format.Notes {
	n := format.NewNotes(r.Checks)
	n.Assumed = r.Assumed
	n.LeftOut = slices.Clone(r.LeftOut)
	for _, o := range r.Outside {
		if o.NotTested != "" {
			n.LeftOut = append(n.LeftOut, "traffic from outside to Service "+o.Service+", because "+o.NotTested)
		}
		if o.DrainPause > 0 {
			n.LeftOut = append(n.LeftOut, "drains without a pause, in which Service "+o.Service+" can lose connections "+
				"from outside. "+lbstream.DrainAdvice(o.DrainPause))
		}
	}
	return n
}

// Summary returns the overall conclusion, followed by the numbers of passing Services, restarts, drains and
// connections.
func (r *Report) Summary() string {
	failed := map[string]bool{}
	for _, f := range r.Findings {
		failed[f.Service] = true
	}
	text := fmt.Sprintf("%d of %d Services pass. Workloads restarted: %d. Nodes drained: %d. Connections made: %d.",
		len(r.Services)-len(failed), len(r.Services), len(r.Restarted), len(r.Drained), r.Connections)
	if r.OK && len(failed) > 0 {
		text += " No finding is new."
	}
	return r.Notes().Conclusion(r.OK, false) + text
}

// headline describes the problem in a phrase that omits the Service, as in "loses connections during a drain".
func (f Finding) headline() string {
	switch {
	case f.Kind == LosesConnections:
		return "loses connections during a " + string(f.During)
	case f.Kind == LosesEndpoints:
		return "has no ready endpoint during a " + string(f.During)
	case f.Kind == Stuck:
		return "the " + string(f.During) + " never finishes"
	case f.During == Restart:
		return "its restart was not tested"
	}
	return "was not tested"
}

// scopeOf returns a suffix that says how a LoadBalancer Service was tested, or "" for any other Service.
func (r *Report) scopeOf(service string) string {
	i := slices.IndexFunc(r.Outside, func(o Outside) bool { return o.Service == service })
	switch {
	case i < 0:
		return ""
	case r.Outside[i].NotTested != "":
		return ", only from inside the cluster"
	case r.Outside[i].DrainPause > 0:
		return fmt.Sprintf(", also through %s, but only with a pause of %d seconds between drains", r.Outside[i].Balancer,
			r.Outside[i].DrainPause)
	}
	return ", also through " + r.Outside[i].Balancer
}

// String returns the report as text.
func (r *Report) String() string {
	var b strings.Builder
	line := func(format string, a ...any) { b.WriteString(escape.Line(fmt.Sprintf(format, a...)) + "\n") }
	printed := map[string]bool{}
	for _, svc := range r.Services {
		workload := r.workloadByService[svc]
		if !slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Service == svc }) {
			line("✓ Service %s%s", svc, r.scopeOf(svc))
			continue
		} else if printed[workload] {
			continue
		}
		printed[workload] = true
		isOfAnother := func(f Finding) bool { return r.workloadByService[f.Service] != workload }
		findings := slices.DeleteFunc(slices.Clone(r.Findings), isOfAnother)
		var services []string
		for _, f := range findings {
			services = lists.Union(services, f.Service)
		}
		for _, service := range services {
			line("✗ Service %s", service)
		}
		for _, f := range causesOf(findings) {
			if f.Old {
				line("    %s", strings.TrimSuffix(f.headline()+", as in the earlier version: "+f.Field, ": "))
				continue
			}
			place := f.Object
			if f.File != "" {
				place = fmt.Sprintf("%s:%d: %s", f.File, f.Line, place)
			}
			if len(f.services) < len(services) {
				line("    %s: %s [%s]", strings.Join(f.services, ", "), f.headline(), checkIDByKind[f.Kind])
			} else {
				line("    %s [%s]", f.headline(), checkIDByKind[f.Kind])
			}
			line("      %s", strings.TrimSuffix(place+": "+f.Field, ": "))
			line("      %s.", strings.ToUpper(f.Reason[:1])+f.Reason[1:])
		}
	}
	line("")
	if len(r.WithoutPods) > 0 {
		line("Not tested, because they select no Pod of the input: %s.", strings.Join(r.WithoutPods, ", "))
	}
	if len(r.Headless) > 0 {
		line("Checked only for ready endpoints, because they are headless: %s.", strings.Join(r.Headless, ", "))
	}
	if len(r.SinglePodServices) > 0 {
		line("Not tested, because each is for one Pod of a StatefulSet: %s.", strings.Join(r.SinglePodServices, ", "))
	}
	for _, o := range r.Outside {
		if o.NotTested != "" {
			line("Traffic from outside to %s was not tested, because %s.", o.Service, o.NotTested)
		}
		if o.DrainPause > 0 {
			line("Drains without a pause can lose connections from outside to %s. %s.", o.Service,
				lbstream.DrainAdvice(o.DrainPause))
		}
	}
	for _, text := range r.Warnings {
		line("Warning: %s", text)
	}
	for _, text := range r.Remarks {
		line("Note: %s", text)
	}
	for _, text := range r.Assumed {
		line("Assumed: %s.", text)
	}
	for _, text := range r.LeftOut {
		line("Left out: %s.", text)
	}
	line("%s", r.Summary())
	return b.String()
}
