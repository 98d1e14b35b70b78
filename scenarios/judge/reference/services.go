package reference

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/sim/underlay"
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
	// Contested is set if several Services of the same age have the address and port. The prediction then merges the
	// outcomes for all of them.
	Contested bool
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
		out.Contested = true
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
