package reach

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/plugin/seen"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios"
)

// SuggestedFile is the name under which suggested policies are added to the input.
const SuggestedFile = "suggested"

// Trial says what suggested policies do in the simulation.
type Trial struct {
	// Connections are the needed ones, with those that fail first. Those to DNS and the API server are listed only if
	// they fail.
	Connections []Used
	// Refusal says why the policies must not be used. It is "" if they block nothing that is needed.
	Refusal string
	// Also lists what the policies allow although nothing asked for exactly that, and Closed what they no longer allow.
	Also, Closed          []string
	Gaps, Unmet, Warnings []string

	nodes                           []seen.Node
	unseen, rejected, assumed, left []string
	// bypassed is as in Needs.
	bypassed []string
}

// OK reports whether each needed connection is certain to work, and each expectation is met.
func (t *Trial) OK() bool {
	return t.Refusal == "" && len(t.Unmet) == 0 && !slices.ContainsFunc(t.Connections, Used.fails)
}

// Try dials all that is needed in the same cluster with policies. It goes back to the sources and not to n.List, so it
// also finds a need that was missed. With allowGaps, an incomplete recording is accepted.
func (n *Needs) Try(live *scenarios.Live, p *plan.Plan, allowGaps bool) (*Trial, error) {
	before := n.before
	o := Options{Plan: p, Namespace: before.only, Expect: n.sources.Expect, byName: n.sources.DomainNames}
	r, err := newReplay(live, o, n.sources.Seen, true)
	if err != nil {
		return nil, err
	}
	t := &Trial{Connections: r.judge(n.wanted(r)), Gaps: r.gaps(n.Namespaces), nodes: r.rec.Nodes, Also: n.also()}
	told := map[[2]string]bool{}
	promises := n.promises(r)
	for _, p := range n.basics(r, t) {
		if u := r.used(p.from.id, p.target+p.detail(), p.outcome(), p.from); u.fails() {
			t.Connections = append(t.Connections, u)
		}
	}
	onlyManifests := n.sources.Seen == nil && n.sources.Expect == nil
	var closedServices []Used
	if onlyManifests {
		closedServices = n.withoutClient()
	}
	for _, p := range promises {
		u := r.used(p.from.id, p.target+p.detail(), p.outcome(), p.from)
		if key := [2]string{u.From, u.To}; !told[key] && !(p.expected && u.fails()) {
			told[key], t.Connections = true, append(t.Connections, u)
		}
	}
	t.Connections = append(t.Connections, closedServices...)
	sortUsed(t.Connections)
	for _, u := range r.uses {
		if n.concerns(u) && !u.isProbe && r.verbFor(u) != allow {
			t.rejected = union(t.rejected, u.Client.String()+" -> "+u.target())
		}
	}
	t.unseen = slices.DeleteFunc(r.unseen(), func(name string) bool { return !n.isCovered(r.byName[name]) })
	r.checkUses()
	t.Unmet, t.Closed = r.t.Unmet, n.closed(r)
	if t.bypassed = n.bypassed(); t.bypassed != nil {
		t.Warnings = []string{fmt.Sprintf("The rules with domainNames do not restrict %s on ports 443 and 6443. These "+
			"ports are open to any address, because the address of the API server is not known. Add the output of "+
			"kubectl -n default get endpointslices kubernetes -o yaml to the input, or add an expectation such as: "+
			"deny %s -> %s", some(t.bypassed), t.bypassed[0], apiServerID)}
	}
	t.Warnings = slices.Concat(t.Warnings, n.notes, n.existing(), r.olderPods())
	if onlyManifests {
		t.Warnings = append(t.Warnings, "Manifests do not show the hosts that are named in a Secret or a program, or "+
			"that are outside the cluster. Add those with --from-manifests --expect, or use --seen.")
	}
	for _, f := range r.t.Findings {
		if f.Kind == Warning && f.File != SuggestedFile {
			t.Warnings = append(t.Warnings, f.warning)
		}
	}
	t.assumed, t.left = slices.Concat(r.assumptions(), r.t.Assumed), slices.Concat(r.leftOut(), r.t.Left)
	isAllow := func(e *expectation) bool { return e.verb == allow && e.unmet }
	switch {
	case len(n.unnamed) > 0:
		u := n.unnamed[0]
		t.Refusal = fmt.Sprintf("no policy can name both ends of %s -> %s. Add the missing manifest, or drop the "+
			"connection with an ignore line in --expect", u.Client, u.target())
	case slices.ContainsFunc(t.Connections, func(u Used) bool { return u.blocked }):
		t.Refusal = "a needed connection is blocked"
	case slices.ContainsFunc(r.Expect.lines, isAllow):
		t.Refusal = "an allow line of the expectations is not met"
	case onlyManifests && (len(promises) == 0 || closedServices != nil && len(n.configured(r)) == 0):
		t.Refusal = "the manifests name no connection between workloads; use --seen or --expect"
	case len(t.Gaps) > 0 && !allowGaps:
		t.Refusal = "the recording is incomplete; --allow-gaps accepts that"
	}
	return t, r.err
}

// outcome is what becomes of a promise. Clients that a load balancer does not admit are not promised anything.
func (p promise) outcome() *outcome {
	o := p.of(p.from).at(p.backend)
	if o == nil || p.from.kind != fromOutside || p.kind != toService || o.doubtful() {
		return o
	}
	other := func(why *cause) bool { return why.verdict != Reached && !slices.Contains(why.policies, p.object) }
	if !slices.ContainsFunc(o.causes, other) {
		return only(nil)
	}
	return o
}

// basics returns the promises about DNS and the API server. If one of them cannot be tested, it notes that in a trial.
func (n *Needs) basics(r *replay, t *Trial) (out []promise) {
	var dns []*line
	for _, l := range r.lines {
		if l.workload.isDNS() && slices.Contains(dnsPorts, l.port) {
			dns = append(dns, l)
		}
	}
	if dns == nil {
		t.Connections = append(t.Connections, r.used("every Pod", dnsID, nil, nil))
	}
	for _, w := range r.dialling {
		if _, own := r.ownResolver(w); own || !n.isCovered(w) {
			continue
		}
		for _, l := range dns {
			out = append(out, promise{from: w.client, part: part{line: l}})
		}
	}
	api := r.lineByID()[apiTarget]
	if api == nil {
		t.Connections = append(t.Connections, r.used("every Pod", apiServerID, nil, nil))
		return out
	}
	workloads, _ := n.usingAPIServer(r)
	for _, w := range workloads {
		out = append(out, promise{from: w.client, part: part{line: api}})
	}
	return out
}

// also describes the needs that are wider than what was asked for.
func (n *Needs) also() (out []string) {
	type statement struct{ from, to, ports, why string }
	var list []statement
	for _, need := range n.List {
		if need.Why != "" {
			list = append(list, statement{need.From.String(), need.To.String(), need.Port.String(), need.Why})
		}
	}
	// Statements that differ in one field become one: first in their ports, then their targets, then their clients.
	for _, field := range []func(*statement) *string{func(s *statement) *string { return &s.ports },
		func(s *statement) *string { return &s.to }, func(s *statement) *string { return &s.from }} {
		var merged []statement
		values := map[statement][]string{}
		for _, s := range list {
			value := *field(&s)
			*field(&s) = ""
			if values[s] == nil {
				merged = append(merged, s)
			}
			values[s] = union(values[s], value)
		}
		for i := range merged {
			*field(&merged[i]) = strings.Join(values[merged[i]], ", ")
		}
		list = merged
	}
	for _, s := range list {
		out = append(out, fmt.Sprintf("%s -> %s on %s: %s.", s.from, s.to, s.ports, s.why))
	}
	return out
}

// withoutClient returns the Services to which nothing is allowed although they have Pods. Somebody probably uses them.
func (n *Needs) withoutClient() (out []Used) {
	reached := map[*Workload]bool{}
	for _, need := range n.List {
		reached[need.To.Workload] = reached[need.To.Workload] || need.From.Workload != need.To.Workload
	}
	for _, l := range n.before.lines {
		isOpen := func(b backend) bool { return !n.isCovered(b.of) || reached[n.byName[b.of.name]] }
		if l.kind == toService && len(l.backends) > 0 && !slices.ContainsFunc(l.backends, isOpen) &&
			(out == nil || out[len(out)-1].To != l.object) {
			out = append(out, Used{What: Unsure, From: "no client", To: l.object,
				Reasons: []string{"The manifests do not say who uses this Service, so the policies close it."}})
		}
	}
	return out
}

// existing warns of NetworkPolicies that the input already has.
func (n *Needs) existing() []string {
	var ids []string
	for _, p := range n.before.index.all {
		if p.Tier == policy.Namespaced && n.covers(p.Subject.Namespace) {
			ids = append(ids, p.ID)
		}
	}
	if ids == nil {
		return nil
	}
	return []string{"The input already has " + some(ids) + ". What these allow stays open until you delete them."}
}

// closed sums up which connections of the covered namespaces worked without the policies, and no longer do.
func (n *Needs) closed(after *replay) (out []string) {
	var open, shut, exits, toStrangers int
	var unused, ways, forStrangers, leaving []string
	for _, was := range n.before.lines {
		is := after.lineByID()[was.id]
		used := false
		for _, from := range n.before.clients {
			o := was.of(from)
			if o.level() < someWays || !o.judged() || o.onlyItself() || was.undeclared || from.kind == fromAbsent {
				continue
			}
			now := is.of(after.clientByID[from.id])
			isShut := now.level() == noWay
			used = used || !isShut
			switch w := from.workload; {
			case was.kind == toOutside:
				if was.region != nil && was.region == n.before.regions[0] && was.port.Protocol == "" && n.isCovered(w) {
					if exits++; !isShut {
						leaving = append(leaving, w.name)
					}
				}
			case w == nil:
				if isShut && n.touches(was) {
					ways = union(ways, was.target+was.detail())
				}
			case was.kind != toPods:
			case w.assumed != nil && w.assumed.name == strangerName && n.isCovered(was.workload):
				if toStrangers++; !isShut {
					forStrangers = append(forStrangers, was.shortName())
				}
			case n.byName[w.name] != nil && n.byName[was.workload.name] != nil &&
				(n.isCovered(w) || n.isCovered(was.workload)):
				if open++; isShut {
					shut++
				}
			}
		}
		if was.kind == toPods && was.port.Protocol != "" && !was.undeclared && !used && n.isCovered(was.workload) {
			unused = append(unused, was.shortName())
		}
	}
	except := func(word string, names []string) string {
		if len(names) == 0 {
			return "."
		}
		return ", except " + word + " " + first(names, mostExplained) + "."
	}
	if open > 0 {
		out = append(out, fmt.Sprintf("%d of the %d connections from a workload to a port of a workload.", shut, open))
	}
	if toStrangers > len(forStrangers) {
		out = append(out, "Connections from Pods that no rule names"+except("to", forStrangers))
	}
	if exits > len(leaving) {
		text := "Connections out of the cluster that no rule names"
		if open := n.openToAnyAddress(after, leaving); open != nil {
			text += ", on ports other than " + first(open, mostExplained)
		}
		out = append(out, text+except("from", leaving))
	}
	if ways != nil {
		out = append(out, "Connections from outside the cluster to "+first(ways, mostExplained)+".")
	}
	if unused != nil {
		out = append(out, "All connections to "+first(unused, mostExplained)+", other than from their own nodes.")
	}
	return out
}

// openToAnyAddress returns the ports on which some covered workload may reach any address. It skips some workloads.
func (n *Needs) openToAnyAddress(after *replay, skipped []string) (out []string) {
	for _, l := range after.lines {
		if l.region == nil || l.domain != nil || l.region.network.Bits() > 0 || l.port.Protocol == "" {
			continue
		}
		for _, w := range after.dialling {
			if n.isCovered(w) && !slices.Contains(skipped, w.name) && l.of(w.client).level() >= someWays {
				out = union(out, l.port.Short())
			}
		}
	}
	return out
}

func (l *line) shortName() string {
	return strings.TrimSuffix(l.workload.name+":"+l.port.Short(), ":")
}

// String returns the trial for people, in lines of at most 120 columns.
func (t *Trial) String() string {
	var out text
	out.connections(t.Connections)
	if t.Refusal == "" {
		out.section("Also allowed", t.Also)
		out.section("Now closed", t.Closed)
	}
	out.section("Recording", describeNodes(t.nodes))
	out.section("The recording is incomplete", t.Gaps)
	out.list("Workloads without a seen connection", t.unseen)
	out.list("Connections that were seen, and get no rule because the expectations deny or ignore them", t.rejected)
	(&Table{Unmet: t.Unmet, Warnings: t.Warnings, Assumed: t.assumed, Left: t.left}).notes(&out)
	count := map[string]int{}
	for _, u := range t.Connections {
		count[u.What]++
	}
	summary := fmt.Sprintf("Needed connections, besides DNS and the API server: %d work, %d fail, %d not known.",
		count[Kept], count[Lost], count[Unsure])
	if t.Refusal != "" {
		summary += " No policies were printed, because " + t.Refusal + "."
	} else if len(t.Unmet) > 0 {
		summary += " The policies allow something that the expectations deny."
	}
	if t.Refusal == "" && t.bypassed != nil {
		summary += " Ports 443 and 6443 stay open to every host, not only to the domain names: see the warnings."
	}
	out.WriteString("\n")
	out.paragraph("", summary)
	return strings.TrimPrefix(out.String(), "\n")
}
