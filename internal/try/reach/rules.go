package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/sim/dns"
	"towtank/sim/kube"
)

// Policies are read here for two purposes: to learn what is worth dialling, and which clients they cannot tell apart.
// The switches give the verdicts. The reference model, which tests hold this package to, is not used for either.

// direction is as the Pod sees it that a policy selects.
type direction int

const (
	ingress direction = iota
	egress
)

// policy is a NetworkPolicy or a ClusterNetworkPolicy.
type policy struct {
	id       string
	cluster  bool
	subject  *selection
	restrict [2]bool // by direction: whether it may deny connections
	rules    [2][]*rule
}

// rule matches any of its peers on any of its ports. Without ports it matches all.
type rule struct {
	of        *policy
	everybody bool
	pods      []*selection
	networks  networks
	nodes     bool
	domains   []string // in lower case, without a final dot
	denies    bool
	ports     []ports
}

// selection is the Pods that a pair of selectors takes.
type selection struct {
	namespace        string // if set, namespaces is nil
	namespaces, pods labels.Selector
	key              string // the same for equal selections
}

// ports is a range of ports, or the name of one. A name without a protocol has that of the container's port.
type ports struct {
	protocol    corev1.Protocol
	first, last uint16
	name        string
}

func single(number uint16, protocol corev1.Protocol) ports {
	return ports{protocol: protocol, first: number, last: number}
}

func (p ports) has(number uint16, protocol corev1.Protocol) bool {
	return p.name == "" && p.protocol == protocol && p.first <= number && number <= p.last
}

// String writes a range as a scenario writes a port. The zero value is "".
func (p ports) String() string {
	protocol := strings.ToLower(string(p.protocol))
	switch {
	case p.protocol == "":
		return ""
	case p.first == p.last:
		return fmt.Sprint(p.first, "/", protocol)
	}
	return fmt.Sprint(p.first, "-", p.last, "/", protocol)
}

// at reports whether a rule matches a port of a server, which is nil if it is no Pod.
func (r *rule) at(number uint16, protocol corev1.Protocol, server *pod) bool {
	return len(r.ports) == 0 || slices.ContainsFunc(r.ports, func(p ports) bool {
		return p.has(number, protocol) || p.name != "" && server != nil && cmp.Or(p.protocol, protocol) == protocol &&
			slices.Contains(server.ports, kube.PodPort{Name: p.name, Port: number, Protocol: protocol})
	})
}

// key is the same for rules that match the same connections.
func (r *rule) key() string {
	key := fmt.Sprint(r.everybody, r.nodes, r.networks)
	for _, s := range r.pods {
		key += " " + s.key
	}
	for _, p := range r.ports {
		key += fmt.Sprint(" ", p, " ", p.name)
	}
	return key
}

// block is a network without some parts of it.
type block struct {
	cidr   netip.Prefix
	except []netip.Prefix
}

func (b block) String() string { return fmt.Sprint(b.cidr, b.except) }

// networks is the addresses that any of its blocks has.
type networks []block

func (n networks) contains(a netip.Addr) bool {
	return slices.ContainsFunc(n, func(b block) bool {
		return b.cidr.Contains(a) && !slices.ContainsFunc(b.except, func(e netip.Prefix) bool { return e.Contains(a) })
	})
}

// prefixes returns all that the blocks name, but for the one that has every address.
func (n networks) prefixes() (out []netip.Prefix) {
	for _, b := range n {
		if out = append(out, b.except...); b.cidr.Bits() > 0 {
			out = append(out, b.cidr)
		}
	}
	return out
}

func prefixes(texts ...string) (out []netip.Prefix) {
	for _, text := range texts {
		if p, err := netip.ParsePrefix(text); err == nil {
			out = append(out, p.Masked())
		}
	}
	return out
}

func selector(s *metav1.LabelSelector) labels.Selector {
	parsed, err := metav1.LabelSelectorAsSelector(cmp.Or(s, &metav1.LabelSelector{}))
	if err != nil {
		return labels.Nothing()
	}
	return parsed
}

func newSelection(namespace string, namespaces, pods labels.Selector) *selection {
	s := &selection{namespace, namespaces, pods, namespace + "|" + pods.String()}
	if namespaces != nil {
		s.key = "{" + namespaces.String() + "}" + s.key
	}
	return s
}

func podsIn(namespace string, pods *metav1.LabelSelector) *selection {
	return newSelection(namespace, nil, selector(pods))
}

func podsOf(namespaces, pods *metav1.LabelSelector) *selection {
	return newSelection("", selector(namespaces), selector(pods))
}

// selectsSinglePods reports whether a policy uses a label that only one Pod of a StatefulSet has.
func (p *policy) selectsSinglePods() bool {
	all := []*selection{p.subject}
	for _, r := range slices.Concat(p.rules[:]...) {
		all = append(all, r.pods...)
	}
	return slices.ContainsFunc(all, func(s *selection) bool {
		needs, _ := s.pods.Requirements()
		return slices.ContainsFunc(needs,
			func(r labels.Requirement) bool { return r.Key() == podNameLabel || r.Key() == podIndexLabel })
	})
}

// readPolicies returns the policies of a cluster.
func readPolicies(c *cluster) (out []*policy) {
	for _, o := range list[*networkingv1.NetworkPolicy](c, kube.KindNetworkPolicy) {
		p := &policy{id: "NetworkPolicy " + key(o), subject: podsIn(o.Namespace, &o.Spec.PodSelector)}
		p.restrict[ingress] = slices.Contains(o.Spec.PolicyTypes, networkingv1.PolicyTypeIngress)
		p.restrict[egress] = slices.Contains(o.Spec.PolicyTypes, networkingv1.PolicyTypeEgress)
		if p.restrict[ingress] {
			for _, r := range o.Spec.Ingress {
				p.addRule(ingress, o.Namespace, r.From, r.Ports)
			}
		}
		if p.restrict[egress] {
			for _, r := range o.Spec.Egress {
				p.addRule(egress, o.Namespace, r.To, r.Ports)
			}
		}
		out = append(out, p)
	}
	for _, o := range list[*policyv1beta1.ClusterNetworkPolicy](c, kube.KindClusterNetworkPolicy) {
		out = append(out, readClusterPolicy(o))
	}
	return out
}

func (p *policy) addRule(d direction, namespace string, peers []networkingv1.NetworkPolicyPeer,
	at []networkingv1.NetworkPolicyPort) {
	r := &rule{of: p, everybody: len(peers) == 0}
	for _, peer := range peers {
		switch {
		case peer.IPBlock != nil:
			for _, cidr := range prefixes(peer.IPBlock.CIDR) {
				r.networks = append(r.networks, block{cidr, prefixes(peer.IPBlock.Except...)})
			}
		case peer.NamespaceSelector != nil:
			r.pods = append(r.pods, podsOf(peer.NamespaceSelector, peer.PodSelector))
		default:
			r.pods = append(r.pods, podsIn(namespace, peer.PodSelector))
		}
	}
	for _, port := range at {
		q := ports{protocol: *port.Protocol, first: 1, last: 65535}
		switch {
		case port.Port == nil:
		case port.Port.Type == intstr.String:
			q = ports{protocol: q.protocol, name: port.Port.StrVal}
		case port.EndPort != nil:
			q.first, q.last = uint16(port.Port.IntVal), uint16(*port.EndPort)
		default:
			q = single(uint16(port.Port.IntVal), q.protocol)
		}
		r.ports = append(r.ports, q)
	}
	p.rules[d] = append(p.rules[d], r)
}

func readClusterPolicy(o *policyv1beta1.ClusterNetworkPolicy) *policy {
	chosen := func(namespaces *metav1.LabelSelector, pods *policyv1beta1.NamespacedPod) []*selection {
		switch {
		case pods != nil:
			return []*selection{podsOf(&pods.NamespaceSelector, &pods.PodSelector)}
		case namespaces != nil:
			return []*selection{podsOf(namespaces, nil)}
		}
		return nil
	}
	p := &policy{id: "ClusterNetworkPolicy " + o.Name, cluster: true,
		subject:  append(chosen(o.Spec.Subject.Namespaces, o.Spec.Subject.Pods), podsOf(nil, nil))[0],
		restrict: [2]bool{ingress: len(o.Spec.Ingress) > 0, egress: len(o.Spec.Egress) > 0}}
	for _, given := range o.Spec.Ingress {
		r := &rule{of: p, ports: clusterPorts(given.Protocols)}
		for _, from := range given.From {
			r.pods = append(r.pods, chosen(from.Namespaces, from.Pods)...)
		}
		p.rules[ingress] = append(p.rules[ingress], r)
	}
	for _, given := range o.Spec.Egress {
		r := &rule{of: p, ports: clusterPorts(given.Protocols)}
		r.denies = given.Action == policyv1beta1.ClusterNetworkPolicyRuleActionDeny
		for _, to := range given.To {
			r.pods, r.nodes = append(r.pods, chosen(to.Namespaces, to.Pods)...), r.nodes || to.Nodes != nil
			for _, text := range to.Networks {
				for _, cidr := range prefixes(string(text)) {
					r.networks = append(r.networks, block{cidr: cidr})
				}
			}
			for _, name := range to.DomainNames {
				r.domains = append(r.domains, dns.Key(string(name)))
			}
		}
		// Only an Accept may have domain names. Any other rule that has them denies everything.
		if len(r.domains) > 0 && given.Action != policyv1beta1.ClusterNetworkPolicyRuleActionAccept {
			r.everybody, r.denies, r.ports, r.domains = true, true, nil, nil
		}
		p.rules[egress] = append(p.rules[egress], r)
	}
	return p
}

func clusterPorts(protocols []policyv1beta1.ClusterNetworkPolicyProtocol) (out []ports) {
	for _, p := range protocols {
		q := ports{name: p.DestinationNamedPort}
		var at *policyv1beta1.Port
		switch {
		case p.TCP != nil:
			q.protocol, at = corev1.ProtocolTCP, p.TCP.DestinationPort
		case p.UDP != nil:
			q.protocol, at = corev1.ProtocolUDP, p.UDP.DestinationPort
		case p.SCTP != nil:
			q.protocol, at = corev1.ProtocolSCTP, p.SCTP.DestinationPort
		}
		if at != nil && at.Range != nil {
			q.first, q.last = uint16(at.Range.Start), uint16(at.Range.End)
		} else if at != nil {
			q.first, q.last = uint16(at.Number), uint16(at.Number)
		}
		out = append(out, q)
	}
	return out
}

var protocols = []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP}

// usualPort is where simulated Pods and hosts listen unless they are told otherwise.
const usualPort = 8080

// pieces cuts ranges of ports at each other's ends, so that every rule treats all ports of a piece alike. It also
// returns a port that is in none of them, which is the zero value if there is no such port.
func pieces(named []ports) (out []ports, other ports) {
	for _, protocol := range protocols {
		// depth says by how much the number of ranges changes at a port.
		depth := map[int]int{1: 0, 65536: 0}
		for _, p := range named {
			if p.name == "" && p.protocol == protocol && p.first > 0 {
				depth[int(p.first)]++
				depth[int(p.last)+1]--
			}
		}
		cuts, inside := sorted(depth), 0
		for i, at := range cuts[:len(cuts)-1] {
			piece := ports{protocol: protocol, first: uint16(at), last: uint16(cuts[i+1] - 1)}
			switch inside += depth[at]; {
			case inside > 0:
				out = append(out, piece)
			case other.protocol != "" && other.protocol != protocol:
			case piece.has(usualPort, protocol):
				other = single(usualPort, protocol)
			case other.first != usualPort:
				other = single(piece.last, protocol)
			}
		}
	}
	return out, other
}
