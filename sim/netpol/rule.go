package netpol

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/sim/underlay"
)

// rule is a rule of a NetworkPolicy or a ClusterNetworkPolicy. It matches a connection if one of its peers and one of
// its ports match. An empty list of peers or ports matches everything.
type rule struct {
	name   string
	action policyv1beta1.ClusterNetworkPolicyRuleAction
	peers  []peer
	ports  []port
	// failsClosed is set for a Deny or Pass with domainNames, which the API allows only in an Accept. It denies
	// everything.
	failsClosed bool
}

const (
	accept = policyv1beta1.ClusterNetworkPolicyRuleActionAccept
	deny   = policyv1beta1.ClusterNetworkPolicyRuleActionDeny
)

// peer is one entry in a rule's from or to list. It selects Pods, nodes, networks or domain names.
type peer struct {
	// Pods are selected in namespace if that is set, and otherwise in the Namespaces that match namespaces.
	namespace        string
	namespaces, pods *metav1.LabelSelector
	nodes            *metav1.LabelSelector
	networks, except []string
	domains          []string
}

func (p *peer) isPods() bool { return p.namespace != "" || p.namespaces != nil }

// port is a port range or a named port in a policy rule. A named port without a protocol matches a container port of
// any protocol.
type port struct {
	proto       corev1.Protocol
	first, last int32
	name        string
}

func hasPolicyType(p *networkingv1.NetworkPolicy, d Direction) bool {
	for _, t := range p.Spec.PolicyTypes {
		if strings.EqualFold(string(t), string(d)) {
			return true
		}
	}
	return false
}

func rulesOf(p *networkingv1.NetworkPolicy, d Direction) (out []rule) {
	if d == Ingress {
		for _, r := range p.Spec.Ingress {
			out = append(out, ruleOf(p.Namespace, r.From, r.Ports))
		}
		return out
	}
	for _, r := range p.Spec.Egress {
		out = append(out, ruleOf(p.Namespace, r.To, r.Ports))
	}
	return out
}

func ruleOf(namespace string, peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort) rule {
	r := rule{action: accept}
	for _, p := range peers {
		switch {
		case p.IPBlock != nil:
			r.peers = append(r.peers, peer{networks: []string{p.IPBlock.CIDR}, except: p.IPBlock.Except})
		case p.NamespaceSelector != nil:
			r.peers = append(r.peers, peer{namespaces: p.NamespaceSelector, pods: p.PodSelector})
		default:
			r.peers = append(r.peers, peer{namespace: namespace, pods: p.PodSelector})
		}
	}
	for _, p := range ports {
		q := port{proto: *p.Protocol}
		switch {
		case p.Port == nil:
			q.last = 65535
		case p.Port.Type == intstr.String:
			q.name = p.Port.StrVal
		case p.EndPort != nil:
			q.first = p.Port.IntVal
			q.last = *p.EndPort
		default:
			q.first = p.Port.IntVal
			q.last = p.Port.IntVal
		}
		r.ports = append(r.ports, q)
	}
	return r
}

func subjectOf(p *policyv1beta1.ClusterNetworkPolicy) *peer {
	subject := podsOf(p.Spec.Subject.Namespaces, p.Spec.Subject.Pods)
	return &subject
}

func podsOf(namespaces *metav1.LabelSelector, pods *policyv1beta1.NamespacedPod) peer {
	if pods != nil {
		return peer{namespaces: &pods.NamespaceSelector, pods: &pods.PodSelector}
	}
	return peer{namespaces: namespaces}
}

func clusterRulesOf(p *policyv1beta1.ClusterNetworkPolicy, d Direction) (out []rule) {
	if d == Ingress {
		for _, r := range p.Spec.Ingress {
			x := rule{name: r.Name, action: r.Action, ports: portsOf(r.Protocols)}
			for _, from := range r.From {
				x.peers = append(x.peers, podsOf(from.Namespaces, from.Pods))
			}
			out = append(out, x)
		}
		return out
	}
	for _, r := range p.Spec.Egress {
		x := rule{name: r.Name, action: r.Action, ports: portsOf(r.Protocols)}
		for _, to := range r.To {
			q := podsOf(to.Namespaces, to.Pods)
			q.nodes = to.Nodes
			for _, n := range to.Networks {
				q.networks = append(q.networks, string(n))
			}
			for _, n := range to.DomainNames {
				q.domains = append(q.domains, string(n))
			}
			x.peers = append(x.peers, q)
			x.failsClosed = x.failsClosed || (len(q.domains) > 0 && r.Action != accept)
		}
		if x.failsClosed {
			x = rule{name: r.Name, action: deny, failsClosed: true}
		}
		out = append(out, x)
	}
	return out
}

func portsOf(protocols []policyv1beta1.ClusterNetworkPolicyProtocol) (out []port) {
	for _, p := range protocols {
		q := port{name: p.DestinationNamedPort}
		var at *policyv1beta1.Port
		switch {
		case p.TCP != nil:
			q.proto = corev1.ProtocolTCP
			at = p.TCP.DestinationPort
		case p.UDP != nil:
			q.proto = corev1.ProtocolUDP
			at = p.UDP.DestinationPort
		case p.SCTP != nil:
			q.proto = corev1.ProtocolSCTP
			at = p.SCTP.DestinationPort
		}
		if at != nil && at.Range != nil {
			q.first = at.Range.Start
			q.last = at.Range.End
		} else if at != nil {
			q.first = at.Number
			q.last = at.Number
		}
		out = append(out, q)
	}
	return out
}

// match is a three-valued result: no, maybe or yes. The built-in min acts as "and" on these values, and max as "or".
// The result is maybe for an invalid selector, for the labels of an unknown Namespace, and for a DNS reply that may no
// longer be valid.
type match int

const (
	no match = iota
	maybe
	yes
)

func matchIf(b bool) match {
	if b {
		return yes
	}
	return no
}

// matches returns whether the rule r matches the connection: yes, no or maybe. If several Pods have the address of the
// remote end, a Deny rule needs to match only one of them. Any other rule must match all of them.
func (j *evaluation) matches(r *rule) match {
	if j.d == Ingress && j.portMatches(r, j.subject) == no {
		return no
	}
	// A rule that matches the bare address matches whichever Pod has it.
	m := j.matchesAs(r, nil)
	if m == yes || !r.needsPods(j.d) || (!r.selectsPods() && j.peerMatches(r, nil) == no) {
		return m
	}
	j.NeedsPeers = j.NeedsPeers || j.lacksPeersOf(r)
	for i, pod := range j.peerPods() {
		switch each := j.matchesAs(r, pod); {
		case i == 0:
			m = each
		case r.action == deny:
			m = max(m, each)
		default:
			m = min(m, each)
		}
	}
	return m
}

// lacksPeersOf reports whether the rule r depends on the Pods in the remote end's Namespace, and the State lacks them.
func (j *evaluation) lacksPeersOf(r *rule) bool {
	name := j.peer.Namespace
	if name == "" || j.s.LacksPeers == nil || !j.s.LacksPeers(name) {
		return false
	}
	isNamed := func(p port) bool { return p.name != "" }
	if j.d == Egress && slices.ContainsFunc(r.ports, isNamed) && j.peerMatches(r, nil) == yes {
		return true
	}
	ns := j.s.Namespaces[name]
	return slices.ContainsFunc(r.peers, func(p peer) bool {
		return p.namespace == name || (p.namespaces != nil && ns != nil && selects(p.namespaces, ns.Labels) == yes)
	})
}

func (r *rule) selectsPods() bool {
	for i := range r.peers {
		if r.peers[i].isPods() {
			return true
		}
	}
	return false
}

func (r *rule) needsPods(d Direction) bool {
	if r.selectsPods() {
		return true
	}
	for _, p := range r.ports {
		if p.name != "" && d == Egress {
			return true
		}
	}
	return false
}

// matchesAs returns whether the rule r matches the connection (yes, no or maybe), assuming that the remote end is the
// given Pod. A nil pod means that the remote end is not a Pod.
func (j *evaluation) matchesAs(r *rule, pod *corev1.Pod) match {
	return min(j.peerMatches(r, pod), j.portMatches(r, j.server(pod)))
}

// server returns the destination Pod of the connection. For ingress, that is the Pod whose policies are evaluated. For
// egress, it is the parameter peer, which is the Pod at the remote end.
func (j *evaluation) server(peer *corev1.Pod) *corev1.Pod {
	if j.d == Ingress {
		return j.subject
	}
	return peer
}

func (j *evaluation) peerMatches(r *rule, pod *corev1.Pod) match {
	m := matchIf(len(r.peers) == 0)
	for i := range r.peers {
		switch p := &r.peers[i]; {
		case p.isPods():
			m = max(m, j.s.selectsPod(p, pod))
		case p.domains != nil:
			m = max(m, j.domainMatches(p))
		case p.nodes != nil:
			for _, n := range j.s.Nodes { //determinism:ignore the best match wins
				if isAddressOf(n, j.peer.Addr) || (r.action == deny && j.peer.isHeldBy(n.Name)) {
					m = max(m, selects(p.nodes, n.Labels))
				}
			}
		default:
			m = max(m, matchIf(within(p.networks, j.peer.Addr) && !within(p.except, j.peer.Addr)))
		}
	}
	return m
}

// isAddressOf reports whether addr is listed in the Node n, or is that node's gateway address.
func isAddressOf(n *corev1.Node, addr netip.Addr) bool {
	for _, a := range underlay.Addresses(n) {
		if ip, err := netip.ParseAddr(a.Address); err == nil && ip == addr {
			return true
		}
	}
	return addr.IsValid() && Gateway(n, addr.Is6()) == addr
}

func within(networks []string, a netip.Addr) bool {
	for _, text := range networks {
		if n, err := netip.ParsePrefix(text); err == nil && n.Contains(a) {
			return true
		}
	}
	return false
}

func (j *evaluation) portMatches(r *rule, server *corev1.Pod) match {
	for _, p := range r.ports {
		if p.matches(j.c.Proto, int32(j.c.Port), server) {
			return yes
		}
	}
	return matchIf(len(r.ports) == 0)
}

func (p port) matches(proto corev1.Protocol, number int32, server *corev1.Pod) bool {
	if proto == "" || (p.proto != "" && p.proto != proto) {
		return false
	}
	if p.name == "" {
		return p.first <= number && number <= p.last
	}
	for _, q := range containerPorts(server) {
		if q.Name == p.name && q.Protocol == proto && q.ContainerPort == number {
			return true
		}
	}
	return false
}

// containerPorts returns the ports of a Pod's containers and sidecars.
func containerPorts(pod *corev1.Pod) (out []corev1.ContainerPort) {
	if pod == nil {
		return nil
	}
	for i := range pod.Spec.Containers {
		out = append(out, pod.Spec.Containers[i].Ports...)
	}
	for i := range pod.Spec.InitContainers {
		c := &pod.Spec.InitContainers[i]
		if c.RestartPolicy != nil && *c.RestartPolicy == corev1.ContainerRestartPolicyAlways {
			out = append(out, c.Ports...)
		}
	}
	return out
}

// selectsPod returns whether p, an entry in a rule's from or to list, selects the given Pod: yes, no or maybe. The
// result is no if pod is nil, or if p selects something other than Pods.
func (s *State) selectsPod(p *peer, pod *corev1.Pod) match {
	if pod == nil || !p.isPods() {
		return no
	}
	in := maybe
	if p.namespace != "" {
		in = matchIf(pod.Namespace == p.namespace)
	} else if ns := s.Namespaces[pod.Namespace]; ns != nil {
		in = selects(p.namespaces, ns.Labels)
	}
	return min(in, selects(p.pods, pod.Labels))
}

// selects returns whether the selector s matches the labels. A nil selector matches everything. For an invalid
// selector, the result is the value maybe.
func selects(s *metav1.LabelSelector, labels map[string]string) match {
	if s == nil {
		return yes
	}
	all := true
	for key, want := range s.MatchLabels { //determinism:ignore it is an and
		value, has := labels[key]
		all = all && has && value == want
	}
	for _, e := range s.MatchExpressions {
		value, has := labels[e.Key]
		in := has && slices.Contains(e.Values, value)
		lists := len(e.Values) > 0
		switch {
		case e.Operator == metav1.LabelSelectorOpIn && lists:
			all = all && in
		case e.Operator == metav1.LabelSelectorOpNotIn && lists:
			all = all && !in
		case e.Operator == metav1.LabelSelectorOpExists && !lists:
			all = all && has
		case e.Operator == metav1.LabelSelectorOpDoesNotExist && !lists:
			all = all && !has
		default:
			return maybe
		}
	}
	return matchIf(all)
}
