package rule

import (
	"cmp"
	"net/netip"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"towtank/agent/boundary"
)

// Namespace returns the rules of a NetworkPolicy. A peer or port that it cannot read allows nothing.
func Namespace(np *networkingv1.NetworkPolicy) *Policy {
	p, types := &Policy{}, np.Spec.PolicyTypes
	p.Isolates[Ingress] = len(types) == 0 || slices.Contains(types, networkingv1.PolicyTypeIngress)
	p.Isolates[Egress] = len(types) == 0 && len(np.Spec.Egress) > 0 ||
		slices.Contains(types, networkingv1.PolicyTypeEgress)
	add := func(d Direction, i int, peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort) {
		r := Rule{Place: Place{Direction: d, Tier: Namespaced, Verdict: Allow}, Name: path(d, i)}
		for _, peer := range peers {
			r.addPeer(np.Namespace, peer)
		}
		for _, port := range ports {
			r.addPort(port)
		}
		if p.Isolates[d] && r.AnyPeer() == (len(peers) == 0) && r.AnyPort() == (len(ports) == 0) {
			p.Rules = append(p.Rules, r)
		}
	}
	for i, r := range np.Spec.Egress {
		add(Egress, i, r.To, r.Ports)
	}
	for i, r := range np.Spec.Ingress {
		add(Ingress, i, r.From, r.Ports)
	}
	return p
}

func (r *Rule) addPeer(namespace string, peer networkingv1.NetworkPolicyPeer) {
	switch {
	case peer.IPBlock != nil:
		r.Networks = append(r.Networks, block(peer.IPBlock)...)
	case peer.PodSelector != nil || peer.NamespaceSelector != nil:
		if s, err := pods(namespace, peer.PodSelector, peer.NamespaceSelector); err == nil {
			r.Pods = append(r.Pods, s)
		}
	}
}

func block(b *networkingv1.IPBlock) []netip.Prefix {
	var all []netip.Prefix
	for _, text := range append([]string{b.CIDR}, b.Except...) {
		p, err := boundary.ParsePrefix(text)
		if err != nil {
			return nil
		}
		all = append(all, p.Masked())
	}
	return without(all[0], all[1:])
}

func (r *Rule) addPort(port networkingv1.NetworkPolicyPort) {
	switch proto := Protocol(ptr.Deref(port.Protocol, "")); {
	case proto == 0:
	case port.Port == nil:
		r.Ports = append(r.Ports, Ports{proto, 0, 0xffff})
	case port.Port.Type == intstr.String:
		r.Names = append(r.Names, PortName{proto, port.Port.StrVal})
	default:
		r.addRange(proto, port.Port.IntVal, cmp.Or(ptr.Deref(port.EndPort, 0), port.Port.IntVal))
	}
}

// addRange adds ports, and reports whether there are such.
func (r *Rule) addRange(proto uint8, first, last int32) bool {
	valid := 0 <= first && first <= last && last <= 0xffff
	if valid {
		r.Ports = append(r.Ports, Ports{proto, uint16(first), uint16(last)})
	}
	return valid
}
