package reference

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/datapath/modes"
)

// This file says what a Service port answers, once Dial has found the port.

// IsDirect reports whether the Service should use direct server return (DSR). The Service's load-balancer-mode
// annotation overrides the cluster's default. However, the annotation cannot enable DSR for a Service with external
// IPs.
func (v *View) IsDirect(svc *corev1.Service) bool {
	mode := svc.Annotations["service.antrea.io/load-balancer-mode"]
	if v.Options.LoadBalancerMode == modes.LoadBalancerDSR {
		return !strings.EqualFold(mode, modes.LoadBalancerNAT)
	}
	return strings.EqualFold(mode, modes.LoadBalancerDSR) && len(svc.Spec.ExternalIPs) == 0
}

// checkSourceRanges reports whether the Service's loadBalancerSourceRanges are certain to admit client c. If they are
// not, it also returns the predicted outcome, which is either a drop or unknown. portLabel describes the Service port,
// for the explanation in Answer.Why.
func (v *View) checkSourceRanges(svc *corev1.Service, c Client, portLabel string) (answer Answer, admitted bool) {
	ranges := svc.Spec.LoadBalancerSourceRanges
	admitsNodeAddress := func(a netip.Addr) bool { return a.Is6() == c.Addr.Is6() && inRanges(ranges, a) }
	switch {
	case c.Kind == ThisNode && v.nestingDepth > 0:
		return Answer{Why: portLabel + " has source ranges, and another Service leads there"}, false
	case c.Kind == ThisNode && slices.ContainsFunc(nodeAddresses(v.Nodes[v.Node]), admitsNodeAddress):
		return Answer{}, true
	case c.Kind == ThisNode:
		// The model does not know which source address the node uses, and its gateway address may be in the ranges.
		return Answer{Why: portLabel + " has source ranges"}, false
	case !inRanges(ranges, c.Addr):
		return Answer{Known: true, Verdicts: []Verdict{Drop},
			Why: portLabel + ": the client is outside the source ranges", Model: "reference.inRanges"}, false
	}
	return Answer{}, true
}

// addVerdict adds verdict to the allowed verdicts, unless it is already among them.
func (a *Answer) addVerdict(verdict Verdict) {
	if !a.Allows(verdict) {
		a.Verdicts = append(a.Verdicts, verdict)
	}
}

// addNested merges the prediction for a nested Service into this Answer. A Service is nested if its address is an
// endpoint of the dialled Service.
func (a *Answer) addNested(next Answer) {
	a.Nested = true
	a.Via = append(a.Via, next.Via...)
	hides := next.Sticky || next.decidedByOtherNode
	masquerades := next.Masquerades || (hides && next.Outside)
	a.HidesClient = a.HidesClient || next.HidesClient || hides
	a.Masquerades = a.Masquerades && masquerades
	a.Outside = a.Outside || next.Outside
	a.Backends = append(a.Backends, next.Backends...)
	a.Why = a.Why + ", which leads on to " + next.Why
	a.Model = "reference.View.leadsOn"
	for _, verdict := range next.Verdicts {
		a.addVerdict(verdict)
	}
}

// dialServicePort predicts the outcome of a connection from client c to port p of the Service svc, at the address
// dialledIP. key is the Service's namespace/name. The role r says how the Service uses dialledIP, for example as a
// ClusterIP.
func (v *View) dialServicePort(
	svc *corev1.Service, key string, p *corev1.ServicePort, r role, c Client, dialledIP netip.Addr,
) Answer {
	what := fmt.Sprintf("Service %s port %d/%s", key, p.Port, protocolOrTCP(p.Protocol))
	all := v.endpoints(key, p, dialledIP.Is6())
	var serving []netip.AddrPort
	for _, e := range filterEndpoints(all, func(e endpoint) bool { return e.ready || e.serving }) {
		serving = append(serving, e.addr)
	}
	if r == roleBalancer && len(svc.Spec.LoadBalancerSourceRanges) > 0 {
		if answer, admitted := v.checkSourceRanges(svc, c, what); !admitted {
			answer.Serving = serving
			return answer
		}
	}
	local := false
	if r == roleCluster {
		local = valueOrZero(svc.Spec.InternalTrafficPolicy) == corev1.ServiceInternalTrafficPolicyLocal
	} else if c.Kind == Outside {
		// Clients inside the cluster are not subject to the external policy.
		local = svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
	}
	use, exists := v.usable(all, local)
	model := "reference.View.usable"
	if !local && len(use) < len(readyElseDraining(all)) {
		model = "reference.View.hinted"
	}
	if v.IsDirect(svc) && c.Kind == Outside && r != roleCluster && !local {
		use = onNodesOf(use, all)
		model = "reference.onNodesOf"
	}
	switch {
	case len(use) == 0 && exists:
		return Answer{Known: true, Verdicts: []Verdict{Drop}, Serving: serving,
			Why: what + ": the policy is Local, and there are endpoints elsewhere only", Model: model}
	case len(use) == 0:
		return Answer{Known: true, Verdicts: []Verdict{Reject}, Serving: serving, Why: what + " has no endpoint",
			Model: model}
	}
	out := Answer{Known: true, Local: local && r != roleCluster, Why: what, Direct: v.IsDirect(svc), Serving: serving,
		Sticky: svc.Spec.SessionAffinity == corev1.ServiceAffinityClientIP, Model: model, Masquerades: true}
	for _, e := range use {
		if next, nested := v.leadsOn(c, out.Local, e.addr, protocolNumber(p.Protocol)); nested {
			if !next.Known {
				return Answer{Why: what + " leads on, and " + next.Why}
			}
			out.addNested(next)
			continue
		}
		out.addVerdict(OK)
		out.Masquerades = false
		if v.isUnroutablePod(e) {
			return Answer{Why: what + " leads to a Pod with an address of no node's Pod network"}
		}
		out.Backends = append(out.Backends, e.addr)
	}
	// Another node may use endpoints that this one does not.
	outside := func(e endpoint) bool { return (e.ready || e.serving) && v.isOutsideCluster(e.addr.Addr()) }
	out.Outside = out.Outside || slices.ContainsFunc(all, outside)
	return out
}

// isOutsideCluster reports whether address a is a destination to which Egresses apply. That excludes the addresses of
// Pods and nodes, the Service CIDRs, link-local addresses and Options.ExceptCIDRs.
func (v *View) isOutsideCluster(a netip.Addr) bool {
	inside := v.isPodAddress(a) || v.IsPooled(a) || v.isNodeAddress(a) || inPrefixes(v.Options.ServiceCIDRs, a)
	return !inside && !inPrefixes(v.Options.ExceptCIDRs, a) && !a.IsLinkLocalUnicast()
}

// leadsOn reports whether an endpoint's address and port belong, or may belong, to another Service. If so, the Answer
// predicts the outcome of client c's connection at that nested Service. keepsSource is true if the outer Service
// preserves the client's address.
func (v *View) leadsOn(c Client, keepsSource bool, to netip.AddrPort, proto uint8) (Answer, bool) {
	a := to.Addr()
	if inPrefixes(v.Options.ServiceCIDRs, a) || v.Serves(a) {
		return v.dialNested(c, keepsSource, to, proto), true
	}
	// The gateway's address is in the Pod CIDR, but belongs to the node.
	ofPod := v.IsPooled(a) || (v.isPodAddress(a) && gateway(v.Nodes[v.nodeOfPodAddress(a)], a.Is6()) != a)
	if ofPod || !v.mayServeOnNodeAddress(to, proto) {
		return Answer{}, false
	}
	for _, name := range slices.Sorted(maps.Keys(v.Nodes)) {
		switch {
		case !slices.Contains(nodeAddresses(v.Nodes[name]), a):
		case name == v.Node:
			return v.dialNested(c, keepsSource, to, proto), true
		default:
			there := *v
			there.Node = name
			next := there.dialNested(Client{Addr: transport(v.Nodes[v.Node], a.Is6()), Kind: Outside}, true, to, proto)
			next.Via = append(next.Via, name)
			next.decidedByOtherNode = true
			return next, true
		}
	}
	return Answer{Why: "a node may have " + a.String()}, true
}

// mayServeOnNodeAddress reports whether any Service would match the given address and port if a node had that address.
// A Service matches if the port is one of its node ports. It also matches if the port is one of its Service ports, and
// the address is one of its external IPs or load balancer IPs.
func (v *View) mayServeOnNodeAddress(to netip.AddrPort, proto uint8) bool {
	for _, svc := range v.Services { // the order does not affect the result
		for _, p := range svc.Spec.Ports {
			if protocolNumber(p.Protocol) == proto &&
				(uint16(p.NodePort) == to.Port() || (uint16(p.Port) == to.Port() && HasExternal(svc, to.Addr()))) {
				return true
			}
		}
	}
	return false
}

// HasExternal reports whether address a is an external IP or a load balancer IP of the Service.
func HasExternal(svc *corev1.Service, a netip.Addr) bool {
	return containsIP(svc.Spec.ExternalIPs, a) || slices.ContainsFunc(svc.Status.LoadBalancer.Ingress,
		func(in corev1.LoadBalancerIngress) bool { return containsIP([]string{in.IP}, a) })
}

// maxNestingDepth is how many times a connection may be forwarded from one Service to another. Beyond it, the model
// makes no prediction.
const maxNestingDepth = 4

// dialNested predicts the outcome of a connection that one Service has forwarded to another Service. keepsSource is
// true if the first Service preserves the client's address. In that case, an outside client still counts as outside. In
// all other cases, the connection counts as coming from the node's own host network.
func (v *View) dialNested(c Client, keepsSource bool, to netip.AddrPort, proto uint8) Answer {
	if v.nestingDepth == maxNestingDepth {
		return Answer{Why: "Services lead to each other"}
	}
	if c.Kind != Outside || !keepsSource {
		c.Kind = ThisNode
	}
	deeper := *v
	deeper.nestingDepth++
	return deeper.Dial(c, to, proto)
}

// isUnroutablePod reports whether endpoint e is a Pod whose address only the Pod's own node can route. Such an address
// is in no Pod CIDR, is not an address of that node, and is not allocated on that node by an IPPool. This includes a
// stale endpoint whose IPPool address has moved to a Pod on another node.
func (v *View) isUnroutablePod(e endpoint) bool {
	return e.isPod && v.nodeOfPodAddress(e.addr.Addr()) == "" && v.nodeOfIPPoolAddress(e.addr.Addr()) != e.node &&
		!slices.Contains(nodeAddresses(v.Nodes[e.node]), e.addr.Addr())
}

// inRanges reports whether the given loadBalancerSourceRanges admit address a. If no range has the address's IP family,
// a /0 range of the other family admits the address.
func inRanges(texts []string, a netip.Addr) bool {
	hasSameFamily, allowsAllOfOther := false, false
	for _, t := range texts {
		p, err := netip.ParsePrefix(strings.TrimSpace(t))
		if err != nil {
			continue
		}
		if p.Masked().Contains(a) {
			return true
		}
		if p.Addr().Is6() == a.Is6() {
			hasSameFamily = true
		} else if p.Bits() == 0 {
			allowsAllOfOther = true
		}
	}
	return allowsAllOfOther && !hasSameFamily
}
