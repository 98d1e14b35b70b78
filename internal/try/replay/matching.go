package replay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/expect"
	"towtank/internal/try/gate"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/paths"
	"towtank/internal/try/recording"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
)

// A recording names the workloads of a real cluster. The input may have only some of them, or have them under other
// names. This file finds each recorded workload in the input, or starts a stand-in for it. dial.go then replays the
// connections, and needs.go lists them for towtank suggest.

// workloadMatch links a workload of the recording to its counterpart in the simulation.
type workloadMatch struct {
	end      flowrecord.End
	recorded *flowrecord.Workload // nil if the recording does not have the workload's labels
	// name is the name of the simulated workload, or "" if there is none.
	name      string
	isStandIn bool
	// renameCandidates is set if the input lacks the workload. It lists the input's workloads in the same namespace
	// that match nothing in the recording; one of them may be this workload under a new name.
	renameCandidates []string
	// replica is an extra Pod, started if the workload connects to itself and has only one Pod in the simulation.
	replica *model.AssumedPod
}

// replayer replays the connections of a recording in one simulated cluster.
type replayer struct {
	*paths.Dialler
	// suggestsNames is set if policies with domain names are being suggested.
	suggestsNames bool
	recorded      gate.Recorded
	rec           *recording.Recording
	// onlyNamespace is the value of the -n flag. The Dialler is not limited to it, because a workload of any namespace
	// may be an end of a recorded connection.
	onlyNamespace string
	// inputIsCurrent is set if the input describes the cluster as it is, and not a proposed change. A workload or
	// Service that the input lacks then still exists.
	inputIsCurrent bool

	connections []*recordedConnection
	matches     map[flowrecord.End]*workloadMatch
	matchOrder  []*workloadMatch
	// skipped counts, by namespace, the recorded connections that the input cannot affect.
	skipped map[string]int
	// namespaceHasWorkloads holds the namespaces in which the input has workloads.
	namespaceHasWorkloads map[string]bool
	workloadsByName       map[string]*model.Workload
	renamed               []string
	// serverAddresses caches, by client and port, the addresses of the servers that are not Pods.
	serverAddresses map[flowrecord.Edge]map[netip.Addr]bool
}

// newReplayer returns a replayer for the recording rec in the simulated cluster live. rec may be nil. newReplayer
// matches the recorded workloads to the simulated ones, and starts substitute Pods for recorded workloads that the
// manifests lack. It then tests who can reach whom in the cluster, and stores the results in the replayer's field
// Facts.
//
// inputIsCurrent is true if the manifests describe the cluster as it is, and false if they are a proposed change.
// suggestsNames is true if the caller is going to suggest policies with domain names.
func newReplayer(
	live *runner.Live, o paths.Options, rec *recording.Recording, inputIsCurrent, suggestsNames bool,
) (*replayer, error) {
	r := &replayer{
		rec:            cmp.Or(rec, &recording.Recording{}),
		onlyNamespace:  o.Namespace,
		inputIsCurrent: inputIsCurrent,
		suggestsNames:  suggestsNames,
		recorded: gate.Recorded{
			Matched:   map[*expect.Expectation]bool{},
			StillUsed: map[*expect.Expectation][]string{},
		},
		matches:               map[flowrecord.End]*workloadMatch{},
		skipped:               map[string]int{},
		namespaceHasWorkloads: map[string]bool{},
	}
	if len(o.Plan.APIServer) == 0 {
		o.Plan.APIServer = r.rec.APIServer
	}
	o.Namespace, o.Expect = "", cmp.Or(o.Expect, &expect.Expectations{})
	r.Dialler = paths.New(live, o)
	if len(r.Nodes) == 0 || r.Outside == nil {
		return nil, fmt.Errorf("%s: the input has no node that is ready", o.Plan.File.Name)
	}
	for _, w := range r.Cluster.Workloads {
		r.namespaceHasWorkloads[w.Pods[0].Namespace] = true
	}
	r.selectConnections()
	r.matchAll()
	r.labelNamespaces()
	r.startStandIns()
	r.addReplicas()
	r.findListeners()
	for _, u := range r.connections {
		if u.domainName() != "" {
			r.SeenNames = append(r.SeenNames, names.SeenName{Name: u.domainName(), Addr: u.Server.Address})
		}
		r.SeenOtherDNS = r.SeenOtherDNS || (u.isClusterDNSLookup() && u.Service != model.DNSService)
	}
	if err := paths.Survey(r.Dialler); err != nil {
		return nil, err
	}
	r.workloadsByName = map[string]*model.Workload{}
	for _, w := range r.Cluster.Workloads {
		r.workloadsByName[w.Name] = w
	}
	r.findProbes()
	return r, nil
}

// isSelectedNamespace reports whether the -n flag is unset or names the given namespace.
func (r *replayer) isSelectedNamespace(namespace string) bool {
	return r.onlyNamespace == "" || namespace == r.onlyNamespace
}

// selectConnections fills r.connections with the recorded connections to replay. It omits connections that were dropped
// or rejected. It also omits connections in namespaces that the manifests cannot affect or that the -n flag excludes,
// and counts these in r.skipped.
func (r *replayer) selectConnections() {
	governed := maps.Clone(r.namespaceHasWorkloads)
	for _, svc := range model.List[*corev1.Service](r.Cluster, kube.KindService) {
		governed[svc.Namespace] = true
	}
	everywhere := len(r.Plan.Foreign) > 0
	for _, p := range r.Cluster.Enforced {
		governed[p.Subject.Namespace], everywhere = true, everywhere || !p.IsNetworkPolicy()
	}
	concerns := func(namespace string) bool {
		if r.onlyNamespace != "" {
			return namespace == r.onlyNamespace
		}
		return namespace != "" && (everywhere || governed[namespace])
	}
	connections, byName := r.rec.Connections, r.usesNames()
	if byName {
		connections = slices.Concat(connections, r.rec.OtherNames)
	}
	for _, c := range connections {
		namespace, _, _ := strings.Cut(c.Service, "/")
		if c.Service == flowrecord.APIService {
			namespace = ""
		}
		switch {
		case !c.Verdict.Delivered():
		case slices.ContainsFunc([]string{c.Client.Namespace, c.Server.Namespace, namespace}, concerns):
			r.connections = append(r.connections, &recordedConnection{
				Count:        c,
				from:         r.matchOf(c.Client),
				to:           r.matchOf(c.Server),
				reportByName: byName,
			})
		default:
			r.skipped[cmp.Or(c.Client.Namespace, c.Server.Namespace, namespace, "no namespace")]++
		}
	}
}

// usesNames reports whether the recorded domain names matter: a rule or an expectation refers to a domain name, or
// policies with domain names are being suggested.
func (r *replayer) usesNames() bool {
	aliases := r.Zones.Aliases()
	hasName := func(e *expect.Expectation) bool {
		return e.To.Domain != "" || slices.ContainsFunc(aliases, e.To.MatchesService)
	}
	return r.suggestsNames || len(r.Cluster.ToDomains) > 0 || slices.ContainsFunc(r.Expect.Lines, hasName)
}

func (r *replayer) matchOf(e flowrecord.End) *workloadMatch {
	if !e.IsPod() {
		return nil
	}
	if r.matches[e] == nil {
		r.matches[e] = &workloadMatch{end: e}
		r.matchOrder = append(r.matchOrder, r.matches[e])
	}
	return r.matches[e]
}

// matchAll finds, for each workload of the recording, the same workload in the manifests, and stores its name in
// workloadMatch.name. It matches by name first, and then by labels or by being behind the same Service.
//
// If a recorded workload has no match and the manifests are a proposed change, the workload may have been renamed.
// matchAll then lists the unmatched workloads of its namespace in workloadMatch.renameCandidates.
func (r *replayer) matchAll() {
	for i, w := range r.rec.Workloads {
		if m := r.matches[flowrecord.End{Namespace: w.Namespace, Kind: w.Kind, Workload: w.Name}]; m != nil {
			m.recorded = &r.rec.Workloads[i]
		}
	}
	named := map[string]*model.Workload{}
	inNamespace := map[string][]*model.Workload{}
	for _, w := range r.Cluster.Workloads {
		namespace := w.Pods[0].Namespace
		kind, name, _ := strings.Cut(w.ID, " ")
		kind, name = flowrecord.Owner(kind, strings.TrimPrefix(name, namespace+"/"), "")
		for _, key := range []string{kind + " " + namespace + "/" + name, namespace + "/" + name} {
			named[key] = cmp.Or(named[key], w)
		}
		for _, p := range w.Pods {
			named["Pod "+p.Key] = w
		}
		inNamespace[namespace] = append(inNamespace[namespace], w)
	}
	taken := map[string]bool{}
	for _, m := range r.matchOrder {
		if w := cmp.Or(named[m.end.Kind+" "+m.end.String()], named[m.end.String()]); w != nil {
			m.name = w.Name
			taken[w.Name] = true
		}
	}
	for _, m := range r.matchOrder {
		if m.name != "" {
			continue
		}
		if w := r.successor(m, inNamespace[m.end.Namespace], taken); w != nil {
			m.name = w.Name
			taken[w.Name] = true
			if m.end.Kind != "Pod" {
				r.renamed = append(r.renamed, fmt.Sprintf("%s of the recording is %s of the input", m.end, w.ID))
			}
		}
	}
	candidates := map[string][]string{}
	for _, w := range r.Cluster.Workloads {
		p := w.Pods[0]
		if !taken[w.Name] && !p.Network.HostNetwork && !r.isFromCluster(w) {
			candidates[p.Namespace] = append(candidates[p.Namespace], w.Name)
		}
	}
	for _, m := range r.matchOrder {
		if m.name == "" && !r.inputIsCurrent {
			m.renameCandidates = candidates[m.end.Namespace]
		}
	}
}

// isFromCluster reports whether the Pods of w were read from a real cluster, and not from a manifest.
func (r *replayer) isFromCluster(w *model.Workload) bool {
	return len(w.Pods[0].InputAddresses) > 0 || r.Plan.IsFromCluster(w.ID) || r.Plan.IsFromCluster("Pod "+w.Pods[0].Key)
}

// successor guesses which workload of the manifests is the recorded workload m under a new name. It picks one of
// candidates, judging by labels and Services. It returns nil if no candidate fits, or if the choice is ambiguous.
//
// matchedNames has the names of the candidates that are already matched to another recorded workload. Such a candidate
// is picked only if it has the same labels as m, ignoring labels that vary between Pods or releases.
func (r *replayer) successor(
	m *workloadMatch, candidates []*model.Workload, matchedNames map[string]bool,
) *model.Workload {
	var had labels.Set
	if m.recorded != nil {
		had = stableLabels(m.recorded.Labels)
	}
	var selectors []labels.Selector
	for _, u := range r.connections {
		namespace, name, _ := strings.Cut(u.Service, "/")
		if u.to != m || namespace != m.end.Namespace {
			continue
		}
		o, _ := r.World.Kube.Get(kube.KindService, namespace, name)
		if svc, ok := o.(*corev1.Service); ok && len(svc.Spec.Selector) > 0 {
			selectors = append(selectors, labels.SelectorFromValidatedSet(svc.Spec.Selector))
		}
	}
	var likely []*model.Workload
	for _, w := range candidates {
		has := stableLabels(w.Labels())
		isBehindService := slices.ContainsFunc(selectors, func(s labels.Selector) bool { return s.Matches(w.Labels()) })
		switch bothLabelled := len(had) > 0 && len(has) > 0; {
		case bothLabelled && maps.Equal(had, has):
			return w
		case matchedNames[w.Name]:
		case r.isFromCluster(w) && m.end.Kind != "Pod":
		case r.inputIsCurrent && m.recorded != nil && isBehindService:
		case isBehindService, bothLabelled && (had.AsSelector().Matches(has) || has.AsSelector().Matches(had)):
			likely = append(likely, w)
		}
	}
	if len(likely) != 1 {
		return nil
	}
	return likely[0]
}

// stableLabels returns a copy of a Pod's labels with only those that stay the same for the whole workload. It drops the
// labels that differ between Pods or change with each release, such as pod-template-hash.
func stableLabels(all map[string]string) labels.Set {
	out := labels.Merge(all, nil)
	maps.DeleteFunc(out, func(key, _ string) bool {
		switch key {
		case model.PodNameLabel, model.PodIndexLabel, "pod-template-generation", "controller-uid", "job-name",
			"helm.sh/chart",
			"chart", "app.kubernetes.io/version", "tags.datadoghq.com/version", "towtank/workload", "deployment",
			"topology.kubernetes.io/zone", "topology.kubernetes.io/region":
			return true
		}
		return strings.HasPrefix(key, "batch.kubernetes.io/") || slices.ContainsFunc(
			[]string{"hash", "checksum", "revision"}, func(word string) bool { return strings.HasSuffix(key, word) })
	})
	return out
}

// labelNamespaces gives simulated namespaces the labels that they have in the recording. It skips a namespace if the
// manifests have a Namespace object for it.
func (r *replayer) labelNamespaces() {
	var objects []any
	done := map[string]bool{}
	for _, m := range r.matchOrder {
		name := m.end.Namespace
		hasLabels := m.recorded != nil && len(m.recorded.NamespaceLabels) > 0
		if !hasLabels || done[name] || r.Plan.Objects["Namespace "+name] != nil {
			continue
		}
		done[name] = true
		objects = append(objects, map[string]any{"apiVersion": "v1", "kind": "Namespace",
			"metadata": map[string]any{"name": name, "labels": m.recorded.NamespaceLabels}})
	}
	if objects != nil {
		r.Apply("namespaces.yaml", objects...)
		r.Read(r.Cluster.Source)
	}
}

// startStandIns starts one simulated Pod as a substitute for each recorded workload that the manifests lack. The Pod
// has the workload's recorded labels. If the recording does not describe the workload's labels, no Pod is started,
// unless the workload is the cluster's DNS.
func (r *replayer) startStandIns() {
	var pods []*model.AssumedPod
	for i, m := range r.matchOrder {
		n := &model.AssumedPod{Namespace: m.end.Namespace, Name: fmt.Sprint("seen-", i), Title: m.end.String(),
			StandsFor: m.end.String(), Server: true}
		switch {
		case m.name != "":
			continue
		case m.recorded != nil:
			n.Labels = m.recorded.Labels
		case m.end.Namespace == model.DNSNamespace && (m.end.Workload == "coredns" || m.end.Workload == "kube-dns"):
			n.Labels = model.DNSLabels
		default:
			continue
		}
		if slices.ContainsFunc(pods, func(other *model.AssumedPod) bool { return other.StandsFor == n.StandsFor }) {
			n.StandsFor += "." + strings.ToLower(m.end.Kind)
		}
		m.name = n.ID()
		m.isStandIn = true
		pods = append(pods, n)
	}
	if len(pods) > 0 {
		r.StartPods(pods...)
	}
}

// addReplicas starts a second simulated Pod for each single-Pod workload that has a recorded connection to itself. That
// connection may have been between two replicas. One Pod could not show that a policy blocks it, because policies never
// block a Pod's connection to itself.
//
// A connection through a Service gets no second Pod if the workload is known to have just one: it is a bare Pod, was
// read from a real cluster, or sets spec.replicas.
func (r *replayer) addReplicas() {
	var pods []*model.AssumedPod
	for _, u := range r.connections {
		m := u.from
		if m == nil || m != u.to || m.replica != nil {
			continue
		}
		i := slices.IndexFunc(r.Cluster.Workloads, func(w *model.Workload) bool { return w.Name == m.name })
		if i < 0 {
			continue
		}
		w := r.Cluster.Workloads[i]
		p := w.Pods[0]
		isFixed := strings.HasPrefix(w.ID, "Pod ") || r.isFromCluster(w) ||
			r.Plan.Objects[p.Object()].Map("spec")["replicas"] != nil
		if len(w.Pods) > 1 || p.Weight > 1 || p.Network.HostNetwork || (u.Service != "" && isFixed) {
			continue
		}
		m.replica = &model.AssumedPod{Namespace: p.Namespace, Name: fmt.Sprint("seen-replica-", len(pods)),
			Title: "another Pod of " + w.Name, Labels: w.Labels(), IsReplica: true}
		delete(m.replica.Labels, model.PodNameLabel)
		delete(m.replica.Labels, model.PodIndexLabel)
		pods = append(pods, m.replica)
	}
	if len(pods) > 0 {
		r.StartPods(pods...)
	}
}

// findListeners fills r.Listening with the recorded server ports that are assumed to be open, even if the manifests do
// not declare them. A port is assumed to be open in either of these cases:
//
//   - The workload did not declare the port during the recording either.
//   - The manifests propose no new version of the workload.
func (r *replayer) findListeners() {
	running := map[string]bool{}
	for _, w := range r.Cluster.Workloads {
		running[w.Name] = r.isFromCluster(w)
	}
	r.Listening = map[paths.Listener]bool{}
	for _, u := range r.connections {
		if m := u.to; m != nil && m.name != "" {
			undeclared := m.recorded != nil && m.recorded.Ports != nil &&
				!slices.Contains(m.recorded.Ports, flowrecord.Port{Protocol: u.Protocol, Port: u.Port})
			listener := paths.Listener{Workload: m.name, Port: u.port()}
			r.Listening[listener] = undeclared || m.isStandIn || running[m.name] || r.inputIsCurrent
		}
	}
}

// findProbes marks the recorded connections that are probably kubelet probes, by setting their field isKubeletProbe.
// These are the connections from a node to one of its own Pods that use no Service.
//
// A connection is not marked if the Pod declares the port but has no probe on it. Its client may be a hostNetwork Pod
// that ran on the same node by chance.
func (r *replayer) findProbes() {
	for _, u := range r.connections {
		u.isKubeletProbe = u.Local && u.Service == ""
		if !u.isKubeletProbe || u.to == nil || u.to.isStandIn {
			continue
		}
		if w := r.workloadsByName[u.to.name]; w != nil {
			p := w.Pods[0]
			isProbed := slices.Contains(p.Input.ProbedPorts, int(u.Port))
			u.isKubeletProbe = isProbed || !model.Serves(p, u.Port, corev1.Protocol(u.Protocol))
		}
	}
}

// isPodAddress reports whether the given address is in a Pod network, and is not a node's gateway address.
func (r *replayer) isPodAddress(a netip.Addr) bool {
	has := func(p netip.Prefix) bool { return p.Contains(a) }
	return !r.isGateway(a) &&
		(slices.ContainsFunc(r.rec.PodNetworks, has) || slices.ContainsFunc(r.Plan.PodNetworks, has))
}

// isGateway reports whether the given address is a node's gateway address: the first host address of a Pod network,
// such as 10.244.1.1.
func (r *replayer) isGateway(a netip.Addr) bool {
	is := func(p netip.Prefix) bool { return p.Addr().Next() == a }
	return slices.ContainsFunc(r.Plan.PodNetworks, is) ||
		slices.ContainsFunc(r.rec.Nodes, func(n flowrecord.Node) bool { return slices.ContainsFunc(n.PodCIDRs, is) })
}
