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
	"towtank/internal/try/lists"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// A real cluster has more Pods than any input. If the input has policies, those that they may affect are assumed: one
// in another namespace, the cluster's DNS, and one for each selector that matches nothing. Two inputs that are
// compared get the same ones.

// Neighbour is an assumed Pod.
type Neighbour struct {
	Namespace, Name         string
	NamespaceLabels, Labels labels.Set
	portNames               []policy.PortRange
	Title                   string
	// Server is set if it is dialled, too: policies select it, or restrict what may dial it.
	Server bool
	// isPlaceholder is set if the other one of two inputs has real Pods in its place. Then they are compared, and it is not.
	isPlaceholder bool
	// StandsFor names the workload that the Pod is there for: one of a recording, or with idle, one of the input.
	StandsFor    string
	idleWorkload *plan.Workload
	// IsReplica is set if it is there as a second Pod of such a workload.
	IsReplica bool
	// Class is set if the Pod is not started, and only the sets know it.
	Class *AbsentClass
}

func (n *Neighbour) Key() string { return n.Namespace + "/" + n.Name }

func (w *Workload) IsTwin() bool { return w != nil && w.Assumed != nil && w.Assumed.isPlaceholder }

func (w *Workload) IsReplica() bool { return w != nil && w.Assumed != nil && w.Assumed.IsReplica }

// ID names an assumed Pod in a file of expectations.
func (n *Neighbour) ID() string {
	if n.StandsFor != "" {
		return n.StandsFor
	}
	switch n.Name {
	case DNSName:
		return DNSID
	case StrangerName:
		return AssumedPrefix + n.Namespace + "/pod"
	}
	return AssumedPrefix + strings.TrimPrefix(n.Namespace, "assumed-") + "/" + strings.TrimPrefix(n.Name, "assumed-")
}

// Heading names an assumed Pod where there is little room.
func (n *Neighbour) Heading() string {
	switch n.Name {
	case DNSName:
		return "DNS (assumed)"
	case StrangerName:
		return "another namespace (assumed)"
	}
	return n.ID()
}

const (
	otherNamespace = "other-namespace"
	DNSNamespace   = "kube-system"
	DNSName        = "assumed-dns"
	StrangerName   = "assumed"
)

var DNSLabels = labels.Set{"k8s-app": "kube-dns"}

// maxAssumedPods is how many Pods are assumed at most.
const maxAssumedPods = 500

// assumedPodFinder collects the Pods to assume.
type assumedPodFinder struct {
	clusters []*Cluster
	list     []*Neighbour
	byLabels map[string]*Neighbour
	usedKeys map[string]bool
	// created has the labels of the namespaces that only assumed Pods are in.
	created map[string]labels.Set
	hasDNS  bool
	skipped int // how many are not assumed, because there are too many
}

// FindNeighbours returns the Pods to assume, and how many more there would be without maxAssumedPods. With servers, it
// includes those that are only dialled, even if no policy restricts egress.
func FindNeighbours(clusters []*Cluster, servers bool) (list []*Neighbour, beyond int) {
	h := &assumedPodFinder{clusters: clusters, byLabels: map[string]*Neighbour{}, usedKeys: map[string]bool{},
		created: map[string]labels.Set{}}
	restricted := servers || slices.ContainsFunc(clusters, (*Cluster).RestrictsEgress)
	stranger := h.add(h.newNamespace(nil), nil, StrangerName)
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
			if p.Subject.Namespace != "" && !c.Tried(p.Subject.Namespace) {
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

// RestrictsEgress reports whether some policy may stop connections at their client.
func (c *Cluster) RestrictsEgress() bool {
	return slices.ContainsFunc(c.Enforced, func(p *policy.Policy) bool { return p.Restricts[policy.Egress] }) ||
		!c.UnderForeign.Empty()
}

// assumeEach is assume for a selection, and for each value that one of its expressions lists.
func (h *assumedPodFinder) assumeEach(c *Cluster, s *policy.Selector, server bool, rules []*policy.Rule) {
	h.assume(c, s, server, rules)
	for _, narrower := range s.ByValue() {
		h.assume(c, narrower, server, rules)
	}
}

// assume adds a Pod for a selection that takes none in a cluster. A server has the ports that the rules name.
func (h *assumedPodFinder) assume(c *Cluster, s *policy.Selector, server bool, rules []*policy.Rule) {
	matches := func(namespace string, has labels.Set) bool {
		return s.InNamespace(namespace, c.Namespaces[namespace]) && s.Pods.Matches(has)
	}
	has, ok := policy.Satisfy(s.Pods)
	if !ok || !c.selectedPods(s).Empty() || (matches(DNSNamespace, DNSLabels) && h.hasDNS &&
		(has["k8s-app"] != "" || (server && onlyDNS(rules)))) {
		return
	}
	// A selector for Pods on their node's network is a mistake, of which there is a warning.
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
	n.Server = n.Server || server
	for _, r := range rules {
		for _, p := range r.Ports {
			if p.Name != "" && !slices.ContainsFunc(n.portNames,
				func(q policy.PortRange) bool { return q.Name == p.Name }) {
				n.portNames = append(n.portNames, p)
			}
		}
	}
}

// onlyDNS reports whether some rules name the ports of DNS, and no others.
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

func (h *assumedPodFinder) add(namespace string, has labels.Set, name string) *Neighbour {
	n := &Neighbour{Namespace: namespace, Name: name, Labels: has, NamespaceLabels: h.created[namespace]}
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
	h.list, h.byLabels[namespace+" "+has.String()], h.usedKeys[n.Key()] = append(h.list, n), n, true
	return n
}

// namespaceFor returns where to assume the Pod of a selection, and reports whether any namespace will do. One of the
// input comes first, if the selector asks for labels that it has, so that a change of these labels shows.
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
	for _, name := range lists.Sorted(c.Namespaces) {
		if len(has) > 0 && s.Namespaces.Matches(c.Namespaces[name]) {
			return name, true
		}
	}
	return h.newNamespace(has), true
}

// newNamespace returns a namespace that has these labels, and that no input has.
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

// slug makes a part of a name of the values of some labels.
func slug(has labels.Set) string {
	var words []string
	for _, k := range lists.Sorted(has) {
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

// firstNamedPort is where the numbers begin that assumed Pods have for ports which rules give by name.
const firstNamedPort = 18080

// Manifest returns an assumed Pod as an object.
func (n *Neighbour) Manifest(node string) any {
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

const (
	DNSService   = "kube-system/kube-dns"
	OpenShiftDNS = "openshift-dns/dns-default"
)

var DNSPorts = []policy.PortRange{policy.Port(53, corev1.ProtocolUDP), policy.Port(53, corev1.ProtocolTCP)}

// IsDNS reports whether a workload, which may be nil, is the cluster's DNS.
func (w *Workload) IsDNS() bool {
	return w != nil && len(w.Pods) > 0 && w.Pods[0].Namespace == DNSNamespace &&
		w.Pods[0].Labels["k8s-app"] == DNSLabels["k8s-app"]
}

// AssumedDNS returns the Pod that stands for the cluster's DNS, or nil if the cluster has its own.
func (c *Cluster) AssumedDNS() *Neighbour {
	if !c.DNSPods().Empty() {
		return nil
	}
	return &Neighbour{Namespace: DNSNamespace, Name: DNSName, Labels: DNSLabels}
}

// DNSPods returns the Pods of the cluster's DNS.
func (c *Cluster) DNSPods() bitset.Set {
	return c.selectedPods(policy.NewSelector(DNSNamespace, nil, DNSLabels.AsSelector()))
}

// IsStranger reports whether a workload, which may be nil, is the assumed Pod without labels in another namespace.
func (w *Workload) IsStranger() bool {
	return w != nil && w.Assumed != nil && w.Assumed.Name == StrangerName
}

// Joins returns the namespace of the input in which policies name an assumed or absent Pod. It is "" for a workload
// with a name of its own, and for a Pod in any other namespace.
func (w *Workload) Joins() string {
	n := w.Assumed
	if n == nil || n.StandsFor != "" || n.Name == DNSName || n.IsReplica || n.NamespaceLabels != nil ||
		(n.Class != nil && n.Class.Selector != nil) {
		return ""
	}
	return n.Namespace
}
