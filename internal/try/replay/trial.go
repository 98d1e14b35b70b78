package replay

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/checks"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/format"
	"towtank/internal/try/gate"
	"towtank/internal/try/model"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/runner"
)

// SuggestedFile is the file name under which the suggested policies are added to the manifests, in order to test them.
const SuggestedFile = "suggested"

// Trial is the result of testing suggested policies in the simulation.
type Trial struct {
	// Connections lists the needed connections, failures first. Connections to DNS and the API server are listed only
	// if they fail.
	Connections []ConnectionResult
	// Refusal is the reason why the policies must not be used, or "" if they may be used.
	Refusal string
	// AlsoAllowed describes the rules that allow more than was recorded or expected. Closed describes the connections
	// that the policies now block.
	AlsoAllowed, Closed []string
	Gaps                []string
	format.Notes

	nodes            []flowrecord.Node
	unseen, rejected []string
	// bypassed is the result of Needs.bypassed.
	bypassed []string
}

// OK reports whether the suggested policies passed the test in the simulation. They pass if there is no reason to
// refuse them (t.Refusal is ""), each needed connection is certain to work, and all of the user's expectations are met.
func (t *Trial) OK() bool {
	return t.Refusal == "" && len(t.Unmet) == 0 && !slices.ContainsFunc(t.Connections, ConnectionResult.fails)
}

// Try tests whether the needed connections work with the suggested policies. live is a simulated cluster that includes
// those policies, and p is the plan from which it was built. Unless allowGaps is set, an incomplete recording is a
// reason to refuse the policies (Trial.Refusal).
//
// Try does not take the connections to test from n.List. It derives them again from the recording, the user's
// expectations and the manifests, so it also detects a connection that FindNeeds has missed.
func (n *Needs) Try(live *runner.Live, p *plan.Plan, allowGaps bool) (*Trial, error) {
	before := n.before
	o := paths.Options{Plan: p, Namespace: before.onlyNamespace, Expect: n.sources.Expect}
	r, err := newReplayer(live, o, n.sources.Seen, true, n.sources.DomainNames)
	if err != nil {
		return nil, err
	}
	t := &Trial{
		Connections: r.dialAll(n.wantedConnections(r)),
		Gaps:        r.gaps(n.Namespaces),
		nodes:       r.rec.Nodes,
		AlsoAllowed: n.describeWidened(),
	}
	listed := map[[2]string]bool{}
	required := n.requiredConnections(r)
	for _, p := range n.infrastructureConnections(r, t) {
		if u := r.newResult(p.from.ID, p.Target+p.Detail(), p.outcome(), p.from); u.fails() {
			t.Connections = append(t.Connections, u)
		}
	}
	onlyManifests := n.sources.Seen == nil && n.sources.Expect == nil
	var closedServices []ConnectionResult
	if onlyManifests {
		closedServices = n.servicesWithoutClient()
	}
	for _, p := range required {
		u := r.newResult(p.from.ID, p.Target+p.Detail(), p.outcome(), p.from)
		if key := [2]string{u.From, u.To}; !listed[key] && !(p.fromExpectation && u.fails()) {
			listed[key], t.Connections = true, append(t.Connections, u)
		}
	}
	t.Connections = append(t.Connections, closedServices...)
	sortUsed(t.Connections)
	for _, u := range r.connections {
		if n.involvesCovered(u) && !u.isKubeletProbe && r.verbFor(u) != expect.Allow {
			t.rejected = lists.Union(t.rejected, u.Client.String()+" -> "+u.targetName())
		}
	}
	t.unseen = slices.DeleteFunc(r.unseen(), func(name string) bool { return !n.isCovered(r.workloadsByName[name]) })
	unmet, _ := r.checkExpectations()
	in := checks.Input{Plan: p, Facts: r.Facts,
		Found: append(gate.ViolationFindings(r.Expect, unmet), r.olderPods()...)}
	// Trial.Closed already lists the closed ports.
	found := checks.Run(in, checks.Input{}, checks.Options{OnlyWarnings: true, Disabled: []string{finding.PortClosed}})
	t.Notes = r.notes(slices.DeleteFunc(found, func(f finding.Finding) bool { return f.File == SuggestedFile }))
	checkWarnings := t.Warnings
	t.Closed = n.describeClosed(r)
	t.Warnings = nil
	t.bypassed = n.bypassed()
	if t.bypassed != nil {
		t.Warnings = []string{fmt.Sprintf("The rules with domainNames do not restrict %s on ports 443 and 6443. These "+
			"ports are open to any address, because the address of the API server is not known. Add the output of "+
			"kubectl -n default get endpointslices kubernetes -o yaml to the input, or add an expectation such as: "+
			"deny %s -> %s", lists.Summarize(t.bypassed), t.bypassed[0], model.APIServerID)}
	}
	t.Warnings = slices.Concat(t.Warnings, n.notes, n.existingPolicyWarnings())
	if onlyManifests {
		t.Warnings = append(t.Warnings, "Manifests do not show the hosts that are named in a Secret or a program, or "+
			"that are outside the cluster. Add those with --from-manifests --expect, or use --seen.")
	}
	t.Warnings = append(t.Warnings, checkWarnings...)
	switch {
	case len(n.unnamed) > 0:
		u := n.unnamed[0]
		t.Refusal = fmt.Sprintf("no policy can name both ends of %s -> %s. Add the missing manifest, or drop the "+
			"connection with an ignore line in --expect", u.Client, u.targetName())
	case slices.ContainsFunc(t.Connections, func(u ConnectionResult) bool { return u.blocked }):
		t.Refusal = "a needed connection is blocked"
	case slices.ContainsFunc(unmet, func(v gate.Violation) bool { return v.Verb == expect.Allow }):
		t.Refusal = "an allow line of the expectations is not met"
	case onlyManifests && (len(required) == 0 || (closedServices != nil && len(n.configured(r)) == 0)):
		t.Refusal = "the manifests name no connection between workloads; use --seen or --expect"
	case len(t.Gaps) > 0 && !allowGaps:
		t.Refusal = "the recording is incomplete; --allow-gaps accepts that"
	}
	return t, r.Err
}

// outcome returns the simulated outcome of the required connection. If only the Service itself rejects a client outside
// the cluster, as with loadBalancerSourceRanges, outcome reports success. The Service's author intends that rejection,
// and the suggested policies do not cause it.
func (p requiredConnection) outcome() *facts.Outcome {
	o := p.Of(p.from).At(p.Backend)
	if o == nil || p.from.Kind != model.FromOutside || p.Kind != facts.ToService || o.Doubtful() {
		return o
	}
	other := func(why *facts.Cause) bool {
		return why.Verdict != facts.Reached && !slices.Contains(why.Policies, p.Object)
	}
	if !slices.ContainsFunc(o.Causes, other) {
		return facts.Only(nil)
	}
	return o
}

// infrastructureConnections returns the connections to the cluster's DNS and to the API server that the suggested
// policies must allow. The clients are the workloads for which policies are suggested. If the cluster that r simulates
// has no DNS or no API server, those connections cannot be tested. The function then appends a result with the verdict
// Unsure to t.Connections.
func (n *Needs) infrastructureConnections(r *replayer, t *Trial) (out []requiredConnection) {
	var dns []*facts.Line
	for _, l := range r.Facts.Lines {
		if l.Workload.IsDNS() && slices.Contains(model.DNSPorts, l.Port) {
			dns = append(dns, l)
		}
	}
	if dns == nil {
		t.Connections = append(t.Connections, r.newResult("every Pod", model.DNSID, nil, nil))
	}
	for _, w := range r.Cluster.Dialling {
		if _, own := r.Cluster.OwnResolver(w); own || !n.isCovered(w) {
			continue
		}
		for _, l := range dns {
			out = append(out, requiredConnection{from: w.Client, Part: facts.Part{Line: l}})
		}
	}
	api := r.Facts.ByID[facts.APITarget]
	if api == nil {
		t.Connections = append(t.Connections, r.newResult("every Pod", model.APIServerID, nil, nil))
		return out
	}
	workloads, _ := n.usingAPIServer(r)
	for _, w := range workloads {
		out = append(out, requiredConnection{from: w.Client, Part: facts.Part{Line: api}})
	}
	return out
}

// describeWidened returns sentences that tell the user where the suggested policies allow more than was recorded or
// expected, and why. It describes each Need in n.List whose field Why is set. Needs with the same reason share a
// sentence if they differ only in their ports, targets or clients.
func (n *Needs) describeWidened() (out []string) {
	type statement struct{ from, to, ports, why string }
	var list []statement
	for _, need := range n.List {
		if need.Why != "" {
			ports := cmp.Or(need.Port.Name, need.Port.Short(), "all ports")
			list = append(list, statement{need.From.String(), need.To.String(), ports, need.Why})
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
			values[s] = lists.Union(values[s], value)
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

// servicesWithoutClient returns a result with the verdict Unsure for each Service whose backends the suggested policies
// close to all other workloads. Such a Service probably has a client that the manifests do not show.
func (n *Needs) servicesWithoutClient() (out []ConnectionResult) {
	reached := map[*Workload]bool{}
	for _, need := range n.List {
		reached[need.To.Workload] = reached[need.To.Workload] || need.From.Workload != need.To.Workload
	}
	for _, l := range n.before.Facts.Lines {
		isOpen := func(b facts.Backend) bool { return !n.isCovered(b.Of) || reached[n.workloadsByName[b.Of.Name]] }
		if l.Kind == facts.ToService && len(l.Backends) > 0 && !slices.ContainsFunc(l.Backends, isOpen) &&
			(out == nil || out[len(out)-1].To != l.Object) {
			out = append(out, ConnectionResult{Verdict: gate.Unsure, From: "no client", To: l.Object,
				Reasons: []string{"The manifests do not say who uses this Service, so the policies close it."}})
		}
	}
	return out
}

// existingPolicyWarnings returns a warning if the namespaces that get suggested policies already have NetworkPolicies.
func (n *Needs) existingPolicyWarnings() []string {
	var ids []string
	for _, p := range n.before.Cluster.Enforced {
		if p.Tier == policy.Namespaced && n.covers(p.Subject.Namespace) {
			ids = append(ids, p.ID)
		}
	}
	if ids == nil {
		return nil
	}
	return []string{"The input already has " + lists.Summarize(ids) +
		". What these allow stays open until you delete them."}
}

// closedCounts counts the connections that worked without the suggested policies, and how many of them the policies
// block.
type closedCounts struct {
	// between counts the connections between workloads that worked, and betweenBlocked those that are now blocked.
	between, betweenBlocked int
	// leaving counts the workloads that could reach outside addresses that no rule names, and stillLeaving lists
	// those that still can.
	leaving      int
	stillLeaving []string
	// openToAnyPod counts the ports that an unrelated Pod could reach, and stillOpenToAnyPod lists those that it
	// still can.
	openToAnyPod      int
	stillOpenToAnyPod []string
	// closedEntries lists the targets that are now blocked for a client outside the cluster.
	closedEntries []string
	// closedPorts lists the ports of covered workloads that no client reaches with the policies.
	closedPorts []string
}

// countClosed adds to the counts c the connections to one port of a target that worked without the suggested policies,
// and notes which of them the policies block. oldLine holds the test results for that port without the policies.
// withPolicies is the replayer for the cluster that has the policies.
func (n *Needs) countClosed(c *closedCounts, oldLine *facts.Line, withPolicies *replayer) {
	is := withPolicies.Facts.ByID[oldLine.ID]
	stillUsed := false
	for _, from := range n.before.Facts.Clients {
		o := oldLine.Of(from)
		worked := o.Level() >= facts.SomePass && o.HasVerdict() && !o.OnlyItself()
		if !worked || oldLine.Undeclared || from.Kind == model.FromAbsent || from.Kind == model.FromRouted {
			continue
		}
		now := is.Of(withPolicies.Facts.ClientByID[from.ID])
		isBlocked := now.Level() == facts.NonePass
		stillUsed = stillUsed || !isBlocked
		n.countConnection(c, oldLine, from.Workload, isBlocked)
	}
	isDeclaredPort := oldLine.Kind == facts.ToPods && oldLine.Port.Protocol != "" && !oldLine.Undeclared
	if isDeclaredPort && !stillUsed && n.isCovered(oldLine.Workload) {
		c.closedPorts = append(c.closedPorts, shortName(oldLine))
	}
}

// countConnection adds to the counts c one connection that worked without the suggested policies. w is the client's
// workload, or nil if the client is not a workload. The parameter was identifies the target and its port. isBlocked is
// true if the suggested policies block the connection.
func (n *Needs) countConnection(c *closedCounts, was *facts.Line, w *model.Workload, isBlocked bool) {
	switch {
	case was.Kind == facts.ToOutside:
		isUnnamed := was.Region != nil && was.Region == n.before.Facts.Regions[0] && was.Port.Protocol == ""
		if isUnnamed && n.isCovered(w) {
			c.leaving++
			if !isBlocked {
				c.stillLeaving = append(c.stillLeaving, w.Name)
			}
		}
	case w == nil:
		if isBlocked && n.leadsToCovered(was) {
			c.closedEntries = lists.Union(c.closedEntries, was.Target+was.Detail())
		}
	case was.Kind != facts.ToPods:
	case w.IsOtherNamespacePod() && n.isCovered(was.Workload):
		c.openToAnyPod++
		if !isBlocked {
			c.stillOpenToAnyPod = append(c.stillOpenToAnyPod, shortName(was))
		}
	case n.workloadsByName[w.Name] != nil && n.workloadsByName[was.Workload.Name] != nil &&
		(n.isCovered(w) || n.isCovered(was.Workload)):
		c.between++
		if isBlocked {
			c.betweenBlocked++
		}
	}
}

// describeClosed returns sentences that summarise the connections that the suggested policies newly block. The
// parameter after is the replayer for the cluster that has the policies.
func (n *Needs) describeClosed(after *replayer) (out []string) {
	var c closedCounts
	for _, was := range n.before.Facts.Lines {
		n.countClosed(&c, was, after)
	}
	except := func(word string, names []string) string {
		if len(names) == 0 {
			return "."
		}
		return ", except " + word + " " + lists.SummarizeN(names, gate.MaxExplainedClients) + "."
	}
	if c.between > 0 {
		out = append(out, fmt.Sprintf("%d of the %d connections from a workload to a port of a workload.",
			c.betweenBlocked, c.between))
	}
	if c.openToAnyPod > len(c.stillOpenToAnyPod) {
		out = append(out, "Connections from Pods that no rule names"+except("to", c.stillOpenToAnyPod))
	}
	if c.leaving > len(c.stillLeaving) {
		text := "Connections out of the cluster that no rule names"
		if open := n.openToAnyAddress(after, c.stillLeaving); open != nil {
			text += ", on ports other than " + lists.SummarizeN(open, gate.MaxExplainedClients)
		}
		out = append(out, text+except("from", c.stillLeaving))
	}
	if c.closedEntries != nil {
		entries := lists.SummarizeN(c.closedEntries, gate.MaxExplainedClients)
		out = append(out, "Connections from outside the cluster to "+entries+".")
	}
	if c.closedPorts != nil {
		ports := lists.SummarizeN(c.closedPorts, gate.MaxExplainedClients)
		out = append(out, "All connections to "+ports+", other than from their own nodes.")
	}
	return out
}

// openToAnyAddress returns the ports on which some workload can still reach any outside address under the suggested
// policies. The parameter after is the replayer for the cluster that has the policies. Only the workloads for which
// policies are suggested count, except those named in skipNames.
func (n *Needs) openToAnyAddress(after *replayer, skipNames []string) (out []string) {
	for _, l := range after.Facts.Lines {
		if l.Region == nil || l.Domain != nil || l.Region.Network.Bits() > 0 || l.Port.Protocol == "" {
			continue
		}
		for _, w := range after.Cluster.Dialling {
			if n.isCovered(w) && !slices.Contains(skipNames, w.Name) && l.Of(w.Client).Level() >= facts.SomePass {
				out = lists.Union(out, l.Port.Short())
			}
		}
	}
	return out
}

func shortName(l *facts.Line) string {
	return strings.TrimSuffix(l.Workload.Name+":"+l.Port.Short(), ":")
}

// String formats the trial as text, in lines of at most 120 columns.
func (t *Trial) String() string {
	var out format.Text
	writeUsed(&out, t.Connections)
	if t.Refusal == "" {
		out.Section("Also allowed", t.AlsoAllowed)
		out.Section("Now closed", t.Closed)
	}
	out.Section("Recording", describeNodes(t.nodes))
	out.Section("The recording is incomplete", t.Gaps)
	out.List("Workloads without a seen connection", t.unseen)
	out.List("Connections that were seen, and get no rule because the expectations deny or ignore them", t.rejected)
	t.Write(&out, nil)
	count := map[string]int{}
	for _, u := range t.Connections {
		count[u.Verdict]++
	}
	summary := fmt.Sprintf("Needed connections, besides DNS and the API server: %d work, %d fail, %d not known.",
		count[Kept], count[gate.Lost], count[gate.Unsure])
	if t.Refusal != "" {
		summary += " No policies were printed, because " + t.Refusal + "."
	} else if len(t.Unmet) > 0 {
		summary += " The policies allow something that the expectations deny."
	}
	if t.Refusal == "" && t.bypassed != nil {
		summary += " Ports 443 and 6443 stay open to every host, not only to the domain names: see the warnings."
	}
	out.WriteString("\n")
	out.Paragraph("", summary)
	return strings.TrimPrefix(out.String(), "\n")
}
