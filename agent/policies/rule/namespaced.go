package rule

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"towtank/agent/boundary"
)

// MaxFlows limits the flows that the NetworkPolicies of one namespace may need on a node. Their networks, ports and
// selectors count against the limit.
const MaxFlows = 100_000

// FromNetworkPolicy converts a NetworkPolicy to a Policy. An invalid peer or port allows nothing. Rules with the same
// peers are merged into one rule with all their ports, because each rule costs memory for every Pod among its peers.
func FromNetworkPolicy(np *networkingv1.NetworkPolicy) *Policy {
	p := &Policy{}
	types := np.Spec.PolicyTypes
	p.Isolates[Ingress] = len(types) == 0 || slices.Contains(types, networkingv1.PolicyTypeIngress)
	p.Isolates[Egress] = (len(types) == 0 && len(np.Spec.Egress) > 0) ||
		slices.Contains(types, networkingv1.PolicyTypeEgress)
	byPeers := map[string]int{}
	networks := 0
	add := func(d Direction, i int, peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort) {
		if !p.Isolates[d] || p.TooLarge {
			return
		}
		r := Rule{Place: Place{Direction: d, Tier: Namespaced, Verdict: Allow}, Name: path(d, i)}
		for _, port := range ports {
			r.addPort(port)
		}
		if r.AnyPort() != (len(ports) == 0) {
			return
		}
		key := peersKey(d, peers) // before they are expanded, which is the expensive part
		if at, found := byPeers[key]; found {
			p.Rules[at].merge(&r)
			return
		}
		for _, peer := range peers {
			r.addPeer(np.Namespace, peer)
		}
		if r.AnyPeer() != (len(peers) == 0) {
			return
		}
		byPeers[key] = len(p.Rules)
		p.Rules = append(p.Rules, r)
		networks += len(r.Networks)
		p.TooLarge = networks > MaxFlows
	}
	for i, r := range np.Spec.Egress {
		add(Egress, i, r.To, r.Ports)
	}
	for i, r := range np.Spec.Ingress {
		add(Ingress, i, r.From, r.Ports)
	}
	for i := range p.Rules {
		r := &p.Rules[i]
		r.Pods = distinct(r.Pods, func(s Selector) string { return s.Text })
		r.Networks = distinct(r.Networks, identity)
		r.Ports = distinct(r.Ports, identity)
		r.Names = distinct(r.Names, identity)
	}
	return p
}

// peersKey returns a map key for the direction and the peers of a NetworkPolicy rule. The order of the peers does not
// affect the key.
func peersKey(d Direction, peers []networkingv1.NetworkPolicyPeer) string {
	texts := []string{d.String()}
	for i := range peers {
		texts = append(texts, peers[i].String())
	}
	slices.Sort(texts)
	return strings.Join(slices.Compact(texts), "\n")
}

// merge adds the ports of another rule, which has the same peers, to the rule r. If either rule matches all ports, so
// does the result.
func (r *Rule) merge(other *Rule) {
	r.Merged++
	if r.AnyPort() || other.AnyPort() {
		r.Ports = nil
		r.Names = nil
		return
	}
	r.Ports = append(r.Ports, other.Ports...)
	r.Names = append(r.Names, other.Names...)
}

// distinct removes duplicates from the list in place, and keeps the first of each. Two items are duplicates if the
// function key returns the same value for them.
func distinct[T any, K comparable](list []T, key func(T) K) []T {
	seen := make(map[K]bool, len(list))
	return slices.DeleteFunc(list, func(item T) bool {
		k := key(item)
		repeated := seen[k]
		seen[k] = true
		return repeated
	})
}

func identity[T any](v T) T { return v }

func (r *Rule) addPeer(namespace string, peer networkingv1.NetworkPolicyPeer) {
	switch {
	case peer.IPBlock != nil:
		r.addBlock(peer.IPBlock)
	case peer.PodSelector != nil || peer.NamespaceSelector != nil:
		if s, err := podSelector(namespace, peer.PodSelector, peer.NamespaceSelector); err == nil {
			r.Pods = append(r.Pods, s)
		}
	}
}

func (r *Rule) addBlock(b *networkingv1.IPBlock) {
	var all []netip.Prefix
	for _, text := range append([]string{b.CIDR}, b.Except...) {
		p, err := boundary.ParsePrefix(text)
		if err != nil {
			return
		}
		all = append(all, p.Masked())
	}
	r.Networks = appendExcluding(r.Networks, all[0], all[1:])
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

// addRange adds the ports from firstPort to lastPort to the rule. It returns false and adds nothing if the range is
// invalid.
func (r *Rule) addRange(proto uint8, firstPort, lastPort int32) bool {
	valid := 0 <= firstPort && firstPort <= lastPort && lastPort <= 0xffff
	if valid {
		r.Ports = append(r.Ports, Ports{proto, uint16(firstPort), uint16(lastPort)})
	}
	return valid
}
