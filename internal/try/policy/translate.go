package policy

import (
	"cmp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"
)

func (p *Policy) add(d Direction, r *Rule, blocks []Block) {
	r.Policy = p
	r.Index = len(p.Rules[d])
	r.Networks = NetworksOf(blocks...)
	r.numbered = PortsOf(r.Ports...)
	for _, port := range r.Ports {
		if port.Name != "" {
			r.named = append(r.named, port)
		}
	}
	p.Rules[d] = append(p.Rules[d], r)
}

// OfNetworkPolicy translates a NetworkPolicy into a Policy. The API server's defaults, such as policyTypes and port
// protocols, must already be filled in.
func OfNetworkPolicy(o *networkingv1.NetworkPolicy) *Policy {
	p := &Policy{ID: "NetworkPolicy " + o.Namespace + "/" + o.Name, Name: o.Name, Tier: Namespaced,
		Subject: PodsIn(o.Namespace, &o.Spec.PodSelector)}
	for _, t := range o.Spec.PolicyTypes {
		switch {
		case t == networkingv1.PolicyTypeIngress && !p.Restricts[Ingress]:
			p.Restricts[Ingress] = true
			for _, r := range o.Spec.Ingress {
				p.addNamespaced(Ingress, r.From, r.Ports)
			}
		case t == networkingv1.PolicyTypeEgress && !p.Restricts[Egress]:
			p.Restricts[Egress] = true
			for _, r := range o.Spec.Egress {
				p.addNamespaced(Egress, r.To, r.Ports)
			}
		}
	}
	return p
}

func (p *Policy) addNamespaced(d Direction, peers []networkingv1.NetworkPolicyPeer,
	ports []networkingv1.NetworkPolicyPort) {
	r := &Rule{Everybody: len(peers) == 0}
	var blocks []Block
	for _, peer := range peers {
		switch {
		case peer.IPBlock != nil:
			for _, cidr := range Prefixes(peer.IPBlock.CIDR) {
				blocks = append(blocks, Block{cidr, Prefixes(peer.IPBlock.Except...)})
			}
		case peer.NamespaceSelector != nil:
			r.Pods = append(r.Pods, PodsOf(peer.NamespaceSelector, peer.PodSelector))
		default:
			r.Pods = append(r.Pods, PodsIn(p.Subject.Namespace, peer.PodSelector))
		}
	}
	for _, port := range ports {
		q := PortRange{Protocol: *port.Protocol, First: 1, Last: 65535}
		switch {
		case port.Port == nil:
		case port.Port.Type == intstr.String:
			q = PortRange{Protocol: q.Protocol, Name: port.Port.StrVal}
		case port.EndPort != nil:
			q.First, q.Last = uint16(port.Port.IntVal), uint16(*port.EndPort)
		default:
			q = Port(uint16(port.Port.IntVal), q.Protocol)
		}
		r.Ports = append(r.Ports, q)
	}
	p.add(d, r, blocks)
}

var actions = map[policyv1beta1.ClusterNetworkPolicyRuleAction]Action{
	policyv1beta1.ClusterNetworkPolicyRuleActionAccept: Allow,
	policyv1beta1.ClusterNetworkPolicyRuleActionDeny:   Deny,
	policyv1beta1.ClusterNetworkPolicyRuleActionPass:   Pass,
}

// OfClusterNetworkPolicy translates a ClusterNetworkPolicy that the API server has accepted.
func OfClusterNetworkPolicy(o *policyv1beta1.ClusterNetworkPolicy) *Policy {
	p := &Policy{ID: "ClusterNetworkPolicy " + o.Name, Name: o.Name, Tier: Admin, Priority: o.Spec.Priority,
		Subject:   append(clusterPeer(o.Spec.Subject.Namespaces, o.Spec.Subject.Pods), PodsOf(nil, nil))[0],
		Restricts: [2]bool{Ingress: len(o.Spec.Ingress) > 0, Egress: len(o.Spec.Egress) > 0}}
	if o.Spec.Tier == policyv1beta1.BaselineTier {
		p.Tier = Baseline
	}
	for _, given := range o.Spec.Ingress {
		r := &Rule{Action: actions[given.Action], Ports: clusterPorts(given.Protocols)}
		for _, from := range given.From {
			r.Pods = append(r.Pods, clusterPeer(from.Namespaces, from.Pods)...)
		}
		p.add(Ingress, r, nil)
	}
	for _, given := range o.Spec.Egress {
		r := &Rule{Action: actions[given.Action], Ports: clusterPorts(given.Protocols)}
		var blocks []Block
		for _, to := range given.To {
			r.Pods = append(r.Pods, clusterPeer(to.Namespaces, to.Pods)...)
			if to.Nodes != nil {
				r.Nodes = append(r.Nodes, parseSelector(to.Nodes))
			}
			for _, text := range to.Networks {
				for _, cidr := range Prefixes(string(text)) {
					blocks = append(blocks, Block{CIDR: cidr})
				}
			}
			for _, name := range to.DomainNames {
				r.Domains = append(r.Domains, strings.TrimSuffix(strings.ToLower(string(name)), "."))
			}
		}
		// Only an Accept may have domain names. Any other rule that has them denies everything.
		if len(r.Domains) > 0 && r.Action != Allow {
			r.Everybody = true
			r.Action = Deny
			r.Ports = nil
			r.Domains = nil
		}
		p.add(Egress, r, blocks)
	}
	return p
}

func clusterPeer(namespaces *metav1.LabelSelector, pods *policyv1beta1.NamespacedPod) []*Selector {
	switch {
	case pods != nil:
		return []*Selector{PodsOf(&pods.NamespaceSelector, &pods.PodSelector)}
	case namespaces != nil:
		return []*Selector{PodsOf(namespaces, nil)}
	}
	return nil
}

func clusterPorts(protocols []policyv1beta1.ClusterNetworkPolicyProtocol) (out []PortRange) {
	add := func(protocol corev1.Protocol, at *policyv1beta1.Port) {
		at = cmp.Or(at, &policyv1beta1.Port{Range: &policyv1beta1.PortRange{Start: 1, End: 65535}})
		r := cmp.Or(at.Range, &policyv1beta1.PortRange{Start: at.Number, End: at.Number})
		out = append(out, PortRange{Protocol: protocol, First: uint16(r.Start), Last: uint16(r.End)})
	}
	for _, p := range protocols {
		switch {
		case p.TCP != nil:
			add(corev1.ProtocolTCP, p.TCP.DestinationPort)
		case p.UDP != nil:
			add(corev1.ProtocolUDP, p.UDP.DestinationPort)
		case p.SCTP != nil:
			add(corev1.ProtocolSCTP, p.SCTP.DestinationPort)
		default:
			out = append(out, PortRange{Name: p.DestinationNamedPort})
		}
	}
	return out
}
