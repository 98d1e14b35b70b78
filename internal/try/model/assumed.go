package model

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/bitset"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/kube"
)

// A real cluster has more Pods than any input. If the input has policies, the simulation adds assumed Pods that those
// policies may affect: a Pod in another namespace, the cluster's DNS, and a Pod for each selector that matches nothing.
// Two inputs that are compared get the same assumed Pods.

// AssumedPod is a Pod that the input manifests do not contain. It is assumed to exist so that policies can be tested
// against it.
type AssumedPod struct {
	Namespace, Name         string
	NamespaceLabels, Labels labels.Set
	portNames               []policy.PortRange
	Title                   string
	// Server is set if the Pod is a target as well as a client, because policies select it or restrict connections to
	// it.
	Server bool
	// isPlaceholder is set if the other input of a comparison has real Pods for the same selector. The comparison then
	// uses those Pods and skips this one.
	isPlaceholder bool
	// StandsFor is the name of the workload that the Pod represents: a workload of a recording or, if idleWorkload is
	// set, a workload of the input that has no Pods.
	StandsFor    string
	idleWorkload *plan.Workload
	// IsReplica is set if the Pod was added as a second replica of another workload.
	IsReplica bool
	// Class is set for the example of an AbsentClass. Such a Pod is never started; its verdicts are only computed.
	Class *AbsentClass
}

// Key returns "namespace/name" of the Pod.
func (n *AssumedPod) Key() string { return n.Namespace + "/" + n.Name }

// IsPlaceholder reports whether the workload is an invented Pod that must be ignored when two clusters are compared.
// Such a Pod was invented because a policy's selector matches nothing in one cluster. The selector matches real Pods in
// the other cluster, and the comparison uses those Pods instead. w may be nil.
func (w *Workload) IsPlaceholder() bool {
	return w != nil && w.Assumed != nil && w.Assumed.isPlaceholder
}

// IsReplica reports whether the workload is a Pod that the input manifests do not contain, and that was added to the
// simulation as the second replica of another workload. w may be nil.
func (w *Workload) IsReplica() bool { return w != nil && w.Assumed != nil && w.Assumed.IsReplica }

// ID returns the name by which users refer to the Pod when they write down expected results, such as "dns" or
// "assumed/shop/web".
func (n *AssumedPod) ID() string {
	if n.StandsFor != "" {
		return n.StandsFor
	}
	switch n.Name {
	case DNSName:
		return DNSID
	case OtherNamespacePodName:
		return AssumedPrefix + n.Namespace + "/pod"
	}
	return AssumedPrefix + strings.TrimPrefix(n.Namespace, "assumed-") + "/" + strings.TrimPrefix(n.Name, "assumed-")
}

// Heading returns a short name of the Pod for the headings of the result table.
func (n *AssumedPod) Heading() string {
	switch n.Name {
	case DNSName:
		return "DNS (assumed)"
	case OtherNamespacePodName:
		return "another namespace (assumed)"
	}
	return n.ID()
}

// These are the namespaces and names of two Pods that the simulation adds to test policies: a Pod for the cluster's
// DNS, and a Pod without labels in another namespace.
const (
	otherNamespace        = "other-namespace"
	DNSNamespace          = "kube-system"
	DNSName               = "assumed-dns"
	OtherNamespacePodName = "assumed"
)

// DNSLabels are the labels by which the Pods of the cluster's DNS are recognised.
var DNSLabels = labels.Set{"k8s-app": "kube-dns"}

// maxAssumedPods limits how many Pods are added to the simulation for policy selectors that match no Pod of the input
// manifests.
const maxAssumedPods = 500

// assumedPodFinder collects the Pods that the input manifests do not contain, but that the simulation needs in order to
// test policies.
type assumedPodFinder struct {
	clusters []*Cluster
	list     []*AssumedPod
	byLabels map[string]*AssumedPod
	usedKeys map[string]bool
	// created has the labels of the namespaces that exist only for assumed Pods, by name.
	created map[string]labels.Set
	hasDNS  bool
	skipped int // the number of Pods that were left out because of maxAssumedPods
}

// FindAssumedPods returns the Pods that the input manifests lack, but that must be added to the simulations of the
// given clusters in order to test their policies. These are a Pod in another namespace, Pods for the policy selectors
// that match nothing, and possibly a DNS Pod. The result beyond counts the Pods that were left out because of the limit
// maxAssumedPods.
//
// If a policy restricts egress, or if forceTargets is true, connections to the Pod in another namespace are tested as
// well as connections from it. Only then is the DNS Pod added, and only if a cluster has no DNS Pods.
func FindAssumedPods(clusters []*Cluster, forceTargets bool) (list []*AssumedPod, beyond int) {
	h := &assumedPodFinder{clusters: clusters, byLabels: map[string]*AssumedPod{}, usedKeys: map[string]bool{},
		created: map[string]labels.Set{}}
	restricted := forceTargets || slices.ContainsFunc(clusters, (*Cluster).RestrictsEgress)
	stranger := h.add(h.newNamespace(nil), nil, OtherNamespacePodName)
	stranger.Title = "a Pod in another namespace"
	stranger.Server = restricted
	if restricted && slices.ContainsFunc(clusters, func(c *Cluster) bool { return c.DNSPods().Empty() }) {
		n := h.add(DNSNamespace, DNSLabels, DNSName)
		n.Title = "the cluster's DNS"
		n.Server = true
		h.hasDNS = true
	}
	for _, c := range clusters {
		for _, p := range c.Enforced {
			if p.Subject.Namespace != "" && !c.TestsNamespace(p.Subject.Namespace) {
				continue
			}
			h.assumeEach(c, p.Subject, true, p.Rules[policy.Ingress])
			for d, rules := range p.Rules {
				for _, r := range rules {
					for _, s := range r.Pods {
						if policy.Direction(d) == policy.Egress {
							h.assumeEach(c, s, true, []*policy.Rule{r})
						} else {
							h.assumeEach(c, s, false, nil)
						}
					}
				}
			}
		}
	}
	return h.list, h.skipped
}

// RestrictsEgress reports whether any policy, including those of other network plugins, may restrict egress.
func (c *Cluster) RestrictsEgress() bool {
	return slices.ContainsFunc(c.Enforced, func(p *policy.Policy) bool { return p.Restricts[policy.Egress] }) ||
		!c.UnderForeign.Empty()
}

// assumeEach adds invented Pods to h.list so that selector s has Pods to match in cluster c. It calls h.assume, with
// the same arguments, once for the whole selector. If an "In" expression of the selector lists several values, it also
// calls h.assume once for each value.
func (h *assumedPodFinder) assumeEach(c *Cluster, s *policy.Selector, isTarget bool, rules []*policy.Rule) {
	h.assume(c, s, isTarget, rules)
	for _, narrower := range s.ByValue() {
		h.assume(c, narrower, isTarget, rules)
	}
}

// assume makes sure that h.list has an invented Pod that matches selector s. That Pod gets a container port for each
// named port in the given rules. If isTarget is true, connections to the Pod are tested as well as connections from it.
//
// No Pod is added in these cases:
//   - The selector already matches a Pod of cluster c, or can match no Pod at all.
//   - The selector is meant for the cluster's DNS or for hostNetwork Pods.
//   - h.list already has maxAssumedPods entries.
func (h *assumedPodFinder) assume(c *Cluster, s *policy.Selector, isTarget bool, rules []*policy.Rule) {
	matches := func(namespace string, has labels.Set) bool {
		return s.InNamespace(namespace, c.Namespaces[namespace]) && s.Pods.Matches(has)
	}
	has, ok := policy.Satisfy(s.Pods)
	if !ok || !c.selectedPods(s).Empty() {
		return
	}
	meansDNS := has["k8s-app"] != "" || (isTarget && onlyDNS(rules))
	if matches(DNSNamespace, DNSLabels) && h.hasDNS && meansDNS {
		return
	}
	// A selector that matches hostNetwork Pods is a mistake, which a separate warning reports.
	if !s.Pods.Empty() && slices.ContainsFunc(c.EveryPod,
		func(p *Pod) bool { return p.Network.HostNetwork && matches(p.Namespace, p.Labels) }) {
		return
	}
	namespace, ok := h.namespaceFor(c, s)
	n := h.byLabels[namespace+" "+has.String()]
	switch {
	case !ok:
		return
	case n == nil && len(h.list) == maxAssumedPods:
		h.skipped++
		return
	case n == nil:
		n = h.add(namespace, has, "assumed-"+cmp.Or(slug(has), "pod"))
		n.isPlaceholder = len(has) > 0 &&
			slices.ContainsFunc(h.clusters, func(other *Cluster) bool { return !other.selectedPods(s).Empty() })
	}
	n.Server = n.Server || isTarget
	for _, r := range rules {
		for _, p := range r.Ports {
			if p.Name != "" && !slices.ContainsFunc(n.portNames,
				func(q policy.PortRange) bool { return q.Name == p.Name }) {
				n.portNames = append(n.portNames, p)
			}
		}
	}
}

// onlyDNS reports whether there is at least one rule, and every rule is limited to DNS ports: port 53 or the named
// ports "dns" and "dns-tcp".
func onlyDNS(rules []*policy.Rule) bool {
	other := func(p policy.PortRange) bool {
		return p != policy.Port(53, p.Protocol) && p.Name != "dns" && p.Name != "dns-tcp"
	}
	return len(rules) > 0 &&
		!slices.ContainsFunc(rules, func(r *policy.Rule) bool {
			return len(r.Ports) == 0 ||
				slices.ContainsFunc(r.Ports, other)
		})
}

// add invents a Pod with the given namespace and name, appends the Pod to h.list, and returns it. The argument has
// gives the Pod's labels. If the name is already in use, a number is appended to the name.
func (h *assumedPodFinder) add(namespace string, has labels.Set, name string) *AssumedPod {
	n := &AssumedPod{Namespace: namespace, Name: name, Labels: has, NamespaceLabels: h.created[namespace]}
	for i := 2; h.usedKeys[n.Key()] ||
		slices.ContainsFunc(h.clusters, func(c *Cluster) bool { return c.Pods[n.Key()] != nil }); i++ {
		n.Name = fmt.Sprint(name, "-", i)
	}
	n.Title = "a Pod"
	if len(has) > 0 {
		n.Title += " with " + has.String()
	}
	switch own := h.created[namespace]; {
	case own == nil || own[corev1.LabelMetadataName] != "":
		n.Title += " in namespace " + namespace
	case len(own) == 0:
		n.Title += " in another namespace"
	default:
		n.Title += " in a namespace with " + own.String()
	}
	h.list = append(h.list, n)
	h.byLabels[namespace+" "+has.String()] = n
	h.usedKeys[n.Key()] = true
	return n
}

// namespaceFor returns the namespace in which to create a Pod that must match selector s. It reports false if no
// namespace can match.
//
// If the selector requires namespace labels, namespaceFor prefers a namespace of cluster c with those labels to an
// invented namespace. That way, a comparison of two clusters shows the effect of changing that namespace's labels.
func (h *assumedPodFinder) namespaceFor(c *Cluster, s *policy.Selector) (string, bool) {
	if s.Namespace != "" {
		return s.Namespace, true
	}
	has, ok := policy.Satisfy(s.Namespaces)
	if !ok {
		return "", false
	}
	if name := has[corev1.LabelMetadataName]; name != "" {
		if c.Namespaces[name] == nil && h.created[name] == nil {
			h.created[name] = has
		}
		return name, true
	}
	for _, name := range lists.SortedKeys(c.Namespaces) {
		if len(has) > 0 && s.Namespaces.Matches(c.Namespaces[name]) {
			return name, true
		}
	}
	return h.newNamespace(has), true
}

// newNamespace invents a namespace with exactly the given labels, and returns its name. No cluster has a namespace of
// that name. Calls with the same labels return the same namespace.
func (h *assumedPodFinder) newNamespace(has labels.Set) string {
	base := otherNamespace
	if len(has) > 0 {
		base = "assumed-" + slug(has)
	}
	for i, name := 2, base; ; i, name = i+1, fmt.Sprint(base, "-", i) {
		own, taken := h.created[name]
		if taken && maps.Equal(own, has) {
			return name
		}
		if !taken && !slices.ContainsFunc(h.clusters, func(c *Cluster) bool { return c.Namespaces[name] != nil }) {
			h.created[name] = labels.Merge(has, nil)
			return name
		}
	}
}

// slug turns a set of labels into a lower-case text of at most 40 characters, for use in a name. It uses each label's
// value, or the label's key if the value is uninformative, such as "true".
func slug(has labels.Set) string {
	var words []string
	for _, k := range lists.SortedKeys(has) {
		word := has[k]
		if word == "" || word == "true" || word == "assumed" {
			word = k[strings.LastIndexByte(k, '/')+1:]
		}
		words = append(words, strings.FieldsFunc(strings.ToLower(word),
			func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') })...)
	}
	text := strings.Join(slices.Compact(words), "-")
	return strings.TrimRight(text[:min(len(text), 40)], "-")
}

// firstNamedPort is the first of the port numbers that are invented for the named ports of policy rules. They are used
// for Pods that the input manifests do not contain.
const firstNamedPort = 18080

// Manifest returns the Pod's manifest, with the Pod bound to the given node, as a value that can be encoded as JSON.
func (n *AssumedPod) Manifest(node string) any {
	var ports []kube.PodPort
	for i, p := range n.portNames {
		protocol := cmp.Or(p.Protocol, corev1.ProtocolTCP)
		ports = append(ports, kube.PodPort{Name: p.Name, Port: uint16(firstNamedPort + i), Protocol: protocol})
	}
	spec := corev1.PodSpec{NodeName: node}
	if n.idleWorkload != nil {
		ports = kube.ServedPorts(n.idleWorkload.Pod)
		spec.HostNetwork = n.idleWorkload.Pod.Spec.HostNetwork
	} else if n.Name == DNSName || (n.StandsFor != "" && n.Labels["k8s-app"] == DNSLabels["k8s-app"]) {
		ports = append(ports, kube.PodPort{Name: "dns", Port: 53, Protocol: corev1.ProtocolUDP},
			kube.PodPort{Name: "dns-tcp", Port: 53, Protocol: corev1.ProtocolTCP})
	}
	spec.Containers = []corev1.Container{{Name: "assumed", Image: "assumed"}}
	for i, p := range ports { // two ports may have the same name only in different containers
		spec.Containers = append(spec.Containers, corev1.Container{Name: fmt.Sprint("port-", i), Image: "assumed",
			Ports: []corev1.ContainerPort{{Name: p.Name, ContainerPort: int32(p.Port), Protocol: p.Protocol}}})
	}
	return map[string]any{"apiVersion": "v1", "kind": "Pod", "spec": spec,
		"metadata": map[string]any{"namespace": n.Namespace, "name": n.Name, "labels": labels.Merge(n.Labels, nil),
			"annotations": map[string]string{kube.AssumedAnnotation: "true"}}}
}

// The usual DNS Services of Kubernetes and OpenShift, as "namespace/name".
const (
	DNSService   = "kube-system/kube-dns"
	OpenShiftDNS = "openshift-dns/dns-default"
)

// DNSPorts are port 53/UDP and port 53/TCP, in that order.
var DNSPorts = []policy.PortRange{policy.Port(53, corev1.ProtocolUDP), policy.Port(53, corev1.ProtocolTCP)}

// IsDNS reports whether a workload, which may be nil, is the cluster's DNS.
func (w *Workload) IsDNS() bool {
	return w != nil && len(w.Pods) > 0 && w.Pods[0].Namespace == DNSNamespace &&
		w.Pods[0].Labels["k8s-app"] == DNSLabels["k8s-app"]
}

// AssumedDNS returns a Pod that can be added to the simulation to act as the cluster's DNS. It returns nil if the
// cluster already has DNS Pods.
func (c *Cluster) AssumedDNS() *AssumedPod {
	if !c.DNSPods().Empty() {
		return nil
	}
	return &AssumedPod{Namespace: DNSNamespace, Name: DNSName, Labels: DNSLabels}
}

// DNSPods returns the indexes of the Pods of the cluster's DNS.
func (c *Cluster) DNSPods() bitset.Set {
	return c.selectedPods(policy.NewSelector(DNSNamespace, nil, DNSLabels.AsSelector()))
}

// IsOtherNamespacePod reports whether the workload is the Pod without labels that the simulation adds to represent
// arbitrary Pods of other namespaces. w may be nil.
func (w *Workload) IsOtherNamespacePod() bool {
	return w != nil && w.Assumed != nil && w.Assumed.Name == OtherNamespacePodName
}

// WildcardNamespace returns the namespace whose wildcard also matches this invented workload. For example, if the
// result is "shop", the workload counts as part of "shop/*" in the user's expected results. An invented workload
// represents Pods that the input manifests do not contain.
//
// The result is "" for a workload that users refer to by a name of its own, such as a real workload or the cluster's
// DNS. The result is also "" if the workload's namespace is invented too.
func (w *Workload) WildcardNamespace() string {
	n := w.Assumed
	if n == nil || n.StandsFor != "" || n.Name == DNSName || n.IsReplica || n.NamespaceLabels != nil ||
		(n.Class != nil && n.Class.Selector != nil) {
		return ""
	}
	return n.Namespace
}
