package reference

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/internal/lib/modes"
	"towtank/internal/sim/underlay"
)

// IP protocol numbers.
const (
	protoTCP  = 6
	protoUDP  = 17
	protoSCTP = 132
)

// Client is the source of a connection, as seen by the node that handles the connection.
type Client struct {
	Addr netip.Addr
	Kind ClientKind
}

// ClientKind is the location of a client, relative to the node that handles its connection.
type ClientKind int

// The locations that a client can have, relative to the node that handles its connection.
const (
	LocalPod ClientKind = iota // a Pod on this node that does not use the host network
	ThisNode                   // a process in this node's host network
	Outside                    // any client whose packets arrive from the node's network
)

// Answer lists the correct outcomes of a new connection, as predicted by [View.Dial].
type Answer struct {
	// Known is false if the model makes no prediction, for example because no Service has the address.
	Known bool
	// Verdicts are the allowed outcomes.
	Verdicts []Verdict
	// Backends are the endpoints that may receive the connection, sorted.
	Backends []netip.AddrPort
	// Serving are the endpoints of the Service port that are ready or serving. An open flow may stay with any of them.
	Serving []netip.AddrPort
	// Local is set if externalTrafficPolicy Local applies to the connection, so that the client's address is preserved.
	Local bool
	// Nested is set if an endpoint is itself the address of another Service. The model then does not predict which
	// source address the final endpoint sees.
	Nested bool
	// HidesClient is set if such a nested Service has session affinity, or is reached at a node port of another node. A
	// Pod's connection may then lose its source address.
	HidesClient bool
	// Outside is set if an endpoint is outside the cluster, so that Egresses apply to connections to it.
	Outside bool
	// Masquerades is set if every possible path goes through a nested Service that hides the client's address and that
	// may have an endpoint outside the cluster.
	Masquerades bool
	// Via lists the other nodes that also load-balance the connection, because an endpoint is one of their node ports.
	Via []string
	// Sticky is set if the Service has session affinity, so that the client's next connection reaches the same
	// endpoint.
	Sticky bool
	// Direct is set if the Service's external addresses should use direct server return.
	Direct bool
	// Why explains the prediction, or its absence, for failure messages.
	Why string
	// Model names the function of this package that made the prediction, for failure messages. The names are string
	// literals, which must be updated when such a function is renamed.
	Model string

	decidedByOtherNode bool // the answer comes from the view of another node
}

// Allows reports whether v is one of the allowed verdicts.
func (a *Answer) Allows(v Verdict) bool { return slices.Contains(a.Verdicts, v) }

// candidate is the predicted outcome of a connection for one Service port that matches the dialled address and port. If
// several Service ports match, their priority and creation time decide between them.
type candidate struct {
	priority int
	created  int64
	answer   Answer
}

// Dial predicts the outcome of a new connection from client c to the given address and port, when this node
// load-balances the connection. proto is an IP protocol number. A node port matches only on an address of this node.
func (v *View) Dial(c Client, to netip.AddrPort, proto uint8) Answer {
	if component := v.clusterComponentAt(to, proto); component != "" {
		return Answer{Why: to.String() + " is the port of " + component}
	}
	v = v.withParsedNodes()
	var found []candidate
	ownsAllPorts := false      // some Service owns all ports of the address
	sharesWithMachine := false // some Service leaves the other ports of the address to a host
	for _, key := range slices.Sorted(maps.Keys(v.Services)) {
		svc := v.Services[key]
		role := v.roleOf(svc, to.Addr())
		if role == roleNone {
			continue
		}
		if role == roleForeign {
			return Answer{Why: "Service " + key + " is somebody else's to serve"}
		}
		if (role == roleExternal || role == roleBalancer) && v.exceedsShare(svc.Namespace) {
			return Answer{Why: "the namespace of " + key + " has more than its share of external addresses"}
		}
		if !v.Options.ProxyAll && role == roleBalancer && c.Kind != LocalPod {
			return Answer{Why: "the host does not lead to " + to.Addr().String()}
		}
		all := v.hasAllPorts(svc, role, to.Addr())
		ownsAllPorts = ownsAllPorts || all
		sharesWithMachine = sharesWithMachine || !all
		for i := range svc.Spec.Ports {
			p := &svc.Spec.Ports[i]
			if protocolNumber(p.Protocol) != proto {
				continue
			}
			number := uint16(p.Port)
			if role == roleNode {
				number = uint16(p.NodePort)
			}
			if number != to.Port() || number == 0 {
				continue
			}
			if why := v.portConflict(svc, key, role, number, proto); why != "" {
				return Answer{Why: why}
			}
			answer := v.dialServicePort(svc, key, p, role, c, to.Addr())
			priority := v.claimPriority(svc, role, to.Addr())
			found = append(found, candidate{priority, svc.CreationTimestamp.Unix(), answer})
		}
	}
	switch {
	case len(found) > 0:
		return oldest(found)
	case ownsAllPorts && sharesWithMachine: // it depends on whether the younger Service got any port
		return Answer{Why: "Services differ on the other ports of " + to.Addr().String()}
	case ownsAllPorts:
		return Answer{Known: true, Verdicts: []Verdict{Reject}, Why: "no Service port is " + to.String(),
			Model: "reference.View.hasAllPorts"}
	case inPrefixes(v.Options.ServiceCIDRs, to.Addr()):
		return Answer{Known: true, Verdicts: []Verdict{Drop}, Why: "no Service has " + to.Addr().String(),
			Model: "reference.View.roleOf"}
	}
	return Answer{Why: "no Service has " + to.String()}
}

// portConflict returns the reason why nodes may not serve the given port of Service svc: a tunnel, a hostPort or a
// cluster component uses that port. It returns "" if there is no conflict. key is the Service's namespace/name, and r
// says how the Service uses the dialled address, for example as an external IP.
func (v *View) portConflict(svc *corev1.Service, key string, r role, port uint16, proto uint8) string {
	isTunnelPort := proto == protoUDP && (port == genevePort || port == vxlanPort)
	switch {
	case r == roleExternal && isTunnelPort:
		return "an external IP does not get the port that the cluster's tunnels have"
	case r == roleExternal && v.isHostPortOfOtherNamespace(svc.Namespace, port):
		return "a Pod of another namespace has the port if this node has the address"
	case r == roleNode && v.isNodePortReserved(port, proto):
		return "the cluster needs the node port of " + key + " on an address of this node"
	}
	return ""
}

// hasAllPorts reports whether the Service svc owns address a on all ports. Connections to ports that no Service defines
// are then rejected. The role r says how svc uses the address.
//
// In these cases the result is false, and the undefined ports belong to the machine that has the address:
//   - The address is a node's address, an external IP, or an address of the API server.
//   - The address is a load balancer IP that is in Options.Machines and not from an ExternalIPPool.
func (v *View) hasAllPorts(svc *corev1.Service, r role, a netip.Addr) bool {
	if r == roleNode || r == roleExternal || v.isAPIServer(a) {
		return false
	}
	pooled, _ := BalancerOf(svc)
	return r == roleCluster || pooled == a || !inPrefixes(v.Options.Machines, a)
}

// clusterComponentAt returns a description of the cluster component that may listen at the given address and port, or
// "" if there is none. The components are a node's tunnels, the agents' gossip, a kubelet and the API server. No
// Service may take over such a port.
func (v *View) clusterComponentAt(to netip.AddrPort, proto uint8) string {
	mayBeHeld := func(a netip.Addr) bool { return len(v.egressesWith(a)) > 0 || inPrefixes(v.Options.Machines, a) }
	if isNodeComponentPort(to.Port()) && mayBeHeld(to.Addr()) {
		return "a node that may have the address"
	}
	if proto != protocolNumber(corev1.ProtocolTCP) {
		return ""
	}
	for _, slice := range v.Slices["default/kubernetes"] { //determinism:ignore it is an or
		at := func(e discoveryv1.Endpoint) bool { return containsIP(e.Addresses, to.Addr()) }
		on := func(p discoveryv1.EndpointPort) bool { return p.Port != nil && *p.Port == int32(to.Port()) }
		if slices.ContainsFunc(slice.Endpoints, at) && slices.ContainsFunc(slice.Ports, on) {
			return "the API server"
		}
	}
	for _, n := range v.Nodes { //determinism:ignore it is an or
		has := func(a corev1.NodeAddress) bool { return containsIP([]string{a.Address}, to.Addr()) }
		port := n.Status.DaemonEndpoints.KubeletEndpoint.Port
		if port == int32(to.Port()) && slices.ContainsFunc(underlay.Addresses(n), has) {
			return "a kubelet"
		}
	}
	return ""
}

// isNodePortReserved reports whether a cluster component uses port on any address of this node. The port is then not
// served as a node port on any of the node's addresses.
func (v *View) isNodePortReserved(port uint16, proto uint8) bool {
	n := v.Nodes[v.Node]
	return n != nil && slices.ContainsFunc(underlay.Addresses(n), func(a corev1.NodeAddress) bool {
		ip, err := netip.ParseAddr(a.Address)
		return err == nil && v.clusterComponentAt(netip.AddrPortFrom(ip, port), proto) != ""
	})
}

// isAPIServer reports whether address a is an endpoint of the Service default/kubernetes.
func (v *View) isAPIServer(a netip.Addr) bool {
	for _, slice := range v.Slices["default/kubernetes"] { // the order does not affect the result
		if slices.ContainsFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
			return containsIP(e.Addresses, a)
		}) {
			return true
		}
	}
	return false
}

// oldest predicts the outcome of a connection to an address and port that several Services may share. Each candidate
// holds the prediction for one of these Services. The result is the prediction for the Service with the highest
// priority, and among those for the oldest. If such Services were created in the same second, any of them may get the
// traffic, so their predictions are merged.
func oldest(candidates []candidate) Answer {
	highest := slices.MaxFunc(candidates, func(a, b candidate) int { return a.priority - b.priority }).priority
	candidates = slices.DeleteFunc(candidates, func(f candidate) bool { return f.priority < highest })
	first := slices.MinFunc(candidates, func(a, b candidate) int { return int(a.created - b.created) }).created
	var out Answer
	n := 0
	for _, f := range candidates {
		if f.created != first {
			continue
		}
		n++
		if n == 1 {
			out = f.answer
			continue
		}
		out.Local = out.Local && f.answer.Local
		out.Nested = out.Nested || f.answer.Nested
		out.Sticky = out.Sticky && f.answer.Sticky
		out.Via = slices.Concat(out.Via, f.answer.Via)
		out.HidesClient = out.HidesClient || f.answer.HidesClient
		out.Outside = out.Outside || f.answer.Outside
		out.Masquerades = out.Masquerades || f.answer.Masquerades
		out.Why += "; or " + f.answer.Why
		for _, verdict := range f.answer.Verdicts {
			if !out.Allows(verdict) {
				out.Verdicts = append(slices.Clone(out.Verdicts), verdict)
			}
		}
		out.Backends = append(slices.Clone(out.Backends), f.answer.Backends...)
		out.Serving = slices.Concat(out.Serving, f.answer.Serving)
	}
	if len(candidates) > 1 {
		out.Model = "reference.oldest"
	}
	slices.SortFunc(out.Backends, netip.AddrPort.Compare)
	return out
}

// role is the way in which a Service uses an address.
type role int

const (
	roleNone     role = iota
	roleCluster       // a ClusterIP of the Service
	roleNode          // an address of this node, for a NodePort
	roleExternal      // an external IP
	roleBalancer      // a load balancer IP
	roleForeign       // an address of a Service that nodes skip or leave to another proxy
)

// Serves reports whether this node load-balances address a as a load balancer IP or an external IP of any Service.
func (v *View) Serves(a netip.Addr) bool {
	for _, svc := range v.Services { //determinism:ignore it is an or
		if r := v.roleOf(svc, a); r == roleBalancer || r == roleExternal {
			return true
		}
	}
	return false
}

// Skips reports whether nodes with these options leave the Service to another proxy, or to none.
func (o *Options) Skips(svc *corev1.Service) bool {
	if _, headless := svc.Labels[corev1.IsHeadlessService]; headless {
		return true
	}
	names := append([]string{svc.Namespace + "/" + svc.Name, svc.Spec.ClusterIP}, svc.Spec.ClusterIPs...)
	for _, entry := range o.SkipServices {
		if slices.Contains(names, entry) {
			return true
		}
	}
	proxyName, hasProxyName := svc.Labels["service.kubernetes.io/service-proxy-name"]
	if o.ServiceProxyName == "" {
		return hasProxyName
	}
	return proxyName != o.ServiceProxyName
}

// roleOf returns how the Service svc uses address a, for example as a ClusterIP or an external IP. Unlike
// addressRole, roleOf takes into account that nodes do not proxy some Services.
func (v *View) roleOf(svc *corev1.Service, a netip.Addr) role {
	if svc.Spec.Type == corev1.ServiceTypeExternalName || svc.Spec.ClusterIP == corev1.ClusterIPNone ||
		svc.Spec.ClusterIP == "" {
		return roleNone
	}
	r := v.addressRole(svc, a)
	if r == roleNone {
		return r
	}
	if v.Options.Skips(svc) {
		if r == roleNode {
			return roleNone
		}
		return roleForeign
	}
	return r
}

// addressRole returns how the Service svc uses address a, for example as a ClusterIP or an external IP. It assumes that
// nodes proxy the Service.
func (v *View) addressRole(svc *corev1.Service, a netip.Addr) role {
	ips := svc.Spec.ClusterIPs
	if len(ips) == 0 {
		ips = []string{svc.Spec.ClusterIP}
	}
	if containsIP(ips, a) {
		return roleCluster
	}
	// A family that the Service does not have is not served on any address.
	if !slices.ContainsFunc(ips, func(t string) bool {
		ip, err := netip.ParseAddr(t)
		return err == nil && ip.Is6() == a.Is6()
	}) {
		return roleNone
	}
	// The model makes no prediction for an external address that is also a node's address: that node serves it. An
	// address in a Pod CIDR, or allocated from an IPPool, belongs to its Pod.
	ofNodeOrPod := v.isNodeAddress(a) || v.isPodAddress(a) || v.IsPooled(a)
	isExternalIP := !ofNodeOrPod && v.Options.ProxyAll && containsIP(svc.Spec.ExternalIPs, a)
	if isExternalIP && v.mayUseExternalIP(svc.Namespace, a) {
		return roleExternal
	}
	if !ofNodeOrPod && v.servesLoadBalancerIP(svc, a) {
		return roleBalancer
	}
	if v.Options.ProxyAll && svc.Spec.Type != corev1.ServiceTypeClusterIP && v.servesNodePortsAt(a) {
		return roleNode
	}
	return roleNone
}

// servesNodePortsAt reports whether this node serves node ports on address a. The address must be a loopback address or
// an address of this node, and Options.NodePortAddresses must allow it.
func (v *View) servesNodePortsAt(a netip.Addr) bool {
	if !a.IsLoopback() && !slices.Contains(nodeAddresses(v.Nodes[v.Node]), a) {
		return false
	}
	return len(v.Options.NodePortAddresses) == 0 || inPrefixes(v.Options.NodePortAddresses, a)
}

// servesLoadBalancerIP reports whether address a is a load balancer IP of the Service svc that nodes load-balance
// themselves.
func (v *View) servesLoadBalancerIP(svc *corev1.Service, a netip.Addr) bool {
	pooled, _ := BalancerOf(svc)
	if (!v.Options.ProxyLoadBalancerIPs && !pooled.IsValid()) || svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return false
	}
	return slices.ContainsFunc(svc.Status.LoadBalancer.Ingress, func(in corev1.LoadBalancerIngress) bool {
		return valueOrZero(in.IPMode) != corev1.LoadBalancerIPModeProxy && containsIP([]string{in.IP}, a)
	})
}

func (v *View) isNodeAddress(a netip.Addr) bool {
	return slices.ContainsFunc(v.parsedNodes(), func(n parsedNode) bool { return slices.Contains(n.addresses, a) })
}

func containsIP(texts []string, a netip.Addr) bool {
	return slices.ContainsFunc(texts, func(t string) bool {
		ip, err := netip.ParseAddr(t)
		return err == nil && ip == a
	})
}

func protocolNumber(p corev1.Protocol) uint8 {
	switch protocolOrTCP(p) {
	case corev1.ProtocolUDP:
		return protoUDP
	case corev1.ProtocolSCTP:
		return protoSCTP
	}
	return protoTCP
}

// IsDirect reports whether the Service should use direct server return (DSR). The Service's load-balancer-mode
// annotation overrides the cluster's default. However, the annotation cannot enable DSR for a Service with external
// IPs.
func (v *View) IsDirect(svc *corev1.Service) bool {
	mode := svc.Annotations["service.antrea.io/load-balancer-mode"]
	if v.Options.DSR {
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

// SourceAt reports whether the given endpoint may correctly see sourceIP as the source address of a connection from
// client c. For policyLocal, pass the field Local of the connection's [Answer].
func (v *View) SourceAt(c Client, endpoint netip.AddrPort, sourceIP netip.Addr, policyLocal bool) bool {
	e := endpoint.Addr()
	v6 := e.Is6()
	gw := gateway(v.Nodes[v.Node], v6)
	own := []netip.Addr{gw, transport(v.Nodes[v.Node], v6), internalIP(v.Nodes[v.Node], v6)}
	endpointNode := cmp.Or(v.nodeOfPodAddress(e), v.nodeOfIPPoolAddress(e))
	onNode := slices.Contains(nodeAddresses(v.Nodes[v.Node]), e)
	switch {
	case onNode:
		// The endpoint is on this node's host network. Between the bridge and the host, the client may be translated to
		// a link-local address.
		return true
	case c.Kind == LocalPod && c.Addr == e:
		return sourceIP != c.Addr // a Pod must not see its own address as the client's
	case c.Kind == LocalPod && endpointNode != "" && endpointNode != v.Node && !v.isPodAddress(c.Addr):
		return sourceIP == c.Addr || sourceIP == gw // other nodes can route it if it is from an IPPool
	case c.Kind == LocalPod && endpointNode != "":
		return sourceIP == c.Addr
	case c.Kind == ThisNode && endpointNode != "":
		return slices.Contains(own, sourceIP)
	case endpointNode == "":
		// The endpoint is outside the Pod networks. The source may be translated to any address that is not a Pod's,
		// and an outside client may keep its own. With noSNAT, so may a Pod.
		return (sourceIP == c.Addr && (c.Kind == Outside || v.Options.NoSNAT)) || !v.isPodAddress(sourceIP)
	case policyLocal || endpointNode == v.Node:
		return sourceIP == c.Addr
	}
	return sourceIP == c.Addr || slices.Contains(own, sourceIP)
}

func (v *View) isPodAddress(a netip.Addr) bool { return v.nodeOfPodAddress(a) != "" }
