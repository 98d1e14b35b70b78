package reach

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/plugin/seen"
	"towtank/internal/try/policy"
	"towtank/internal/try/recording"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// A recording names the workloads of a real cluster, and the input may have only some of them, or have them under
// other names. This file finds each of them in the input, or starts a Pod with its labels in its place: a guest.
// replay.go then dials the connections, and needs.go lists them for towtank suggest.

// match is what the simulation has for a workload of the recording.
type match struct {
	end  seen.End
	real *seen.Workload // nil if the recording does not describe it
	// name is that of a workload of the simulation. It is "" if there is none.
	name  string
	guest bool
	// suspects are workloads of its namespace that were never seen, so that one of them may be it under a new name.
	suspects []string
	// replica is a second Pod, if the workload has used its own replicas and has only one in the simulation.
	replica *neighbour
}

// replay is a cluster with a recording.
type replay struct {
	*cluster
	rec *recording.Recording
	// only is the namespace of the option -n. The cluster has none, because every workload may be an end of a use.
	only string
	// asIs is set if the input is not a change, so that what it lacks still exists.
	asIs bool

	uses    []*use
	matches map[seen.End]*match
	order   []*match
	// skipped counts the connections that the input has nothing to do with, by namespace.
	skipped map[string]int
	// inhabited are the namespaces in which the input has workloads.
	inhabited map[string]bool
	byName    map[string]*workload
	notes     []string
	// addresses has the servers that are no Pods, by client and port.
	addresses map[seen.Edge]map[netip.Addr]bool
}

// newReplay finds the facts of a cluster, with guests for a recording, which may be nil.
func newReplay(live *scenarios.Live, o Options, rec *recording.Recording, asIs bool) (*replay, error) {
	r := &replay{rec: cmp.Or(rec, &recording.Recording{}), only: o.Namespace, asIs: asIs,
		matches: map[seen.End]*match{}, skipped: map[string]int{}, inhabited: map[string]bool{}}
	if len(o.Plan.APIServer) == 0 {
		o.Plan.APIServer = r.rec.APIServer
	}
	o.Namespace, o.Expect = "", cmp.Or(o.Expect, &Expectations{})
	r.cluster = newCluster(live, o)
	if len(r.nodes) == 0 || r.outside == nil {
		return nil, fmt.Errorf("%s: the input has no node that is ready", o.Plan.File.Name)
	}
	for _, w := range r.workloads {
		r.inhabited[w.pods[0].Namespace] = true
	}
	r.choose()
	r.matchAll()
	r.labelNamespaces()
	r.invite()
	r.addReplicas()
	r.findListeners()
	for _, u := range r.uses {
		if u.name() != "" {
			r.seenNames = append(r.seenNames, seenName{u.name(), u.Server.Address})
		}
		r.seenOtherDNS = r.seenOtherDNS || u.isOtherDNS() && u.Service != dnsService
	}
	if err := survey(r.cluster); err != nil {
		return nil, err
	}
	r.byName = map[string]*workload{}
	for _, w := range r.workloads {
		r.byName[w.name] = w
	}
	r.findProbes()
	return r, nil
}

// choose takes the connections that were delivered, and that the input may affect.
func (r *replay) choose() {
	governed := maps.Clone(r.inhabited)
	for _, svc := range list[*corev1.Service](r.cluster, kube.KindService) {
		governed[svc.Namespace] = true
	}
	everywhere := len(r.Plan.Foreign) > 0
	for _, p := range r.index.all {
		governed[p.Subject.Namespace], everywhere = true, everywhere || p.Tier != policy.Namespaced
	}
	concerns := func(namespace string) bool {
		if r.only != "" {
			return namespace == r.only
		}
		return namespace != "" && (everywhere || governed[namespace])
	}
	connections, byName := r.rec.Connections, r.usesNames()
	if byName {
		connections = slices.Concat(connections, r.rec.OtherNames)
	}
	for _, c := range connections {
		namespace, _, _ := strings.Cut(c.Service, "/")
		if c.Service == seen.APIService {
			namespace = ""
		}
		switch {
		case !c.Verdict.Delivered():
		case slices.ContainsFunc([]string{c.Client.Namespace, c.Server.Namespace, namespace}, concerns):
			r.uses = append(r.uses, &use{Count: c, from: r.matchOf(c.Client), to: r.matchOf(c.Server), byName: byName})
		default:
			r.skipped[cmp.Or(c.Client.Namespace, c.Server.Namespace, namespace, "no namespace")]++
		}
	}
}

// usesNames reports whether the domain names of a recording matter to a rule, an expectation or a suggestion.
func (r *replay) usesNames() bool {
	aliases := r.aliases()
	hasName := func(e *expectation) bool { return e.to.domain != "" || slices.ContainsFunc(aliases, e.to.isService) }
	return r.Options.byName || len(r.index.toDomains) > 0 || slices.ContainsFunc(r.Expect.lines, hasName)
}

func (r *replay) matchOf(e seen.End) *match {
	if !e.IsPod() {
		return nil
	}
	if r.matches[e] == nil {
		r.matches[e] = &match{end: e}
		r.order = append(r.order, r.matches[e])
	}
	return r.matches[e]
}

// matchAll finds the workloads of the recording in the input: by name, by labels, or behind the same Service.
func (r *replay) matchAll() {
	for i, w := range r.rec.Workloads {
		if m := r.matches[seen.End{Namespace: w.Namespace, Kind: w.Kind, Workload: w.Name}]; m != nil {
			m.real = &r.rec.Workloads[i]
		}
	}
	named, inNamespace := map[string]*workload{}, map[string][]*workload{}
	for _, w := range r.workloads {
		namespace := w.pods[0].Namespace
		kind, name, _ := strings.Cut(w.id, " ")
		kind, name = seen.Owner(kind, strings.TrimPrefix(name, namespace+"/"), "")
		for _, key := range []string{kind + " " + namespace + "/" + name, namespace + "/" + name} {
			named[key] = cmp.Or(named[key], w)
		}
		for _, p := range w.pods {
			named["Pod "+p.name] = w
		}
		inNamespace[namespace] = append(inNamespace[namespace], w)
	}
	taken := map[string]bool{}
	for _, m := range r.order {
		if w := cmp.Or(named[m.end.Kind+" "+m.end.String()], named[m.end.String()]); w != nil {
			m.name, taken[w.name] = w.name, true
		}
	}
	for _, m := range r.order {
		if m.name != "" {
			continue
		}
		if w := r.successor(m, inNamespace[m.end.Namespace], taken); w != nil {
			m.name, taken[w.name] = w.name, true
			if m.end.Kind != "Pod" {
				r.notes = append(r.notes, fmt.Sprintf("%s of the recording is %s of the input", m.end, w.id))
			}
		}
	}
	suspects := map[string][]string{}
	for _, w := range r.workloads {
		p := w.pods[0]
		if !taken[w.name] && !p.kind.hostNetwork && !r.isRunning(w) {
			suspects[p.Namespace] = append(suspects[p.Namespace], w.name)
		}
	}
	for _, m := range r.order {
		if m.name == "" && !r.asIs {
			m.suspects = suspects[m.end.Namespace]
		}
	}
}

// isRunning reports whether the Pods of a workload come from a real cluster, and not from a manifest.
func (r *replay) isRunning(w *workload) bool {
	return len(w.pods[0].given) > 0 || r.Plan.IsFromCluster(w.id) || r.Plan.IsFromCluster("Pod "+w.pods[0].name)
}

// successor returns the workload of the input that a workload of the recording has become, or nil.
func (r *replay) successor(m *match, candidates []*workload, taken map[string]bool) *workload {
	var had labels.Set
	if m.real != nil {
		had = stableLabels(m.real.Labels)
	}
	var selectors []labels.Selector
	for _, u := range r.uses {
		namespace, name, _ := strings.Cut(u.Service, "/")
		if u.to != m || namespace != m.end.Namespace {
			continue
		}
		o, _ := r.world.Kube.Get(kube.KindService, namespace, name)
		if svc, ok := o.(*corev1.Service); ok && len(svc.Spec.Selector) > 0 {
			selectors = append(selectors, labels.SelectorFromValidatedSet(svc.Spec.Selector))
		}
	}
	var likely []*workload
	for _, w := range candidates {
		has := stableLabels(w.labels())
		behind := slices.ContainsFunc(selectors, func(s labels.Selector) bool { return s.Matches(w.labels()) })
		switch alike := len(had) > 0 && len(has) > 0; {
		case alike && maps.Equal(had, has):
			return w
		case taken[w.name] || r.isRunning(w) && m.end.Kind != "Pod" || r.asIs && m.real != nil && behind:
		case behind, alike && (had.AsSelector().Matches(has) || has.AsSelector().Matches(had)):
			likely = append(likely, w)
		}
	}
	if len(likely) != 1 {
		return nil
	}
	return likely[0]
}

// labels returns the labels that all Pods of a workload have.
func (w *workload) labels() labels.Set {
	common := labels.Merge(w.pods[0].Labels, nil)
	for _, p := range w.pods[1:] {
		maps.DeleteFunc(common, func(k, v string) bool { return p.Labels[k] != v || !labels.Set(p.Labels).Has(k) })
	}
	return common
}

// stableLabels returns the labels that do not change from Pod to Pod, or with each release.
func stableLabels(all map[string]string) labels.Set {
	out := labels.Merge(all, nil)
	maps.DeleteFunc(out, func(key, _ string) bool {
		switch key {
		case podNameLabel, podIndexLabel, "pod-template-generation", "controller-uid", "job-name", "helm.sh/chart",
			"chart", "app.kubernetes.io/version", "tags.datadoghq.com/version", "towtank/workload", "deployment",
			"topology.kubernetes.io/zone", "topology.kubernetes.io/region":
			return true
		}
		return strings.HasPrefix(key, "batch.kubernetes.io/") || slices.ContainsFunc(
			[]string{"hash", "checksum", "revision"}, func(word string) bool { return strings.HasSuffix(key, word) })
	})
	return out
}

// labelNamespaces creates the namespaces of the recording that the input does not describe, with their real labels.
func (r *replay) labelNamespaces() {
	var data []byte
	done := map[string]bool{}
	for _, m := range r.order {
		name := m.end.Namespace
		if m.real == nil || len(m.real.NamespaceLabels) == 0 || done[name] || r.Plan.Objects["Namespace "+name] != nil {
			continue
		}
		done[name] = true
		text, _ := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "Namespace", // it is plain data
			"metadata": map[string]any{"name": name, "labels": m.real.NamespaceLabels}})
		data = append(append(data, text...), '\n')
	}
	if data != nil {
		file := lang.Manifest{Name: "namespaces.json", Data: data}
		r.do(lang.Apply{File: file.Name}, file)
		r.do(lang.Settle{})
		r.read()
	}
}

// invite starts a guest for each workload that the input lacks, and whose labels are known.
func (r *replay) invite() {
	h := &neighbourhood{}
	for i, m := range r.order {
		n := &neighbour{namespace: m.end.Namespace, name: fmt.Sprint("seen-", i), title: m.end.String(),
			standsFor: m.end.String(), server: true}
		switch {
		case m.name != "":
			continue
		case m.real != nil:
			n.labels = m.real.Labels
		case m.end.Namespace == dnsNamespace && (m.end.Workload == "coredns" || m.end.Workload == "kube-dns"):
			n.labels = dnsLabels
		default:
			continue
		}
		if slices.ContainsFunc(h.list, func(other *neighbour) bool { return other.standsFor == n.standsFor }) {
			n.standsFor += "." + strings.ToLower(m.end.Kind)
		}
		m.name, m.guest, h.list = n.id(), true, append(h.list, n)
	}
	if len(h.list) > 0 {
		r.moveIn(h)
	}
}

// addReplicas starts a second Pod for each workload that dials itself and has only one, because policies never block a
// Pod from itself. A workload that uses its own Service gets none if it is known to have just one Pod.
func (r *replay) addReplicas() {
	h := &neighbourhood{}
	for _, u := range r.uses {
		m := u.from
		if m == nil || m != u.to || m.replica != nil {
			continue
		}
		i := slices.IndexFunc(r.workloads, func(w *workload) bool { return w.name == m.name })
		if i < 0 {
			continue
		}
		w := r.workloads[i]
		p := w.pods[0]
		isFixed := strings.HasPrefix(w.id, "Pod ") || r.isRunning(w) ||
			r.Plan.Objects[p.object()].Map("spec")["replicas"] != nil
		if len(w.pods) > 1 || p.weight > 1 || p.kind.hostNetwork || u.Service != "" && isFixed {
			continue
		}
		m.replica = &neighbour{namespace: p.Namespace, name: fmt.Sprint("seen-replica-", len(h.list)),
			title: "another Pod of " + w.name, labels: w.labels(), isReplica: true}
		delete(m.replica.labels, podNameLabel)
		delete(m.replica.labels, podIndexLabel)
		h.list = append(h.list, m.replica)
	}
	if len(h.list) > 0 {
		r.moveIn(h)
	}
}

// findListeners notes the ports on which the recording shows that Pods listen, whatever their manifests declare.
func (r *replay) findListeners() {
	running := map[string]bool{}
	for _, w := range r.workloads {
		running[w.name] = r.isRunning(w)
	}
	r.listening = map[listener]bool{}
	for _, u := range r.uses {
		if m := u.to; m != nil && m.name != "" {
			undeclared := m.real != nil && m.real.Ports != nil &&
				!slices.Contains(m.real.Ports, seen.Port{Protocol: u.Protocol, Port: u.Port})
			r.listening[listener{m.name, u.port()}] = undeclared || m.guest || running[m.name] || r.asIs
		}
	}
}

// findProbes marks the connections from the node of a Pod, unless they go to a port that the Pod declares and does not
// probe. Then the client may be a Pod on the node's network, which shares the node only by chance.
func (r *replay) findProbes() {
	for _, u := range r.uses {
		if u.isProbe = u.Local && u.Service == ""; !u.isProbe || u.to == nil || u.to.guest {
			continue
		}
		if w := r.byName[u.to.name]; w != nil {
			p := w.pods[0]
			probed := slices.Concat(r.Plan.Probed[p.object()], r.Plan.Probed["Pod "+p.name])
			u.isProbe = slices.Contains(probed, int(u.Port)) || !serves(p, u.Port, corev1.Protocol(u.Protocol))
		}
	}
}

// listener is a port of a workload.
type listener struct {
	workload string
	port     policy.PortRange
}

// isPodAddress reports whether a bare address belongs to a Pod. The first address of a node's network is the node's.
func (r *replay) isPodAddress(a netip.Addr) bool {
	has := func(p netip.Prefix) bool { return p.Contains(a) }
	return !r.isGateway(a) &&
		(slices.ContainsFunc(r.rec.PodNetworks, has) || slices.ContainsFunc(r.Plan.PodNetworks, has))
}

func (r *replay) isGateway(a netip.Addr) bool {
	is := func(p netip.Prefix) bool { return p.Addr().Next() == a }
	return slices.ContainsFunc(r.Plan.PodNetworks, is) ||
		slices.ContainsFunc(r.rec.Nodes, func(n seen.Node) bool { return slices.ContainsFunc(n.PodCIDRs, is) })
}
