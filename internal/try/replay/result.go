// Package replay tests the connections of a recording in a simulated cluster, and lists the connections that suggested
// policies must allow. Start with Replay for towtank try --seen, and with FindNeeds and Needs.Try for towtank suggest.
//
// Terms:
//   - A recording lists the connections that were observed in a real cluster. To replay one is to simulate it.
//   - A stand-in is a simulated Pod with the labels of a recorded workload that the manifests lack.
//   - A need is a connection that the suggested policies must allow.
//   - A covered workload is one for which policies are suggested.
//   - A trial tests the needs in a cluster that has the suggested policies.
//
// Package facts defines lines, outcomes and doubts, and package expect defines expectations.
package replay

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/checks"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/format"
	"towtank/internal/try/gate"
	"towtank/internal/try/model"
	"towtank/internal/try/paths"
	"towtank/internal/try/policy"
	"towtank/internal/try/recording"
	"towtank/lib/lists"
	"towtank/scenarios/runner"
)

// Result is the result of replaying a recording. Its JSON is the output of towtank try --seen --json.
type Result struct {
	// OK is set if no connection is lost or unknown, the expectations are met, and the recording has no gaps.
	OK          bool               `json:"ok"`
	Connections []ConnectionResult `json:"connections"`
	Nodes       []flowrecord.Node  `json:"nodes"`
	// Gaps lists the reasons why the recording may lack connections.
	Gaps []string `json:"gaps,omitempty"`
	// Unseen lists the input's workloads that have no connection in the recording.
	Unseen []string `json:"unseen,omitempty"`
	format.Notes
}

// These are the verdicts of a replayed connection, in addition to gate.Lost and gate.Unsure.
const (
	Kept     = "kept"
	Expected = "expected" // it is lost or unknown, and an expectation accepts that
)

// ConnectionResult is the result for the connections from one client to one port of a target.
type ConnectionResult struct {
	Verdict string   `json:"what"`
	From    string   `json:"from"`
	To      string   `json:"to"`
	Count   uint64   `json:"count"`
	Reasons []string `json:"reasons,omitempty"`
	// Addresses lists the recorded addresses of the target, if To is a domain name.
	Addresses []string `json:"addresses,omitempty"`

	blocked bool // a policy drops it in the simulation
	// object is the ID of the policy that blocks the connection, or otherwise of the client's workload.
	object string
}

func (u ConnectionResult) String() string {
	return fmt.Sprintf("%s %s -> %s", strings.ToUpper(u.Verdict), u.From, u.To)
}

func (u ConnectionResult) fails() bool { return u.Verdict == gate.Lost || u.Verdict == gate.Unsure }

// Replay tests whether the connections of the recording rec still work in the given simulated cluster. It skips
// connections that were dropped or rejected in the recording, and those that the manifests cannot affect. If allowGaps
// is set, an incomplete recording does not fail the run.
func Replay(live *runner.Live, o paths.Options, rec *recording.Recording, allowGaps bool,
	checkOptions checks.Options) (*Result, error) {
	r, err := newReplayer(live, o, rec, false, false)
	if err != nil {
		return nil, err
	}
	if err := r.checkOverlap(); err != nil {
		return nil, err
	}
	results := append(r.dialAll(r.connections), r.blockedDNSClients()...)
	out := &Result{Connections: results, Nodes: rec.Nodes, Unseen: r.unseen()}
	out.Gaps = r.gaps(r.changedNamespaces())
	sortUsed(out.Connections)
	if !slices.ContainsFunc(out.Connections, func(u ConnectionResult) bool { return u.Verdict != Expected }) {
		out.Gaps = append(out.Gaps, "the expectations accept the loss of every connection in it")
	}
	unmet, found := r.checkExpectations()
	found = slices.Concat(gate.ViolationFindings(r.Expect, unmet), r.olderPods(), found)
	for _, u := range out.Connections {
		if check := map[string]string{gate.Lost: finding.ConnectionLost,
			gate.Unsure: finding.UsedIsUnknown}[u.Verdict]; check != "" {
			found = append(found, finding.Finding{Check: check, Object: u.object, Key: u.From + " " + u.To,
				Text: strings.Join(append([]string{u.String() + "."}, u.Reasons...), " ")})
		}
	}
	for _, gap := range out.Gaps {
		if !allowGaps {
			found = append(found, finding.Finding{Check: finding.RecordingGap, Key: gap,
				Text: "The recording is incomplete: " + gap})
		}
	}
	checkOptions.OnlyWarnings = true
	found = checks.Run(checks.Input{Plan: r.Plan, Facts: r.Facts, Found: found}, checks.Input{}, checkOptions)
	out.OK, out.Notes = checkOptions.Passes(found), r.notes(found)
	return out, r.Err
}

// notes returns the notes to print with a result: the findings in found, the assumptions that were made, and the parts
// of the input that were left out. The last two cover both the recording and the simulated cluster.
func (r *replayer) notes(found []finding.Finding) format.Notes {
	n := format.NotesOf(r.Facts, found)
	n.Assumed, n.LeftOut = slices.Concat(r.recordingAssumptions(), n.Assumed), slices.Concat(r.leftOut(), n.LeftOut)
	return n
}

// checkOverlap returns an error if the recording has no connection to replay, other than kubelet probes. That happens
// if the recording and the manifests are about different namespaces. The replay would then pass without testing
// anything.
func (r *replayer) checkOverlap() error {
	if slices.ContainsFunc(r.connections, func(u *recordedConnection) bool { return !u.isKubeletProbe }) {
		return nil
	}
	if len(r.connections) > 0 {
		return errors.New("--seen: no connection of the recording concerns the input, other than probes of the kubelet")
	}
	return fmt.Errorf("--seen: no connection of the recording concerns the input; the recording has connections in "+
		"%s. If your manifests name no namespace, give it with -n", lists.SummarizeN(lists.SortedKeys(r.skipped), 8))
}

// dialAll replays the recorded connections in the slice uses, and returns their results with failures first.
// Connections with the same verdict, client and target share one result.
func (r *replayer) dialAll(uses []*recordedConnection) []ConnectionResult {
	out := []ConnectionResult{}
	at := map[[3]string]int{}
	for _, u := range uses {
		o, from := r.dialRecorded(u)
		result := r.newResult(u.Client.String(), u.targetName(), o, from)
		if v := r.verbFor(u); (v == expect.Ignore && result.fails()) || (v == expect.Deny && result.blocked) {
			result.Verdict = Expected
		}
		key := [3]string{result.Verdict, result.From, result.To}
		if _, known := at[key]; !known {
			at[key], out = len(out), append(out, result)
		}
		sum := &out[at[key]]
		sum.Count += u.Count.Count
		if u.shownName() != "" {
			sum.Addresses = lists.Union(sum.Addresses, u.Server.Address.String())
		}
	}
	sortUsed(out)
	return out
}

func sortUsed(list []ConnectionResult) {
	order := []string{gate.Lost, gate.Unsure, Expected, Kept}
	slices.SortStableFunc(list, func(a, b ConnectionResult) int {
		return slices.Index(order, a.Verdict) - slices.Index(order, b.Verdict)
	})
}

// newResult converts o, the simulated outcome of a connection that must work, to a ConnectionResult. The verdict is
// Kept if the connection works, Lost if it fails, and otherwise Unsure. The parameters from and to are the names to
// print for the client and the target. c is the simulated client, whose policies the reasons may name; it may be nil.
func (r *replayer) newResult(from, to string, o *facts.Outcome, c *model.Client) ConnectionResult {
	result := ConnectionResult{Verdict: Kept, From: from, To: to}
	switch {
	case o == nil || o.Tried == 0:
		result.Verdict = gate.Unsure
		result.Reasons = []string{"The simulation has no way from this client to this target."}
	case o.IsOpen():
	case o.Stopped && o.Verdict() != facts.Unknown:
		result.Verdict, result.Reasons = gate.Lost, facts.Explain(o.Why(c))
	default:
		result.Verdict, result.Reasons = gate.Unsure, facts.Explain(o.Why(c))
	}
	if c != nil && c.Workload != nil {
		result.object = c.Workload.ID
	}
	result.object = append(facts.Blockers(o.Why(c)), result.object)[0]
	result.blocked = o != nil && slices.ContainsFunc(o.Causes, func(why *facts.Cause) bool {
		return why.Verdict == facts.Blocked
	})
	return result
}

// gaps returns the reasons why the recording may be incomplete, or nil if there is no recording. It returns the reasons
// in Recording.Gaps, and adds one in each of these cases:
//
//   - The recording has no records from a node on which Pods of the input run.
//   - The recording has no connection, other than kubelet probes, in one of the namespaces that the caller passes.
func (r *replayer) gaps(namespaces []string) []string {
	if len(r.rec.Connections) == 0 {
		return nil
	}
	out := slices.Clone(r.rec.Gaps)
	var missing []string
	for _, p := range r.Cluster.EveryPod {
		if len(p.InputAddresses) > 0 && !p.Network.HostNetwork && r.isSelectedNamespace(p.Namespace) &&
			!slices.ContainsFunc(r.rec.Nodes, func(n flowrecord.Node) bool { return n.Name == p.Node }) {
			missing = lists.Union(missing, p.Node)
		}
	}
	if missing != nil {
		out = append(out, "it has no record from "+lists.Summarize(missing)+", where Pods of the input run")
	}
	hasConnection := map[string]bool{}
	for _, u := range r.connections {
		if !u.isKubeletProbe {
			hasConnection[u.Client.Namespace] = true
			hasConnection[u.Server.Namespace] = true
		}
	}
	missing = slices.DeleteFunc(slices.Clone(namespaces), func(name string) bool { return hasConnection[name] })
	if len(missing) > 0 {
		summary := lists.SummarizeN(missing, 8)
		out = append(out, "it has no connection in the namespace "+summary+"; -n selects one namespace")
	}
	return out
}

// unseen returns the names of the workloads that have no connection in the recording. A workload's own DNS lookups and
// the kubelet's probes do not count as connections. unseen ignores hostNetwork workloads, Pods that only the simulation
// adds, and namespaces that the -n flag excludes. It returns nil if no connection is replayed at all.
func (r *replayer) unseen() (out []string) {
	active := map[string]bool{}
	for _, u := range r.connections {
		if u.from != nil && !u.isDNS() {
			active[u.from.name] = true
		}
		if u.to != nil && !u.isKubeletProbe {
			active[u.to.name] = true
		}
	}
	for _, w := range r.Cluster.Workloads {
		p := w.Pods[0]
		isTested := w.Assumed == nil && !p.Network.HostNetwork && r.isSelectedNamespace(p.Namespace)
		if len(r.connections) > 0 && !active[w.Name] && isTested {
			out = append(out, w.Name)
		}
	}
	return out
}

// olderPods returns a warning that lists the workloads with Pods that started before the recording, because the
// recording may lack their long-lived connections. It returns nil if there are no such Pods, or if the recording has
// Hubble's flows, which also show old connections.
func (r *replayer) olderPods() []finding.Finding {
	since := map[string]time.Time{}
	for _, n := range r.rec.Nodes {
		since[n.Name] = n.Since
	}
	var old []string
	for _, p := range r.Cluster.EveryPod {
		isOlder := !p.Input.Started.IsZero() && p.Input.Started.Before(since[p.Node])
		if isOlder && !p.Network.HostNetwork && r.isSelectedNamespace(p.Namespace) {
			old = lists.Union(old, p.Of.Name)
		}
	}
	if old == nil || r.rec.HidesServices { // Hubble also shows the packets of old connections
		return nil
	}
	text := "Connections that were open before the recording began are missing, and these workloads have older Pods: " +
		lists.SummarizeN(old, 8) + ". Restart them while the agents record."
	return []finding.Finding{{Check: finding.RecordingIsLate, Text: text}}
}

// blockedDNSClients returns a failed result for each workload that needs DNS, but whose DNS lookups the policies block.
// A workload needs DNS if it has connected to a Service or a domain name, even if no lookup was recorded. Workloads
// with recorded lookups are skipped, because those lookups are replayed.
//
// It returns nil if the recording shows a node-local DNS cache or OpenShift's DNS.
func (r *replayer) blockedDNSClients() (out []ConnectionResult) {
	done := map[*workloadMatch]bool{nil: true}
	for _, u := range r.connections {
		if u.isClusterDNSLookup() && u.Service != model.DNSService {
			return nil
		}
		done[u.from] = done[u.from] || u.isDNS()
	}
	for _, u := range r.connections {
		byName := u.Service != "" || u.domainName() != "" || r.rec.HidesServices
		if done[u.from] || u.Service == flowrecord.APIService || !byName ||
			r.verbFor(u) != expect.Allow || r.workloadsByName[u.from.name] == nil {
			continue
		}
		done[u.from] = true
		from := r.workloadsByName[u.from.name].Client
		if o := gate.BlockedDNS(r.Expect, r.Facts, from, expect.Ignore); o != nil {
			out = append(out, r.newResult(u.Client.String(), model.DNSID, o, from))
		}
	}
	return out
}

// changedNamespaces returns the sorted namespaces that the user's manifest files may change. A namespace qualifies if
// it has a workload (other than a hostNetwork one) or a NetworkPolicy that comes from a file, rather than from a real
// cluster. If the -n flag is set, the result is only the flag's namespace.
func (r *replayer) changedNamespaces() (out []string) {
	if r.onlyNamespace != "" {
		return []string{r.onlyNamespace}
	}
	for _, w := range r.Cluster.Workloads {
		if w.Assumed == nil && !w.Pods[0].Network.HostNetwork && !r.isFromCluster(w) {
			out = lists.Union(out, w.Pods[0].Namespace)
		}
	}
	for _, p := range r.Cluster.Enforced {
		if p.Tier == policy.Namespaced && !r.Plan.IsFromCluster(p.ID) {
			out = lists.Union(out, p.Subject.Namespace)
		}
	}
	slices.Sort(out)
	return out
}

func (r *replayer) recordingAssumptions() []string {
	out := slices.Clone(r.renamed)
	var standIns []string
	for _, m := range r.matchOrder {
		if m.isStandIn {
			standIns = append(standIns, m.name)
		}
	}
	if standIns != nil {
		out = append(out,
			"these workloads are not in the input, and keep the labels that they had: "+lists.SummarizeN(standIns, 8))
	}
	if slices.ContainsFunc(r.connections, func(u *recordedConnection) bool { return u.isKubeletProbe }) {
		out = append(out, "a connection from a Pod's own node is a probe, unless it goes to a declared port that no "+
			"probe uses")
	}
	isDirect := func(u *recordedConnection) bool { return u.to != nil && u.Service == "" && !u.isKubeletProbe }
	if !r.inputIsCurrent && slices.ContainsFunc(r.connections, isDirect) {
		out = append(out, "a client that connected straight to a Pod still finds it; the headless Service or route "+
			"that it may have used is not tested")
	}
	if !r.rec.AllNodes && len(r.rec.Nodes) > 0 {
		out = append(out, "the records are from all nodes, and each node recorded from its first record to its last")
	}
	return out
}

func (r *replayer) leftOut() []string {
	out := slices.Clone(r.rec.Notes)
	if len(r.skipped) > 0 {
		out = append(out, "the connections in "+lists.SummarizeN(lists.SortedKeys(r.skipped), 8)+" (not tested)")
	}
	return out
}

// maxListedNodes is the largest number of nodes for which describeNodes gives every node a line of its own.
const maxListedNodes = 10

func duration(n flowrecord.Node) time.Duration {
	return time.Duration(min(n.Seconds, 1e9) * float64(time.Second)).Round(time.Second)
}

// describeNodes returns lines that state how long each node has recorded, and how many records it has lost. If there
// are more than maxListedNodes nodes, those without problems share one line.
func describeNodes(nodes []flowrecord.Node) (out []string) {
	var rest []flowrecord.Node
	for _, n := range nodes {
		switch {
		case n.Unread != "":
			out = append(out, n.Name+": not read")
		case n.Lost > 0:
			out = append(out, fmt.Sprintf("%s: recorded for %s; records lost: %d", n.Name, duration(n), n.Lost))
		case len(nodes) <= maxListedNodes:
			out = append(out, fmt.Sprintf("%s: recorded for %s; no record lost", n.Name, duration(n)))
		default:
			rest = append(rest, n)
		}
	}
	if len(rest) > 0 {
		byTime := func(a, b flowrecord.Node) int { return int(duration(a).Seconds() - duration(b).Seconds()) }
		least := slices.MinFunc(rest, byTime)
		most := slices.MaxFunc(rest, byTime)
		out = append(out, fmt.Sprintf("%d nodes: recorded for %s (%s) to %s; no record lost", len(rest),
			duration(least), least.Name, duration(most)))
	}
	return out
}

// Summary returns the number of connections with each result, followed by the overall conclusion.
func (r *Result) Summary() string {
	count := map[string]int{}
	for _, u := range r.Connections {
		count[u.Verdict]++
	}
	text := fmt.Sprintf("Used connections: %d kept, %d lost, %d not known", count[Kept], count[gate.Lost],
		count[gate.Unsure])
	if count[Expected] > 0 {
		text += fmt.Sprintf(", %d lost as expected", count[Expected])
	}
	text = strings.TrimSpace(text + ". " + r.Conclusion(r.OK, false))
	if len(r.Gaps) > 0 && !r.OK && count[gate.Lost]+count[gate.Unsure]+len(r.Unmet) == 0 {
		text += " The check fails because the recording is incomplete; --allow-gaps accepts that."
	}
	return text
}

// writeUsed writes the results in list to t, with their reasons. It omits the connections that still work (verdict
// Kept). It stops at the first of those, so the caller must have sorted list with sortUsed.
func writeUsed(t *format.Text, list []ConnectionResult) {
	const indent = "          "
	for i, u := range list {
		if u.Verdict == Kept {
			break
		}
		line := fmt.Sprintf("%-9s %s -> %s", strings.ToUpper(u.Verdict), u.From, u.To)
		if len(u.Addresses) > 0 {
			line += " at " + lists.Summarize(u.Addresses)
		}
		if u.Count == 1 {
			line += ", used once"
		} else if u.Count > 1 {
			line += fmt.Sprintf(", used %d times", u.Count)
		}
		t.Paragraph(indent, line)
		if i+1 < len(list) && slices.Equal(u.Reasons, list[i+1].Reasons) {
			continue
		}
		for _, why := range u.Reasons[:min(len(u.Reasons), format.MaxCited)] {
			t.Paragraph(indent, indent+why)
		}
	}
}

// String formats the result as text, in lines of at most 120 columns.
func (r *Result) String() string {
	var out format.Text
	writeUsed(&out, r.Connections)
	out.Section("Recording", describeNodes(r.Nodes))
	out.Section("The recording is incomplete", r.Gaps)
	out.List("Workloads without a seen connection", r.Unseen)
	r.Write(&out, nil)
	out.WriteString("\n")
	out.Paragraph("", r.Summary())
	return strings.TrimPrefix(out.String(), "\n")
}
