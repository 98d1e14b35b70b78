package nodes

import (
	"net/netip"

	"towtank/agent/announce"
	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/ovsdb"
)

type renderer struct {
	*state.View
	pipeline func() *pipeline.Node
	onNode   func(datapath.Object) bool
	leaving  *reads.Table[netip.Addr, bool] // see state.State.LeavingPooled
}

// host renders the node's basic setup: the gateway and tunnel ports, netfilter rules and static flows.
func (r renderer) host(l *pipeline.List, _ string) (rank datapath.Precedence) {
	p := r.pipeline()
	cfg := r.Cfg
	gw, err := ovsdb.NewPort(ovsdb.PortSpec{
		Name: cfg.ToHost.Name, Type: "internal", OFPortRequest: cfg.ToHost.OFPort, MAC: p.GWMAC.String(),
		MTURequest:  uint16(cfg.MTU),
		ExternalIDs: map[string]string{"towtank-type": ovsdb.RoleGateway},
	})
	pipeline.Add(l, gw, err)
	if cfg.HasTunnel() {
		tun, err := ovsdb.NewPort(ovsdb.PortSpec{
			Name: cfg.ToNodes.Name, Type: cfg.TunnelType, OFPortRequest: cfg.ToNodes.OFPort,
			Options:     map[string]string{"key": "flow", "remote_ip": "flow"},
			ExternalIDs: map[string]string{"towtank-type": ovsdb.RoleTunnel},
		})
		pipeline.Add(l, tun, err)
	}
	p.Netfilter(l)
	if r.HasWireGuard() {
		p.WireGuard(l)
	}
	if r.HasGateway() {
		p.Gateway(l)
	}
	p.Static(l)
	if cfg.ProxyAll && p.Ready() {
		for _, a := range r.NodePortAddresses() {
			p.NodePortAddress(l, a)
		}
	}
	return rank
}

// remoteNode returns the named node if flows to it can be rendered. It returns nil for this node and for an unknown
// node. It also returns nil until the bridge's own ports have OpenFlow port numbers.
func (r renderer) remoteNode(name string) *state.Node {
	if name == r.Cfg.NodeName || !r.pipeline().Ready() {
		return nil
	}
	return r.Nodes.Get(name)
}

// peer renders the flows, routes, WireGuard peer and tunnel neighbours that lead to the named node and its Pod CIDRs.
func (r renderer) peer(l *pipeline.List, name string) (rank datapath.Precedence) {
	r.encryptTo(l, name)
	node := r.remoteNode(name)
	if node == nil {
		return rank
	}
	if r.CutOff() {
		l.Say(boundary.Ref{Kind: "Node", Name: r.Cfg.NodeName}, "NoTunnels",
			"Pods of other nodes cannot be reached: %s", r.Features().NoTunnels)
	}
	for _, a := range node.Addresses {
		if _, ok := r.Cfg.Gateway(a.Is6()); ok {
			r.pipeline().PeerAddress(l, unit.Node.Of(name), a)
		}
	}
	var last netip.Addr // both IP families may use the same tunnel
	for _, cidr := range node.PodCIDRs {
		peer := r.addPodRoute(l, unit.Node.Of(name), cidr, node)
		if peer.IsValid() && peer != last && r.Cfg.HasTunnel() && r.Cfg.NeedsTunnel(peer) && !r.InKernel() {
			pipeline.Add(l, announce.TunnelNeighbour{IP: peer, Node: name, Away: !r.IsAlive(name)}, nil)
		}
		if peer.IsValid() && r.pipeline().HasDSR() {
			r.avoidIfDown(l, name, cidr)
		}
		last = peer
	}
	return datapath.Precedence{Age: node.Created}
}

// avoidIfDown adds the flows that steer direct server return away from the named node and its Pod CIDR pods, if that
// node is down. A starting agent keeps the flows that it finds, until it has joined the gossip.
func (r renderer) avoidIfDown(l *pipeline.List, name string, pods netip.Prefix) {
	if r.View.IsDown(name) {
		r.pipeline().PeerDown(l, unit.Node.Of(name), pods)
		return
	}
	if r.Synced(state.Gossip) {
		return
	}
	var flows pipeline.List
	r.pipeline().PeerDown(&flows, unit.Node.Of(name), pods)
	for _, flow := range flows.Objects() {
		if r.onNode(flow) {
			pipeline.Add(l, flow, nil)
		}
	}
}

// podIP renders the flows and routes to the Pod that has the given IPPool address, if that Pod is on another node. On
// the Pod's own node, it renders only a flow that applies while the Pod's interface is being removed.
func (r renderer) podIP(l *pipeline.List, a netip.Addr) (rank datapath.Precedence) {
	if node := r.remoteNode(r.NodeOfPooled(a)); node != nil {
		r.addPodRoute(l, unit.PodIP.Of(a), netip.PrefixFrom(a, a.BitLen()), node)
	}
	if r.leaving.Has(a) && r.Pooled.Has(a) && r.pipeline().Ready() {
		r.pipeline().LeavingPod(l, unit.PodIP.Of(a), a)
	}
	return rank
}

// addPodRoute adds the flows and host routes that send traffic for the given prefix to the given node. The argument
// unitName identifies the owner of the flows. addPodRoute returns the node's address that the flows use, or the zero
// Addr if the node is unreachable (see state.View.WayTo).
func (r renderer) addPodRoute(l *pipeline.List, unitName string, to netip.Prefix, node *state.Node) netip.Addr {
	peer := r.WayTo(node, to.Addr().Is6())
	if !peer.IsValid() {
		return peer
	}
	r.pipeline().PeerFlows(l, unitName, to, peer)
	if r.HasGateway() {
		r.pipeline().PeerRoutes(l, to, peer)
	}
	return peer
}
