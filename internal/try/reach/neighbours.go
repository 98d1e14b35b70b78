package reach

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// A real cluster has more Pods than any input. If the input has policies, those that they may affect are assumed: one
// in another namespace, the cluster's DNS, and one for each selector that matches nothing. Two inputs that are
// compared get the same ones.

// neighbour is an assumed Pod.
type neighbour struct {
	namespace, name         string
	namespaceLabels, labels labels.Set
	portNames               []policy.PortRange
	title                   string
	// server is set if it is dialled, too: policies select it, or restrict what may dial it.
	server bool
	// twin is set if the other one of two inputs has real Pods in its place. Then they are compared, and it is not.
	twin bool
	// standsFor names the workload of a recording that the Pod is there for.
	standsFor string
	// isReplica is set if it is there as a second Pod of such a workload.
	isReplica bool
	// class is set if the Pod is not started, and only the sets know it.
	class *absentClass
}

func (n *neighbour) key() string { return n.namespace + "/" + n.name }

func (w *workload) isTwin() bool { return w != nil && w.assumed != nil && w.assumed.twin }

func (w *workload) isReplica() bool { return w != nil && w.assumed != nil && w.assumed.isReplica }

// id names an assumed Pod in a file of expectations.
func (n *neighbour) id() string {
	if n.standsFor != "" {
		return n.standsFor
	}
	switch n.name {
	case dnsName:
		return dnsID
	case strangerName:
		return assumedPrefix + n.namespace + "/pod"
	}
	return assumedPrefix + strings.TrimPrefix(n.namespace, "assumed-") + "/" + strings.TrimPrefix(n.name, "assumed-")
}

// heading names an assumed Pod where there is little room.
func (n *neighbour) heading() string {
	switch n.name {
	case dnsName:
		return "DNS (assumed)"
	case strangerName:
		return "another namespace (assumed)"
	}
	return n.id()
}

const (
	otherNamespace = "other-namespace"
	dnsNamespace   = "kube-system"
	dnsName        = "assumed-dns"
	strangerName   = "assumed"
)

var dnsLabels = labels.Set{"k8s-app": "kube-dns"}

// maxNeighbours is how many Pods are assumed at most.
const maxNeighbours = 500

// neighbourhood collects the Pods to assume.
type neighbourhood struct {
	clusters []*cluster
	list     []*neighbour
	alike    map[string]*neighbour
	names    map[string]bool
	// created has the labels of the namespaces that only assumed Pods are in.
	created map[string]labels.Set
	hasDNS  bool
	beyond  int // how many are not assumed, because there are too many
}

func findNeighbours(clusters []*cluster) *neighbourhood {
	h := &neighbourhood{clusters: clusters, alike: map[string]*neighbour{}, names: map[string]bool{},
		created: map[string]labels.Set{}}
	restricted := clusters[0].Expect != nil || slices.ContainsFunc(clusters, (*cluster).restrictsEgress)
	stranger := h.add(h.newNamespace(nil), nil, strangerName)
	stranger.title, stranger.server = "a Pod in another namespace", restricted
	if dns := policy.NewSelector(dnsNamespace, nil, dnsLabels.AsSelector()); restricted {
		if slices.ContainsFunc(clusters, func(c *cluster) bool { return c.members(dns).empty() }) {
			n := h.add(dnsNamespace, dnsLabels, dnsName)
			n.title, n.server, h.hasDNS = "the cluster's DNS", true, true
		}
	}
	for _, c := range clusters {
		for _, p := range c.index.all {
			if p.Tier == policy.Namespaced && !c.tried(p.Subject.Namespace) {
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
	return h
}

// restrictsEgress reports whether some policy may stop connections at their client.
func (c *cluster) restrictsEgress() bool {
	return slices.ContainsFunc(c.index.all, func(p *policy.Policy) bool { return p.Restricts[policy.Egress] }) ||
		!c.index.underForeign.empty()
}

// assumeEach is assume for a selection, and for each value that one of its expressions lists.
func (h *neighbourhood) assumeEach(c *cluster, s *policy.Selector, server bool, rules []*policy.Rule) {
	h.assume(c, s, server, rules)
	for _, narrower := range s.ByValue() {
		h.assume(c, narrower, server, rules)
	}
}

// assume adds a Pod for a selection that takes none in a cluster. A server has the ports that the rules name.
func (h *neighbourhood) assume(c *cluster, s *policy.Selector, server bool, rules []*policy.Rule) {
	takes := func(namespace string, has labels.Set) bool {
		return s.InNamespace(namespace, c.namespaces[namespace]) && s.Pods.Matches(has)
	}
	has, ok := policy.Satisfy(s.Pods)
	if !ok || !c.members(s).empty() || takes(dnsNamespace, dnsLabels) && h.hasDNS &&
		(has["k8s-app"] != "" || server && onlyDNS(rules)) {
		return
	}
	// A selector for Pods on their node's network is a mistake, of which there is a warning.
	if !s.Pods.Empty() && slices.ContainsFunc(c.everyPod,
		func(p *pod) bool { return p.kind.hostNetwork && takes(p.Namespace, p.Labels) }) {
		return
	}
	namespace, ok := h.namespaceFor(c, s)
	n := h.alike[namespace+" "+has.String()]
	switch {
	case !ok:
		return
	case n == nil && len(h.list) == maxNeighbours:
		h.beyond++
		return
	case n == nil:
		n = h.add(namespace, has, "assumed-"+cmp.Or(slug(has), "pod"))
		n.twin = len(has) > 0 &&
			slices.ContainsFunc(h.clusters, func(other *cluster) bool { return !other.members(s).empty() })
	}
	n.server = n.server || server
	for _, r := range rules {
		for _, p := range r.Ports {
			if p.Name != "" && !slices.ContainsFunc(n.portNames, func(q policy.PortRange) bool { return q.Name == p.Name }) {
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

func (h *neighbourhood) add(namespace string, has labels.Set, name string) *neighbour {
	n := &neighbour{namespace: namespace, name: name, labels: has, namespaceLabels: h.created[namespace]}
	for i := 2; h.names[n.key()] ||
		slices.ContainsFunc(h.clusters, func(c *cluster) bool { return c.pods[n.key()] != nil }); i++ {
		n.name = fmt.Sprint(name, "-", i)
	}
	n.title = "a Pod"
	if len(has) > 0 {
		n.title += " with " + has.String()
	}
	switch own := h.created[namespace]; {
	case own == nil || own[corev1.LabelMetadataName] != "":
		n.title += " in namespace " + namespace
	case len(own) == 0:
		n.title += " in another namespace"
	default:
		n.title += " in a namespace with " + own.String()
	}
	h.list, h.alike[namespace+" "+has.String()], h.names[n.key()] = append(h.list, n), n, true
	return n
}

// namespaceFor returns where to assume the Pod of a selection, and reports whether any namespace will do. One of the
// input comes first, if the selector asks for labels that it has, so that a change of these labels shows.
func (h *neighbourhood) namespaceFor(c *cluster, s *policy.Selector) (string, bool) {
	if s.Namespace != "" {
		return s.Namespace, true
	}
	has, ok := policy.Satisfy(s.Namespaces)
	if !ok {
		return "", false
	}
	if name := has[corev1.LabelMetadataName]; name != "" {
		if c.namespaces[name] == nil && h.created[name] == nil {
			h.created[name] = has
		}
		return name, true
	}
	for _, name := range sorted(c.namespaces) {
		if len(has) > 0 && s.Namespaces.Matches(c.namespaces[name]) {
			return name, true
		}
	}
	return h.newNamespace(has), true
}

// newNamespace returns a namespace that has these labels, and that no input has.
func (h *neighbourhood) newNamespace(has labels.Set) string {
	base := otherNamespace
	if len(has) > 0 {
		base = "assumed-" + slug(has)
	}
	for i, name := 2, base; ; i, name = i+1, fmt.Sprint(base, "-", i) {
		own, taken := h.created[name]
		if taken && maps.Equal(own, has) {
			return name
		}
		if !taken && !slices.ContainsFunc(h.clusters, func(c *cluster) bool { return c.namespaces[name] != nil }) {
			h.created[name] = labels.Merge(has, nil)
			return name
		}
	}
}

// slug makes a part of a name of the values of some labels.
func slug(has labels.Set) string {
	var words []string
	for _, k := range sorted(has) {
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

// manifest returns an assumed Pod as an object.
func (n *neighbour) manifest(node string) any {
	var declared []any
	declare := func(name string, number int, protocol corev1.Protocol) {
		declared = append(declared, map[string]any{"name": name, "containerPort": number, "protocol": protocol})
	}
	for i, p := range n.portNames {
		declare(p.Name, firstNamedPort+i, cmp.Or(p.Protocol, corev1.ProtocolTCP))
	}
	if n.name == dnsName || n.standsFor != "" && n.labels["k8s-app"] == dnsLabels["k8s-app"] {
		declare("dns", 53, corev1.ProtocolUDP)
		declare("dns-tcp", 53, corev1.ProtocolTCP)
	}
	return map[string]any{"apiVersion": "v1", "kind": "Pod",
		"metadata": map[string]any{"namespace": n.namespace, "name": n.name, "labels": labels.Merge(n.labels, nil),
			"annotations": map[string]string{kube.AssumedAnnotation: "true"}},
		"spec": map[string]any{"nodeName": node,
			"containers": []any{map[string]any{"name": "assumed", "image": "assumed",
				"ports": append([]any{}, declared...)}}},
	}
}

// moveIn starts the assumed Pods, on the nodes that have the fewest.
func (c *cluster) moveIn(h *neighbourhood) {
	count := map[string]int{}
	for _, p := range c.everyPod {
		count[p.node]++
	}
	var data []byte
	write := func(object any) {
		text, _ := json.Marshal(object) // it is plain data
		data = append(append(append(data, "---\n"...), text...), '\n')
	}
	there := maps.Clone(c.namespaces)
	for _, n := range h.list {
		if there[n.namespace] == nil {
			there[n.namespace] = labels.Merge(n.namespaceLabels, nil)
			write(map[string]any{"apiVersion": "v1", "kind": "Namespace",
				"metadata": map[string]any{"name": n.namespace, "labels": there[n.namespace]}})
		}
		node := c.nodes[0].Name()
		for _, other := range c.nodes {
			if count[other.Name()] < count[node] {
				node = other.Name()
			}
		}
		count[node]++
		write(n.manifest(node))
		c.assumed[n.key()] = n
	}
	c.t.files = []lang.Manifest{{Name: "assumed.yaml", Data: data}}
	c.do(lang.Apply{File: c.t.files[0].Name}, c.t.files...)
	c.do(lang.Settle{})
	c.read()
	missing := h.beyond
	for _, n := range h.list {
		if p := c.pods[n.key()]; p == nil || p.source == nil {
			missing++
		}
	}
	if missing > 0 {
		c.warn("", "", "%d Pods that policies name and the input lacks were not assumed, because the simulated "+
			"cluster has no room for them; their connections are not tested", missing)
	}
}

// do adds a step to the scenario that built the cluster.
func (c *cluster) do(step lang.Step, files ...lang.Manifest) {
	var err error
	if host, ok := step.(lang.Host); ok && c.world.Node(host.Node.Name) != nil {
		// The runner would read the whole node before and after, for audits that never come here.
		_, err = c.world.Node(host.Node.Name).Netns().Exec(host.Text)
	} else {
		err = c.live.Do(lang.Line{Step: step}, files...)
	}
	c.err = cmp.Or(c.err, err)
	c.t.Setup, c.t.setup = append(c.t.Setup, step.String()), append(c.t.setup, step)
}
