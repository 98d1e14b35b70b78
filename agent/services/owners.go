package services

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath/openflow"
)

// Any user who may create a Service can write any address into externalIPs. So an external IP is served only if the
// address has no known owner, or the owner belongs to the same tenant:
//
//	address                                               may be used by
//	a ClusterIP, a load balancer's or a pool's address    Services of that Service's namespace
//	an Egress IP                                          Services of the namespaces that the Egress applies to
//	a Node's address                                      any Service, except for reserved, node and host ports
//	a Pod's address, an address between host and bridge   no Service
//	an unused address of the Service network              no Service

// ownedBy returns the addresses that Kubernetes or a load balancer allocated to svc, no matter which proxy serves them.
func ownedBy(svc *corev1.Service) (list []netip.Addr) {
	for _, v6 := range []bool{false, true} {
		if ip := clusterIP(svc, v6); ip.IsValid() {
			list = append(list, ip)
		}
	}
	if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return list
	}
	for _, in := range svc.Status.LoadBalancer.Ingress {
		if ip, err := boundary.ParseAddr(in.IP); err == nil {
			list = append(list, ip)
		}
	}
	return list
}

// otherOwner describes the owner, such as "Service ns/name" or "Egress name", that keeps Services of the given
// namespace from using the external IP and port in the claim cl. It returns "" if these Services may use them.
func (r *renderer) otherOwner(namespace string, cl claim) string {
	ip := cl.Addr()
	if virtualNet4.Contains(ip) || virtualNet6.Contains(ip) || ip == pipeline.ServiceVIP(ip.Is6()) ||
		ip == pipeline.NodePortVIP(ip.Is6()) || pipeline.VirtualReserved.Contains(ip) {
		return "the agent"
	}
	// Any address may become an Egress IP, and its first tunnel packets would arrive before the Service has released
	// it.
	if r.Cfg.HasTunnel() && cl.proto == openflow.ProtoUDP && cl.Port() == r.Cfg.TunnelPort() {
		return "the tunnels between nodes"
	}
	if pod := r.hostPortOwner(namespace, cl); pod != "" {
		return pod
	}
	if r.belongsToNode(ip) {
		return r.portOwner(namespace, cl)
	}
	owner := ""
	if r.inServiceNetwork(ip) {
		owner = "the network of the ClusterIPs"
	}
	for _, key := range r.claims.owners.Get(ip) {
		if namespaceOf(key) == namespace {
			return ""
		}
		owner = "Service " + key
	}
	if owner != "" {
		return owner
	}
	for _, e := range r.EgressesAt.Get(ip) {
		if r.appliesTo(e.Name, namespace) {
			return ""
		}
		owner = "Egress " + e.Name
	}
	return owner
}

// hostPortOwner returns "Pod KEY" if a Pod on this node uses the address and port in the claim cl as a host port. Only
// Pods outside the given namespace count. It returns "" if there is no such Pod.
func (r *renderer) hostPortOwner(namespace string, cl claim) string {
	unlisted := r.Addresses.Has(cl.Addr()) && !r.EgressesAt.Has(cl.Addr())
	if !slices.Contains(r.NodesAt.Get(cl.Addr()), r.Cfg.NodeName) && !unlisted {
		return ""
	}
	for _, ip := range []netip.Addr{{}, cl.Addr()} {
		for _, pod := range r.HostPorts.Get(state.HostPort{Proto: cl.proto, Number: cl.Port(), IP: ip}) {
			if namespaceOf(pod) != namespace {
				return "Pod " + pod
			}
		}
	}
	return ""
}

// portOwner returns "Service KEY" if a Service's load balancer uses the Node address and port in the claim cl. Only
// Services outside the given namespace count. It returns "" if there is no such Service. A Service owns the port even
// if the agent does not serve its load-balancer address.
func (r *renderer) portOwner(namespace string, cl claim) string {
	uses := func(p corev1.ServicePort) bool {
		return uint16(p.Port) == cl.Port() && rule.Protocol(p.Protocol) == cl.proto
	}
	for _, key := range r.claims.owners.Get(cl.Addr()) {
		if namespaceOf(key) != namespace && slices.ContainsFunc(r.Services.Get(key).Spec.Ports, uses) {
			return "Service " + key
		}
	}
	return ""
}

func namespaceOf(key string) string {
	namespace, _, _ := strings.Cut(key, "/")
	return namespace
}

// belongsToNode reports whether ip is a Node's own address. An address that a Node lists normally counts. The exception
// is an address that an Egress uses, or that a Service has from an ExternalIPPool, because some cloud providers list
// these in the Node that holds them. Such an address counts only if it is one of the Node's primary addresses.
func (r *renderer) belongsToNode(ip netip.Addr) bool {
	return slices.ContainsFunc(r.NodesAt.Get(ip), func(name string) bool {
		return state.IsPrimary(r.Nodes.Get(name), ip) || !r.EgressesAt.Has(ip)
	})
}

// isEgressIP reports whether an Egress object uses the address ip. A Service's pool address does not count. Tunnels
// between nodes may end at an Egress IP.
func (r *renderer) isEgressIP(ip netip.Addr) bool {
	return slices.ContainsFunc(r.EgressesAt.Get(ip), func(e state.EgressAt) bool { return !e.OfService })
}

// mayBeEgressIP is like isEgressIP for the external IP x. Until the Egresses have synced, it also returns true if the
// previous agent has left the address's other ports alone, and no Node explains that.
func (r *renderer) mayBeEgressIP(x externalAddress) bool {
	if r.installed == nil || r.Synced(boundary.KindEgress) {
		return r.isEgressIP(x.Addr)
	}
	var allPorts, singlePorts pipeline.List
	r.pipeline().ServiceAddress(&allPorts, x.Addr)
	r.pipeline().RefuseOtherPorts(&singlePorts, x.Addr)
	wasPerPort := slices.ContainsFunc(singlePorts.Objects(), r.onNode)
	wasCaptured := slices.ContainsFunc(allPorts.Objects(), r.onNode)
	return (wasPerPort && !x.perPort) || (!wasCaptured && !x.shared)
}

// appliesTo reports whether an Egress can select Pods of a namespace.
func (r *renderer) appliesTo(egress, namespace string) bool {
	to := r.Egresses.Get(egress).Spec.AppliedTo
	if to.NamespaceSelector == nil {
		return to.PodSelector != nil
	}
	selector, err := metav1.LabelSelectorAsSelector(to.NamespaceSelector)
	set, known := r.Namespaces.Lookup(namespace)
	return err == nil && known && selector.Matches(labels.Set(set))
}

// awaitsOwners reports whether the watches of Egresses, Namespaces, Pods and IPPools have yet to sync. Until they have,
// it is unknown who may use an external IP. The result is always false for the temporary renderer of the function At,
// which has no datapath.
func (r *renderer) awaitsOwners() bool {
	return r.installed != nil &&
		!r.Synced(boundary.KindEgress, boundary.KindNamespace, boundary.KindPod, boundary.KindIPPool)
}

// mayUse reports whether svc may use the external IP and port in the claim cl. If they belong to another namespace or
// to the cluster, it returns false and adds an Event to the list l.
//
// The owners of addresses are unknown until the watches of awaitsOwners have synced. Until then, the result is true
// only if the switch already serves the address and port for the same Service port. The parameter portUnit is that
// port's unit name, from which the cookie of its flows is derived.
func (r *renderer) mayUse(l *pipeline.List, svc *corev1.Service, portUnit string, cl claim) bool {
	if r.awaitsOwners() {
		f, ok := r.installed(pipeline.EntryKey(cl.proto, cl.AddrPort)).(*openflow.Flow)
		// The only port of a Service may have no name, and must get one when a second port is added.
		unnamed := unit.Port{Service: svc.Namespace + "/" + svc.Name, V6: cl.Addr().Is6(),
			Name: portName("", corev1.Protocol(rule.ProtocolName(cl.proto)))}
		return ok && (f.Cookie() == pipeline.CookieOf(portUnit) ||
			f.Cookie() == pipeline.CookieOf(unit.ServicePort.Of(unnamed)))
	}
	owner := r.otherOwner(svc.Namespace, cl)
	if owner != "" {
		l.Say(refOf(svc), "AddressInUse", "%s/%s belongs to %s", cl.AddrPort, rule.ProtocolName(cl.proto), owner)
	}
	return owner == ""
}
