package plan

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/plan/untyped"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// foldAnalysis determines which Pods and nodes are equivalent, so that Plan.fold can omit most of them from the
// simulation.
type foldAnalysis struct {
	*Plan
	// obstacle is the reason why the cluster cannot be folded, or "". keepNodes is set if Pods can be folded, but nodes
	// cannot.
	obstacle  string
	keepNodes bool
	// minNodesPerKind is the number of nodes of each kind that must be kept.
	minNodesPerKind int

	traits      map[*node]*nodeTraits
	nodesByKind map[string][]*node
	nodeOf      map[*untyped.Object]*node // for the Pods that have a nodeName
	classes     []*podClass
	scheduled   []*scheduledWorkload

	blocks            *ipBlocks
	selectsSinglePods bool // a selector uses one of perPodLabels
	byLabel           map[string][]*untyped.Object
	// local has the Pods and workloads behind Services that prefer or require endpoints near the client.
	local map[*untyped.Object]locality
	// referencedIPs is the set of addresses that Services, endpoints and Egresses refer to.
	referencedIPs map[netip.Addr]bool
	// podFacts has a text for each Pod ID that encodes the Pod's state and the Services that it is configured to use.
	podFacts map[string]string
}

// nodeTraits holds the facts that decide whether two nodes are interchangeable. Nodes are compared by three string
// fields, each stricter than the one before: verdictKey, hostVerdictKey and kind. Nodes that are equal in one of these
// fields are also equal in the earlier ones.
type nodeTraits struct {
	// Two nodes have the same verdictKey if a Pod gets the same verdicts on both. hostVerdictKey is the equivalent for
	// hostNetwork Pods.
	verdictKey, hostVerdictKey string
	// kind is equal for two nodes if one can replace the other.
	kind string
	// pinned is set if the addresses of the node's Pods must not change.
	pinned bool
	typed  *corev1.Node
	ready  bool
}

// podClass is a group of equivalent Pods: policies and Services treat them all alike. Only Pods with a nodeName are
// grouped. The Pods are sorted by name.
type podClass struct {
	pods []*untyped.Object
	// placementMatters is set if other Pods or external clients are affected by which nodes run these Pods.
	placementMatters bool
}

// scheduledWorkload is an object whose Pods the simulated cluster places on nodes. It is either a workload, such as a
// Deployment, or a single Pod that has no nodeName.
type scheduledWorkload struct {
	*untyped.Object
	fits         []*node
	keptReplicas int // the number of replicas after folding
}

type locality struct{ internal, external, hinted bool }

func newFoldAnalysis(p *Plan) *foldAnalysis {
	s := &foldAnalysis{
		Plan:            p,
		minNodesPerKind: nodesPerKind,
		traits:          map[*node]*nodeTraits{},
		nodeOf:          map[*untyped.Object]*node{},
		blocks:          newIPBlocks(),
		byLabel:         map[string][]*untyped.Object{},
		local:           map[*untyped.Object]locality{},
		referencedIPs:   map[netip.Addr]bool{},
		podFacts:        map[string]string{},
	}
	for _, stage := range []func(){
		s.index, s.readPolicies, s.readServices, s.findScheduled, s.computeNodeKeys, s.findClasses, s.checkScheduled,
	} {
		stage()
		if s.obstacle != "" {
			break
		}
	}
	return s
}

func (s *foldAnalysis) giveUp(o *untyped.Object, why string) {
	s.obstacle = cmp.Or(s.obstacle, cmp.Or(s.InputIDs[o.ID()], o.ID())+" "+why)
}

func labelKey(namespace, key, value string) string { return namespace + "/" + key + "=" + value }

func (s *foldAnalysis) index() {
	for _, n := range s.nodes {
		t := &nodeTraits{typed: &corev1.Node{}, ready: true}
		if n.object != nil {
			t.typed = untyped.DecodeAs[corev1.Node](n.object.Fields)
		}
		t.typed.Name = n.name
		usual := labels.Merge(defaultNodeLabels, labels.Set{corev1.LabelHostname: n.name})
		t.typed.Labels = labels.Merge(labels.Merge(usual, n.labels), t.typed.Labels)
		for _, c := range t.typed.Status.Conditions {
			t.ready = c.Status == corev1.ConditionTrue // writeNodeObject has kept only the Ready condition
		}
		s.traits[n] = t
		for _, pod := range n.pods {
			s.nodeOf[pod] = n
		}
	}
	for _, o := range s.kept {
		has := o.Pod().Map("metadata", "labels")
		for key := range has {
			at := labelKey(o.Namespace, key, has.Text(key))
			s.byLabel[at] = append(s.byLabel[at], o)
		}
		if o.Is(kube.KindIPPool) {
			s.giveUp(o, "gives Pods their addresses")
		}
		s.keepNodes = s.keepNodes || o.Is(kube.KindEgress, kube.KindExternalIPPool)
	}
	for _, r := range s.referencedAddresses() {
		s.referencedIPs[r.first] = true
	}
	for _, step := range s.podStateSteps {
		ref := podOfStep(step)
		s.podFacts["Pod "+ref.Namespace+"/"+ref.Name] += fmt.Sprintf("%T ", step)
	}
	for _, n := range s.Needs {
		s.podFacts[n.WorkloadID] += fmt.Sprintln(n.Namespace, n.Service, n.Port)
	}
}

// usesPerPodLabel reports whether a decoded JSON value mentions a label that differs between the Pods of one workload.
// It looks for the entries of perPodLabels in map keys and strings, at any depth.
func usesPerPodLabel(part any) bool {
	switch v := part.(type) {
	case map[string]any:
		for key, value := range v {
			if slices.Contains(perPodLabels, key) || usesPerPodLabel(value) {
				return true
			}
		}
	case []any:
		return slices.ContainsFunc(v, usesPerPodLabel)
	case string:
		return slices.Contains(perPodLabels, v)
	}
	return false
}

func (s *foldAnalysis) readPolicies() {
	selectors := map[string]bool{}
	for _, f := range s.Foreign {
		for _, p := range f.Computed {
			for _, r := range slices.Concat(p.Rules[:]...) {
				for _, network := range r.Networks.Prefixes() {
					s.blocks.add(network.String())
				}
			}
		}
	}
	for _, o := range s.kept {
		if !o.Is(kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindService, kube.KindEgress) {
			continue
		}
		s.selectsSinglePods = s.selectsSinglePods || usesPerPodLabel(o.Fields["spec"])
		for _, rule := range slices.Concat(o.Maps("spec", "ingress"), o.Maps("spec", "egress")) {
			for _, peer := range slices.Concat(rule.Maps("from"), rule.Maps("to")) {
				s.blocks.add(peer.Text("ipBlock", "cidr"))
				s.blocks.add(peer.Texts("ipBlock", "except")...)
				s.blocks.add(peer.Texts("networks")...)
				if selector := peer.Map("nodes"); selector != nil && !selectors[untyped.AsJSON(selector)] {
					selectors[untyped.AsJSON(selector)] = true
					s.markSelectedNodes(selector, len(selectors))
				}
			}
		}
	}
}

func (s *foldAnalysis) markSelectedNodes(selector untyped.Fields, number int) {
	selects := labelSelector(selector, podLabel)
	for _, t := range s.traits {
		if selects(selectorSubject{podLabels: t.typed.Labels}) {
			t.hostVerdictKey += fmt.Sprint(" peer", number)
		}
	}
}

// backends returns the Pods and workloads that a Service may select.
func (s *foldAnalysis) backends(svc *untyped.Object) []*untyped.Object {
	selector := maps.Clone(svc.Map("spec", "selector"))
	if len(selector) == 0 {
		return nil
	}
	selector.Remove(perPodLabels...)
	selector.Remove("pod-template-hash")
	candidates := s.kept
	for key := range selector {
		if list := s.byLabel[labelKey(svc.Namespace, key, selector.Text(key))]; len(list) < len(candidates) {
			candidates = list
		}
	}
	return slices.DeleteFunc(slices.Clone(candidates), func(o *untyped.Object) bool {
		return o.Pod() == nil || o.Namespace != svc.Namespace ||
			!untyped.Selects(selector, o.Pod().Map("metadata", "labels"))
	})
}

func (s *foldAnalysis) hasZones() bool {
	return slices.ContainsFunc(s.nodes, func(n *node) bool {
		return s.traits[n].typed.Labels[corev1.LabelTopologyZone] != ""
	})
}

func (s *foldAnalysis) readServices() {
	zoned := s.hasZones()
	for _, svc := range s.kept {
		for _, e := range svc.Maps("endpoints") {
			if e["hints"] != nil {
				s.giveUp(svc, "has hints of its own")
			}
		}
		if !svc.Is(kube.KindService) {
			continue
		}
		distribution := svc.Text("spec", "trafficDistribution")
		mode := svc.Text("metadata", "annotations", corev1.AnnotationTopologyMode)
		sameNode := distribution == corev1.ServiceTrafficDistributionPreferSameNode
		wanted := locality{
			internal: svc.Text("spec", "internalTrafficPolicy") == "Local",
			external: svc.Text("spec", "externalTrafficPolicy") == "Local",
			hinted:   sameNode || (zoned && distribution+mode != ""),
		}
		switch {
		case wanted == locality{}:
			continue
		case len(svc.Map("spec", "selector")) == 0, wanted.external && s.keepNodes:
			s.giveUp(svc, "depends on the nodes of its endpoints")
		}
		replicas := 0
		for _, o := range s.backends(svc) {
			previous := s.local[o]
			s.local[o] = locality{
				internal: previous.internal || wanted.internal,
				external: previous.external || wanted.external,
				hinted:   previous.hinted || wanted.hinted,
			}
			if s.nodeOf[o] != nil || o.Is(kube.KindDaemonSet) || o.Pod().List("spec", "schedulingGates") != nil {
				continue
			}
			replicas += o.Replicas()
			if wanted.internal || wanted.hinted {
				s.giveUp(svc, "depends on the nodes of its endpoints")
			}
		}
		s.minNodesPerKind = max(s.minNodesPerKind, replicas+1) // if some node has no endpoint, keep one such node
	}
}

// findScheduled fills in s.scheduled with the workloads, and with the Pods that have no nodeName. It skips those with
// schedulingGates. For each entry, it determines the nodes on which the Pods can run, and the number of replicas to
// simulate. Nodes that accept different workloads are marked as not interchangeable.
func (s *foldAnalysis) findScheduled() {
	fitting := map[string][]*node{}
	replicasByKey := map[string]int{}
	ports := 0
	total := 0
	for _, o := range s.kept {
		spec := o.Pod().Map("spec")
		if spec == nil || s.nodeOf[o] != nil || spec.List("schedulingGates") != nil {
			continue
		}
		daemon := o.Is(kube.KindDaemonSet)
		constraints := untyped.Fields{
			"nodeName": spec["nodeName"], "nodeSelector": spec["nodeSelector"], "tolerations": spec["tolerations"],
			"affinity": untyped.Fields{"nodeAffinity": spec.Map("affinity", "nodeAffinity")},
		}
		key := untyped.AsJSON(daemon, constraints)
		if _, known := fitting[key]; !known {
			fitting[key] = s.fittingNodes(untyped.DecodeAs[corev1.PodSpec](constraints), daemon, len(fitting))
		}
		w := &scheduledWorkload{Object: o, fits: fitting[key], keptReplicas: min(o.Replicas(), podsPerClass)}
		s.scheduled = append(s.scheduled, w)
		hasAntiAffinity := len(spec.List("affinity", "podAntiAffinity", requiredAffinity)) > 0
		replicasDiffer := s.selectsSinglePods && o.Is(kube.KindStatefulSet)
		if hasAntiAffinity || usesHostPorts(spec) || s.local[o].external || replicasDiffer {
			w.keptReplicas = o.Replicas()
		}
		if hasAntiAffinity {
			s.minNodesPerKind = max(s.minNodesPerKind, w.keptReplicas)
		}
		if usesHostPorts(spec) && !daemon {
			ports += w.keptReplicas
		}
		replicasByKey[key] += o.Replicas()
		total += o.Replicas()
		if o.Replicas() > kube.MaxReplicas {
			s.giveUp(o, "has too many replicas") // the API server reports it
		}
	}
	s.minNodesPerKind = max(s.minNodesPerKind, ports)
	s.checkPodCapacity(fitting, replicasByKey, total)
}

// fittingNodes returns the nodes on which a Pod with the given spec can run. The flag daemon is true for a DaemonSet's
// Pod, which can also run on a node that is not ready.
//
// The number constraintID identifies the spec's scheduling constraints. It is appended to nodeTraits.kind of each
// returned node, so that these nodes are never considered interchangeable with the other nodes.
func (s *foldAnalysis) fittingNodes(spec *corev1.PodSpec, daemon bool, constraintID int) (out []*node) {
	for _, n := range s.nodes {
		t := s.traits[n]
		isCandidate := spec.NodeName == "" && (daemon || t.ready)
		if spec.NodeName == n.name || (isCandidate && kube.Admits(t.typed, spec, daemon)) {
			out = append(out, n)
			t.kind += fmt.Sprint(" fits", constraintID)
		}
	}
	return out
}

// checkPodCapacity checks whether nodes may run out of Pod addresses. If so, it records that in s.obstacle, and the
// cluster is simulated at full size, because omitting Pods would hide the problem.
//
// Both maps are keyed by a set of scheduling constraints. The map fitting has the nodes that meet the constraints, and
// replicasByKey has the number of Pods that have the constraints. The argument total is the sum of those numbers.
func (s *foldAnalysis) checkPodCapacity(fitting map[string][]*node, replicasByKey map[string]int, total int) {
	room := func(nodes []*node) (free int) {
		for _, n := range nodes {
			free += max(0, podCapacity(n)-len(n.pods))
		}
		return free
	}
	open := map[*node]bool{}
	full := false
	for key, nodes := range fitting {
		full = full || (len(nodes) > 0 && replicasByKey[key] > room(nodes))
		for _, n := range nodes {
			open[n] = true
		}
	}
	if full || (len(open) > 0 && total > room(slices.Collect(maps.Keys(open)))) ||
		slices.ContainsFunc(s.nodes, func(n *node) bool { return len(n.pods) > podCapacity(n) }) {
		s.obstacle = cmp.Or(s.obstacle, "nodes may run out of Pod addresses")
	}
}

// computeNodeKeys builds the strings in each node's nodeTraits that decide which nodes are interchangeable. The strings
// encode the properties that affect the connections of a node's Pods. Examples are the node's readiness, its local
// Service endpoints, and the policy ipBlocks that contain its addresses. It also sets nodeTraits.pinned for the nodes
// whose Pod addresses must not change.
func (s *foldAnalysis) computeNodeKeys() {
	near := map[*node][]string{}
	hinted := false
	for _, o := range s.kept {
		if local, n := s.local[o], s.nodeOf[o]; n != nil && (local.internal || local.hinted) {
			near[n] = append(near[n], s.podKey(o))
		}
		hinted = hinted || s.local[o].hinted
	}
	for _, w := range s.scheduled {
		if local := s.local[w.Object]; local.internal || local.hinted {
			for _, n := range w.fits {
				near[n] = append(near[n], w.ID())
			}
		}
	}
	for _, n := range s.nodes {
		t := s.traits[n]
		slices.Sort(near[n])
		t.verdictKey = fmt.Sprint(t.ready, t.typed.Labels[corev1.LabelOSStable] == "windows", slices.Compact(near[n]))
		if hinted {
			t.verdictKey += " zone " + t.typed.Labels[corev1.LabelTopologyZone]
		}
		for _, network := range n.podCIDRs {
			if !network.IsValid() || !n.hasGivenPodCIDR {
				continue
			}
			t.verdictKey += " " + s.blocks.longestMatch(network.Addr()).String()
			t.pinned = t.pinned || s.blocks.splits(network)
			for a := range s.referencedIPs {
				t.pinned = t.pinned || network.Contains(a)
			}
		}
		for _, a := range s.NodeAddresses[n.name] {
			t.hostVerdictKey += " " + s.blocks.longestMatch(a).String()
			serves := slices.ContainsFunc(s.APIServer, func(at netip.AddrPort) bool { return at.Addr() == a })
			if serves || s.referencedIPs[a] {
				t.hostVerdictKey += " " + a.String()
			}
		}
		t.hostVerdictKey += " " + t.verdictKey
		t.kind += untyped.AsJSON(t.hostVerdictKey, t.typed.Spec.Unschedulable, t.typed.Annotations)
		for _, taint := range t.typed.Spec.Taints {
			t.kind += " " + taint.ToString()
		}
	}
}

// podKey returns a key for grouping equivalent Pods. Two Pods get the same key if they have the same owner, and differ
// only in details that affect no connection, such as their names. Their nodes are not compared, and their IP addresses
// only need to match the same ipBlocks of policies. A Pod without an owner has a unique key.
func (s *foldAnalysis) podKey(pod *untyped.Object) string {
	id, owner := pod.ID(), s.InputIDs[pod.ID()]
	podLabels := maps.Clone(pod.Map("metadata", "labels"))
	spec := maps.Clone(pod.Map("spec"))
	if owner != "" && !s.selectsSinglePods {
		podLabels.Remove(perPodLabels...)
	}
	// Never fold a bare Pod: a comparison matches it by name, and its labels may differ in the other input.
	if owner == "" {
		owner = id
	}
	spec.Remove("nodeName", "hostname", "affinity")
	annotations := maps.Clone(pod.Map("metadata", "annotations"))
	annotations.Remove(kubelet.AddressesAnnotation)
	w := s.Workload(id)
	var blocks []netip.Prefix
	for _, a := range w.Addresses {
		blocks = append(blocks, s.blocks.longestMatch(a))
	}
	return untyped.AsJSON(pod.Namespace, owner, podLabels, spec, fmt.Sprint(annotations), s.podFacts[id],
		w.Resolvers, w.OwnResolver, blocks, w.HasAssumedPorts, w.NeverReady)
}

func (s *foldAnalysis) findClasses() {
	byKey := map[string]*podClass{}
	bound := map[*node][]string{}
	pods := slices.SortedFunc(maps.Keys(s.nodeOf), func(a, b *untyped.Object) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})
	isAddressed := func(a netip.Addr) bool { return s.referencedIPs[a] }
	for _, pod := range pods {
		n, spec := s.nodeOf[pod], pod.Map("spec")
		t := s.traits[n]
		key := s.podKey(pod) + t.verdictKey
		if s.local[pod].hinted || (spec["hostNetwork"] != true &&
			slices.ContainsFunc(s.Workload(pod.ID()).Addresses, isAddressed)) {
			key = pod.ID()
			t.pinned = true
		}
		c := byKey[key]
		if c == nil {
			usesNodeNetwork := spec["hostNetwork"] == true || usesHostPorts(spec)
			c = &podClass{placementMatters: usesNodeNetwork || s.local[pod] != locality{}}
			byKey[key] = c
			s.classes = append(s.classes, c)
		}
		c.pods = append(c.pods, pod)
		if c.placementMatters {
			bound[n] = append(bound[n], c.pods[0].ID())
		}
	}
	for _, n := range s.nodes {
		t := s.traits[n]
		slices.Sort(bound[n])
		t.kind += fmt.Sprint(bound[n])
		if t.pinned {
			t.kind += " " + n.name
		}
	}
}

// checkScheduled checks whether the scheduler's choice of nodes could affect which connections succeed. If so, it
// records the reason in s.obstacle, and the cluster is simulated at full size. The choice matters if a Pod can run on
// nodes that policies or Services treat differently. It also matters with a required podAffinity, or a required
// podAntiAffinity to other workloads.
//
// In addition, checkScheduled marks nodes as not interchangeable if they differ in a label that a required
// podAntiAffinity uses as its topologyKey. Labels that hold the node's own name do not count.
func (s *foldAnalysis) checkScheduled() {
	if len(s.scheduled) == 0 {
		return
	}
	topology := map[string]bool{}
	for _, w := range s.scheduled {
		spec := w.Pod().Map("spec")
		if len(spec.List("affinity", "podAffinity", requiredAffinity)) > 0 {
			s.giveUp(w.Object, "has a required podAffinity")
		}
		for _, term := range spec.Maps("affinity", "podAntiAffinity", requiredAffinity) {
			topology[term.Text("topologyKey")] = true
		}
		verdictKey := func(n *node) string {
			if spec["hostNetwork"] == true {
				return s.traits[n].hostVerdictKey
			}
			return s.traits[n].verdictKey
		}
		if !w.Is(kube.KindDaemonSet) && slices.ContainsFunc(w.fits, func(n *node) bool {
			return verdictKey(n) != verdictKey(w.fits[0]) || s.traits[n].pinned
		}) {
			s.giveUp(w.Object, "can run on nodes that policies or Services treat differently")
		}
	}
	owners := map[string]string{}
	for _, o := range s.kept {
		for _, term := range o.Pod().Maps("spec", "affinity", "podAntiAffinity", requiredAffinity) {
			if !s.selectsOnlyOwnWorkload(o, term, owners) {
				s.giveUp(o, "has a required podAntiAffinity to other workloads")
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(topology)) {
		for _, n := range s.nodes {
			t := s.traits[n]
			value, has := t.typed.Labels[key]
			if key == corev1.LabelHostname || value == n.name {
				value = "" // each node is its own topology domain
			}
			t.kind += fmt.Sprint(" ", has, value)
		}
	}
}

// selectsOnlyOwnWorkload reports whether an affinity term of the Pod or workload o can match only Pods of the same
// workload. That is the case if the term has no namespaces and no namespaceSelector, and requires a label that only
// this workload has.
//
// The map ownerCache saves work between calls. It maps a label to the ID of the only workload that has the label, or to
// "several" if there is more than one.
func (s *foldAnalysis) selectsOnlyOwnWorkload(o *untyped.Object, term untyped.Fields,
	ownerCache map[string]string) bool {
	if term["namespaces"] != nil || term["namespaceSelector"] != nil {
		return false
	}
	ownerOf := func(o *untyped.Object) string { return cmp.Or(s.InputIDs[o.ID()], o.ID()) }
	var required []string
	for key := range term.Map("labelSelector", "matchLabels") {
		required = append(required, labelKey(o.Namespace, key, term.Text("labelSelector", "matchLabels", key)))
	}
	for _, e := range term.Maps("labelSelector", "matchExpressions") {
		if values := e.Texts("values"); e.Text("operator") == "In" && len(values) == 1 {
			required = append(required, labelKey(o.Namespace, e.Text("key"), values[0]))
		}
	}
	return slices.ContainsFunc(required, func(label string) bool {
		if list := s.byLabel[label]; ownerCache[label] == "" && len(list) > 0 {
			ownerCache[label] = ownerOf(list[0])
			hasOtherOwner := func(other *untyped.Object) bool { return ownerOf(other) != ownerCache[label] }
			if slices.ContainsFunc(list, hasOtherOwner) {
				ownerCache[label] = "several"
			}
		}
		return ownerCache[label] == ownerOf(o)
	})
}
