package netpol

import (
	"fmt"
	"net/netip"
	"slices"
	"sort"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/kube"
)

// Mistake is a field of a policy that probably does not do what its author intended.
type Mistake struct {
	Kind        MistakeKind
	Policy      string // with its kind
	Field, Text string
	// Value is the field's content as text. It does not depend on the field's position in the policy.
	Value string
	// Namespaces and Pods are the selectors of the peer, if the field is a peer that matches nothing. Both may be nil.
	Namespaces, Pods *metav1.LabelSelector
}

// MistakeKind classifies a Mistake.
type MistakeKind int

// The kinds of probable mistakes in a policy: a selector that matches nothing, a Service's port in place of its target
// port, and domainNames outside an Accept rule.
const (
	MatchesNothing MistakeKind = iota
	PortOfService
	DomainsInDeny
)

// ServicePort is a port of a Service, with one of its endpoints.
type ServicePort struct {
	Service string
	Port    *corev1.ServicePort
	Pod     *corev1.Pod
	Target  uint16
}

// policySpec is a NetworkPolicy or a ClusterNetworkPolicy in a common form, with the field names for messages.
type policySpec struct {
	id, subjectField string
	subject          *peer
	rules            map[Direction][]rule
	ports            string // the name of the field that has a rule's ports
}

func (s *State) policySpecs(namespace string) (out []policySpec) {
	var keys []string
	for key, p := range s.Policies {
		if namespace == "" || p.Namespace == namespace {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	for _, key := range keys {
		p := s.Policies[key]
		w := policySpec{"NetworkPolicy " + key, "spec.podSelector",
			&peer{namespace: p.Namespace, pods: &p.Spec.PodSelector},
			map[Direction][]rule{}, "ports"}
		for _, d := range []Direction{Ingress, Egress} {
			if hasPolicyType(p, d) {
				w.rules[d] = rulesOf(p, d)
			}
		}
		out = append(out, w)
	}
	for _, name := range s.clusterNames() {
		p := s.ClusterPolicies[name]
		out = append(out, policySpec{"ClusterNetworkPolicy " + name, "spec.subject", subjectOf(p),
			map[Direction][]rule{Ingress: clusterRulesOf(p, Ingress), Egress: clusterRulesOf(p, Egress)}, "protocols"})
	}
	return out
}

// Mistakes finds three kinds of probable mistakes in policies:
//   - selectors that match nothing
//   - rule ports that are the port of one of the given Services instead of its target port
//   - domainNames outside Accept rules
//
// It checks all ClusterNetworkPolicies, and the NetworkPolicies of the given namespace. An empty namespace means all
// namespaces.
func (s *State) Mistakes(namespace string, services []ServicePort) (out []Mistake) {
	servicesAt := map[port][]ServicePort{} // by number and by name, without the protocol
	for _, sp := range services {
		number := port{first: sp.Port.Port, last: sp.Port.Port}
		name := port{name: sp.Port.Name}
		servicesAt[number] = append(servicesAt[number], sp)
		if sp.Port.Name != "" {
			servicesAt[name] = append(servicesAt[name], sp)
		}
	}
	for _, w := range s.policySpecs(namespace) {
		note := func(kind MistakeKind, field string, value fmt.Stringer, text string) {
			if text != "" {
				m := Mistake{Kind: kind, Policy: w.id, Field: field, Text: text, Value: value.String()}
				if p, isPeer := value.(*peer); isPeer && p != w.subject {
					m.Namespaces = p.namespaces
					m.Pods = p.pods
				}
				out = append(out, m)
			}
		}
		note(MatchesNothing, w.subjectField, w.subject, s.describeEmptyPeer(w.subject))
		for _, d := range []Direction{Ingress, Egress} {
			for i, r := range w.rules[d] {
				if r.failsClosed {
					note(DomainsInDeny, fmt.Sprintf("spec.%s[%d]", d, i), w.subject,
						"domainNames are allowed only in Accept rules: the rule denies all egress")
				}
				for k := range r.peers {
					list := map[Direction]string{Ingress: "from", Egress: "to"}[d]
					peer := &r.peers[k]
					field := fmt.Sprintf("spec.%s[%d].%s[%d]", d, i, list, k)
					note(MatchesNothing, field, peer, s.describeEmptyPeer(peer))
				}
				for k, p := range r.ports {
					candidates := servicesAt[port{first: p.first, last: p.last, name: p.name}]
					note(PortOfService, fmt.Sprintf("spec.%s[%d].%s[%d]", d, i, w.ports, k), p,
						s.describeServicePortMistake(w.subject, d, &r, p, candidates))
				}
			}
		}
	}
	return out
}

// describeEmptyPeer returns a message if p, a Pod or Node selector from a policy, matches nothing. Otherwise it returns
// "". The message includes a hint if a Pod has the right labels, but is in another namespace or uses hostNetwork.
func (s *State) describeEmptyPeer(p *peer) string {
	switch {
	case p.nodes != nil:
		for _, n := range s.Nodes {
			if selects(p.nodes, n.Labels) == yes {
				return ""
			}
		}
		return "matches nothing: there are no " + p.String()
	case !p.isPods():
		return ""
	case s.selectsPod(p, assumedDNS()) == yes: // every cluster has DNS Pods, even if the input lacks them
		return ""
	}
	hint := ""
	// Many namespaces may have Pods with the labels, so the search starts at the peer's own.
	pods := s.candidatePods(p.pods)
	start := sort.Search(len(pods), func(i int) bool { return pods[i].Namespace >= p.namespace })
	for i := range pods {
		pod := pods[(start+i)%len(pods)]
		switch key := keyOf(pod); {
		case hasEnded(pod), pod.Annotations[kube.AssumedAnnotation] != "":
		case s.selectsPod(p, pod) == yes && !pod.Spec.HostNetwork:
			return ""
		case s.selectsPod(p, pod) == yes:
			hint = max(hint, "; policies take "+key+" for its node, as it has hostNetwork")
		case p.namespace != "" && p.pods != nil && len(p.pods.MatchLabels) > 0 && selects(p.pods, pod.Labels) == yes:
			hint = max(hint, "; "+key+" has the labels, in another namespace")
		}
	}
	return "matches nothing: there are no " + strings.TrimPrefix(p.String(), "all ") + hint
}

// describeServicePortMistake returns a message if a policy rule lists a Service's port where it needs the target port,
// and "" otherwise. That is the case if the rule applies to traffic to the Service's Pods, but does not match their
// target port.
//
// The rule r is for the direction d, and belongs to a policy whose Pod selector is subject. The port p is one of the
// rule's ports, and services lists the Service ports with the same number or name.
func (s *State) describeServicePortMistake(subject *peer, d Direction, r *rule, p port, services []ServicePort) string {
	for _, sp := range services {
		if p.proto != "" && p.proto != sp.Port.Protocol {
			continue
		}
		j := evaluation{s: s, c: &Connection{Proto: sp.Port.Protocol, Port: sp.Target}}
		about := s.selectsPod(subject, sp.Pod)
		if d == Egress {
			about = j.peerMatches(r, sp.Pod)
		}
		if about == yes && j.portMatches(r, sp.Pod) == no && !slices.ContainsFunc(containerPorts(sp.Pod),
			func(q corev1.ContainerPort) bool { return p.matches(q.Protocol, q.ContainerPort, sp.Pod) }) {
			return fmt.Sprintf("%s is a port of %s; policies see that of its Pods, %d", p, sp.Service, sp.Target)
		}
	}
	return ""
}

// The namespace and the label of the cluster's DNS Pods in all common installations.
const (
	dnsNamespace = "kube-system"
	dnsLabel     = "k8s-app"
	dnsApp       = "kube-dns"
)

// assumedDNS returns a placeholder for the cluster's DNS Pod. It is used if the manifests contain no such Pod.
func assumedDNS() *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: dnsNamespace, Name: dnsApp,
			Labels: map[string]string{dnsLabel: dnsApp}},
		Spec: corev1.PodSpec{Containers: []corev1.Container{{Ports: []corev1.ContainerPort{
			{Name: "dns", ContainerPort: 53, Protocol: corev1.ProtocolUDP},
		}}}},
	}
}

// WithoutDNS returns a function that checks whether policies cut a given Pod off from DNS. If policies may deny the
// Pod's UDP queries to every DNS Pod of the cluster, that function returns an explanation. If at least one DNS Pod is
// certainly reachable, it returns nil. If s has no DNS Pod, the check uses a typical one in kube-system.
func (s *State) WithoutDNS() func(pod *corev1.Pod) *Block {
	var servers []*corev1.Pod
	for _, p := range s.Pods {
		if p.Namespace == dnsNamespace && p.Labels[dnsLabel] == dnsApp && len(Addresses(p)) > 0 {
			servers = append(servers, p)
		}
	}
	slices.SortFunc(servers, func(a, b *corev1.Pod) int { return strings.Compare(a.Name, b.Name) })
	return func(pod *corev1.Pod) (why *Block) {
		own := Addresses(pod)
		if len(own) == 0 {
			return nil
		}
		c := Connection{From: End{Addr: own[0], Pod: keyOf(pod)}, Proto: corev1.ProtocolUDP, Port: 53}
		if len(servers) == 0 {
			c.To.Addr = neighbour(own[0])
			return s.block(s.judgeWith(Egress, &c, []*corev1.Pod{assumedDNS()}))
		}
		for _, server := range servers {
			c.To = End{Addr: Addresses(server)[0], Pod: keyOf(server)}
			for _, p := range containerPorts(server) {
				if p.Name == "dns" {
					c.Port = uint16(p.ContainerPort)
				}
			}
			why = s.Block(Egress, c)
			if why == nil {
				why = s.Block(Ingress, c)
			}
			if why == nil {
				break
			}
		}
		return why
	}
}

// neighbour returns the address a with its lowest bit flipped, which is the other address in the same /31 or /127.
func neighbour(a netip.Addr) netip.Addr {
	b := a.AsSlice()
	b[len(b)-1] ^= 1
	other, _ := netip.AddrFromSlice(b)
	return other
}
