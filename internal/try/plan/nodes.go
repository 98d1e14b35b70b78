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
	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/internal/try/plan/untyped"
	"towtank/sim/kube"
)

// node is a node of the planned cluster.
type node struct {
	name   string
	object *untyped.Object   // nil if the input has no Node object for it
	labels labels.Set        // the labels assumed for a node without an object
	pods   []*untyped.Object // the Pods whose nodeName is this node
	// addresses and podCIDRs are indexed by IP family.
	addresses [2]netip.Addr
	podCIDRs  [2]netip.Prefix
	// hasGivenPodCIDR is set if a Pod CIDR comes from the Node object, or was inferred from the node's Pods.
	hasGivenPodCIDR bool
}

// defaultMaxPods is the kubelet's default limit of Pods per node.
const defaultMaxPods = 110

// findNodes fills in p.nodes from the Node objects, and from the nodeNames of Pods and workloads. If the input has no
// Node object, it also generates as many nodes as the workloads need. It records an error if the cluster exceeds
// MaxNodes or MaxPods.
func (p *Plan) findNodes() {
	byName := map[string]*node{}
	add := func(name string) *node {
		if byName[name] == nil {
			byName[name] = &node{name: name, labels: labels.Set{}}
			p.nodes = append(p.nodes, byName[name])
		}
		return byName[name]
	}
	var unplaced []*untyped.Object
	for _, o := range p.kept {
		field := "spec.nodeName"
		name := o.Pod().Text("spec", "nodeName")
		if o.Is(kube.KindNode) {
			field = "metadata.name"
			name = o.Name
		} else if !o.Is(kube.KindPod) {
			field = "spec.template." + field
		}
		switch {
		case name == "" && o.Pod() != nil && o.Pod().List("spec", "schedulingGates") == nil:
			unplaced = append(unplaced, o)
		case name == "" && !o.Is(kube.KindNode):
		case len(validation.IsDNS1123Subdomain(name)) > 0:
			p.refuse(o, field, "found %q, allowed: the name of a node, of lower case letters, digits, - and .", name)
		case o.Is(kube.KindNode):
			add(name).object = o
		case o.Is(kube.KindPod):
			add(name).pods = append(add(name).pods, o)
		default:
			add(name)
		}
	}
	if !p.hasNodeObjects() {
		p.generateNodes(unplaced, func(name string) *node {
			for k := len(p.nodes) + 1; name == ""; k++ {
				if byName[fmt.Sprint("n", k)] == nil {
					name = fmt.Sprint("n", k)
				}
			}
			return add(name)
		})
	}
	switch file := p.all[0].Manifest.File; {
	case len(p.nodes) > MaxNodes:
		p.errs = append(p.errs, fmt.Errorf("%s: found %d nodes, allowed: %d", file, len(p.nodes), MaxNodes))
	default:
		pods := p.podCount
		for _, o := range unplaced {
			if o.Is(kube.KindDaemonSet) {
				pods += len(p.nodes) - 1
			}
		}
		if pods > MaxPods && len(p.errs) == 0 {
			p.errs = append(p.errs, fmt.Errorf("%s: found %d Pods, allowed: %d", file, pods, MaxPods))
		}
	}
}

// hasNodeObjects reports whether the input has a Node object.
func (p *Plan) hasNodeObjects() bool {
	return slices.ContainsFunc(p.nodes, func(n *node) bool { return n.object != nil })
}

// generateNodes creates enough nodes for the Pods and workloads in the list unplaced, which have no nodeName. The nodes
// get the labels that those Pods require, as far as requiredNodeLabels returns them.
//
// The callback addNode returns the node with a given name, and creates the node if necessary. If the name is empty, the
// callback creates a node with a new name.
func (p *Plan) generateNodes(unplaced []*untyped.Object, addNode func(name string) *node) {
	// need sums up the Pods that require one set of node labels. maxSpread and totalSpread are the largest and the
	// total replica count of the workloads whose Pods must be on different nodes.
	type need struct {
		labels                       labels.Set
		pods, maxSpread, totalSpread int
	}
	needs := map[string]*need{"": {}}
	topology := map[string]bool{}
	for _, o := range unplaced {
		spec := o.Pod().Map("spec")
		nodeLabels := requiredNodeLabels(spec)
		if needs[nodeLabels.String()] == nil {
			needs[nodeLabels.String()] = &need{labels: nodeLabels}
		}
		n := needs[nodeLabels.String()]
		n.pods += o.Replicas()
		spreadTerms := spec.Maps("affinity", "podAntiAffinity", requiredAffinity)
		if p.rollout {
			spreadTerms = append(spreadTerms, hardSpreadConstraints(spec)...)
		}
		if len(spreadTerms) > 0 || usesHostPorts(spec) {
			n.maxSpread, n.totalSpread = max(n.maxSpread, o.Replicas()), n.totalSpread+o.Replicas()
		}
		for _, term := range append(spreadTerms, spec.Maps("affinity", "podAffinity", requiredAffinity)...) {
			if key := term.Text("topologyKey"); key != corev1.LabelHostname &&
				len(validation.IsQualifiedName(key)) == 0 {
				topology[key] = true
			}
		}
	}
	named := len(p.nodes)
	for _, labelText := range slices.Sorted(maps.Keys(needs)) {
		n := needs[labelText]
		// Different workloads may also have to avoid each other. Allow for that with up to 10 nodes.
		count := min(MaxNodes, max((n.pods+defaultMaxPods-1)/defaultMaxPods, n.maxSpread, min(n.totalSpread, 10)))
		if labelText == "" && named == 0 {
			count = max(count, 3)
		} else if labelText == "" {
			count -= named
		}
		if p.rollout {
			count = min(MaxNodes, max(count, n.maxSpread+1, 3)) // a surge or an evicted Pod needs somewhere to go
			if n.maxSpread > 1 {
				p.assume("the input has no Nodes: the cluster has at least %d, one more than its Pods need",
					n.maxSpread+1)
			}
		}
		if p.rollout && topology[corev1.LabelTopologyZone] { // each zone needs a spare node too
			count = min(MaxNodes, zoneCount*max(2, (n.maxSpread+zoneCount-1)/zoneCount+1))
		}
		var names []string
		for range count {
			generated := addNode(n.labels[corev1.LabelHostname])
			maps.Copy(generated.labels, n.labels)
			names = append(names, generated.name)
		}
		names = slices.Compact(names)
		if labelText != "" && len(names) > 0 {
			p.assume("the input has no Nodes: %s is assumed to have %s", strings.Join(names, ", "), labelText)
		}
	}
	p.generatePoolNodes(addNode)
	if p.rollout && topology[corev1.LabelTopologyZone] {
		delete(topology, corev1.LabelTopologyZone)
		p.assignZones()
	}
	for _, key := range slices.Sorted(maps.Keys(topology)) {
		for _, n := range p.nodes {
			n.labels[key] = cmp.Or(n.labels[key], n.name[:min(len(n.name), validation.LabelValueMaxLength)])
		}
		p.assume("the input has no Nodes: each node is assumed to have its own %s", key)
	}
}

const requiredAffinity = "requiredDuringSchedulingIgnoredDuringExecution"

func usesHostPorts(spec untyped.Fields) bool {
	return slices.ContainsFunc(spec.Maps("containers"), func(c untyped.Fields) bool {
		return slices.ContainsFunc(c.Maps("ports"),
			func(p untyped.Fields) bool { return p.Number("hostPort") > 0 || spec["hostNetwork"] == true })
	})
}

// defaultNodeLabels are the labels that a simulated node has unless the input overrides them.
var defaultNodeLabels = labels.Set{
	corev1.LabelOSStable: "linux", corev1.LabelArchStable: "amd64",
	"beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": "amd64",
}

// requiredNodeLabels returns the labels that a generated node gets for the nodeSelector and required node affinity of a
// Pod spec. It returns only labels whose key has a prefix, such as topology.kubernetes.io/zone, because Kubernetes or
// the cloud provider sets those. Other labels are not assumed, because an administrator may forget to set them.
func requiredNodeLabels(spec untyped.Fields) labels.Set {
	require := func(set labels.Set, key string, values ...string) {
		if len(values) == 0 || !strings.Contains(key, "/") {
			return
		}
		if value, ok := defaultNodeLabels[key]; ok && slices.Contains(values, value) {
			return
		}
		isValid := len(validation.IsQualifiedName(key))+len(validation.IsValidLabelValue(values[0])) == 0
		if isValid && (key != corev1.LabelHostname || len(validation.IsDNS1123Subdomain(values[0])) == 0) {
			set[key] = values[0]
		}
	}
	var required labels.Set // from the term that needs the fewest labels
	for _, term := range spec.Maps("affinity", "nodeAffinity", requiredAffinity, "nodeSelectorTerms") {
		set := labels.Set{}
		for _, e := range append(term.Maps("matchExpressions"), term.Maps("matchFields")...) {
			switch key := e.Text("key"); {
			case e.Text("operator") == "In" && key == "metadata.name":
				require(set, corev1.LabelHostname, e.Texts("values")...)
			case e.Text("operator") == "In":
				require(set, key, e.Texts("values")...)
			case e.Text("operator") == "Exists" && key != corev1.LabelHostname:
				require(set, key, cmp.Or(defaultNodeLabels[key], "true"))
			}
		}
		if required == nil || len(set) < len(required) {
			required = set
		}
	}
	required = labels.Merge(required, nil)
	for key := range spec.Map("nodeSelector") {
		require(required, key, spec.Text("nodeSelector", key))
	}
	return required
}

// writeNodeObject writes the addresses and Pod CIDRs of node n into its Kubernetes Node object. If the input has no
// such object, it creates one and adds it to the simulated cluster. From the object's previous status, only the
// external IPs and the Ready condition are kept.
func (p *Plan) writeNodeObject(n *node) {
	o := n.object
	if o == nil {
		o = &untyped.Object{Kind: string(kube.KindNode), Name: n.name,
			Fields: untyped.Fields{"apiVersion": "v1", "kind": "Node"}}
		p.kept = append(p.kept, o)
		o.EnsureMap("metadata")
		for key, value := range n.labels {
			o.EnsureMap("metadata", "labels")[key] = value
		}
	}
	var addresses, networks, conditions []any
	for family := range n.addresses {
		if a := n.addresses[family]; a.IsValid() {
			addresses = append(addresses, map[string]any{"type": "InternalIP", "address": a.String()})
			networks = append(networks, n.podCIDRs[family].String())
		}
	}
	for _, a := range o.Maps("status", "addresses") {
		if a.Text("type") == "ExternalIP" {
			addresses = append(addresses, map[string]any(a))
		}
	}
	for _, c := range o.Maps("status", "conditions") {
		c.KeepOnly("type", "status")
		if c.Text("type") == "Ready" {
			conditions = append(conditions, map[string]any(c))
		}
	}
	o.EnsureMap("spec").Remove("podCIDR", "providerID", "externalID", "configSource")
	o.Map("spec")["podCIDRs"] = networks
	o.Fields["status"] = map[string]any{"addresses": addresses}
	if conditions != nil {
		o.Map("status")["conditions"] = conditions
	}
}
