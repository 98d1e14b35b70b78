package services

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/state"
	"towtank/datapath/openflow"
)

// kubeletPort is the kubelet's port if its Node does not report one.
const kubeletPort = 10250

// proxyHealthPort is the port on which load balancers check the health of a node. kube-proxy answers there, or the
// agent if it replaces kube-proxy.
const proxyHealthPort = 10256

// reservedFor describes the cluster component, such as "the kubelet", that uses the address and port in the claim cl.
// It returns "" if none does. No Service may take such a port, even by listing a node's address as its own. The nodes
// would lose contact with each other or with the API server.
func (r *renderer) reservedFor(cl claim) string {
	listens := func(a state.APIServer) bool { return a.Port == cl.Port() }
	if cl.proto == openflow.ProtoTCP && slices.ContainsFunc(r.APIServers.Get(cl.Addr()), listens) {
		return "the API server"
	}
	if x := r.classifyAddress(cl.Addr()); !x.perPort && !x.shared && !r.isEgressIP(cl.Addr()) {
		return ""
	}
	cfg := r.Cfg
	kubelet := int32(kubeletPort)
	for _, name := range r.NodesAt.Get(cl.Addr()) {
		if port := r.Nodes.Get(name).KubeletPort; port != 0 {
			kubelet = port
		}
	}
	switch {
	case cfg.HasTunnel() && cl.proto == openflow.ProtoUDP && cl.Port() == cfg.TunnelPort():
		return "the tunnels between nodes"
	case cfg.Encrypts() && cl.proto == openflow.ProtoUDP && cl.Port() == config.WireGuardPort:
		return "the encryption between nodes"
	case cfg.GossipPort != 0 && cl.proto != openflow.ProtoSCTP && cl.Port() == cfg.GossipPort:
		return "the agents of the nodes"
	case cl.proto == openflow.ProtoTCP && int32(cl.Port()) == kubelet:
		return "the kubelet"
	case cl.proto == openflow.ProtoTCP && cl.Port() == proxyHealthPort && r.NodesAt.Has(cl.Addr()):
		return "the health checks of load balancers"
	}
	return ""
}

// nodePortFree reports whether the node port of a Service port is free of cluster components such as the kubelet. If a
// component uses the port, it adds an Event to the list l. Such a conflict is possible because the node port range is
// configurable.
func (r *renderer) nodePortFree(l *pipeline.List, svc *corev1.Service, port *corev1.ServicePort, v6 bool) bool {
	return !slices.ContainsFunc(r.NodePortAddresses(), func(a netip.Addr) bool {
		cl := claim{netip.AddrPortFrom(a, uint16(port.NodePort)), rule.Protocol(port.Protocol)}
		return a.Is6() == v6 && !checkWinner(l, svc, cl, r.reservedFor(cl), "is needed by %s")
	})
}

// hasNodePort reports whether port has a node port that this agent serves.
func hasNodePort(cfg *config.Config, svc *corev1.Service, port *corev1.ServicePort) bool {
	return cfg.ProxyAll && port.NodePort != 0 && svc.Spec.Type != corev1.ServiceTypeClusterIP
}

// servesNodePortsAt reports whether the given address belongs to some node, and this agent's nodePortAddresses setting
// allows node port traffic at the address. An empty setting allows every address.
func (r *renderer) servesNodePortsAt(a netip.Addr) bool {
	nets := r.Cfg.NodePortAddresses
	if len(nets) > 0 && slices.Contains(r.NodePortAddresses(), a) { // The Node object need not list it.
		return true
	}
	return len(r.NodesAt.Get(a)) > 0 && (len(nets) == 0 ||
		slices.ContainsFunc(nets, func(p netip.Prefix) bool { return p.Contains(a) }))
}
