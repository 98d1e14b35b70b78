package pods

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
)

type renderer struct {
	*state.View
	pipeline func() *pipeline.Node
	onNode   func(datapath.Object) bool
	// segments maps a segment to the port names of its secondary interfaces.
	segments *reads.Table[boundary.Wire, []string]
	bindings portBindings
}

func newRenderer(env *concern.Env) *renderer {
	v := env.View
	segments := reads.Index(v.Sandboxes, strings.Compare,
		func(_ string, s *state.Sandbox, add func(boundary.Wire, string)) {
			if !s.First() {
				add(segmentOf(s.Wire), s.HostIf)
			}
		})
	bindings := portBindings{v, reads.NewTable[string, portBinding](env.Graph)}
	return &renderer{v, concern.Pipeline(env), concern.OnNode(env), segments, bindings}
}

// renderSandbox renders the link and the OVS port of a sandbox. Once the port has an OpenFlow port number, it also
// renders the sandbox's flows.
func (r *renderer) renderSandbox(l *pipeline.List, a boundary.Attachment) (rank datapath.Precedence) {
	name := unit.Sandbox.Of(a)
	s := r.Sandboxes.Get(name)
	if s == nil {
		return rank
	}
	mac, err := openflow.ParseMAC(s.MAC)
	if err != nil {
		pipeline.Add(l, host.Link{}, err)
		return rank
	}
	r.renderLink(l, s, host.MAC(mac))
	if !r.bindings.isStale(name) {
		addPort(l, s)
	}
	for _, ip := range s.IPs {
		if s.First() && r.Cfg.Exposes(ip.Addr()) {
			l.Say(boundary.Ref{Kind: "Node", Name: r.Cfg.NodeName}, "OutsideClusterCIDRs",
				"Packets for the Pod at %s can travel unencrypted: add its network to clusterCIDRs", ip.Addr())
		}
	}
	switch n, of := r.pipeline(), r.OFPorts.Get(s.HostIf); {
	case of == 0 || !n.Ready():
	case !s.First():
		r.renderUplink(l, s)
		if r.uplinkReady(s) {
			n.Interface(l, name, of, mac, r.segment(s.Wire))
		}
	default:
		n.Sandbox(l, name, of, mac, s.IPs, s.Chained, s.Pooled)
		if hops := r.otherHops(s); s.Chained || len(hops) > 0 {
			n.StandIn(l, name, of, mac, s.IPs, hops)
		}
		r.dropUntilEgressKnown(l, s, mac)
	}
	for _, o := range r.conntrackEffects(s) {
		pipeline.Add(l, o, nil)
	}
	return precedence(s)
}

// precedence returns the value that decides whose flow or route is installed if two sandboxes want conflicting ones,
// for example because they have the same address. The newer sandbox wins.
func precedence(s *state.Sandbox) datapath.Precedence { return datapath.Precedence{Age: -s.Age} }

func (r *renderer) renderLink(l *pipeline.List, s *state.Sandbox, mac host.MAC) {
	var inside string
	if s.Netns != "" {
		peer, err := r.peer(s, mac)
		if err != nil {
			pipeline.Add(l, host.Link{}, err)
			return
		}
		inside = peer.String()
	}
	kind := host.LinkVeth
	if s.Chained || s.Device != "" {
		kind = host.LinkDevice
	}
	link, err := host.NewLink(host.Link{
		Name: s.HostIf, Type: kind, MTU: r.mtu(s), Alias: host.AliasPrefix + s.ContainerID + "/" + s.Ifname,
		Guard: !r.InKernel(), Peer: inside,
	})
	pipeline.Add(l, link, err)
}

// peer returns the configuration of the container's side of the interface.
func (r *renderer) peer(s *state.Sandbox, mac host.MAC) (host.Peer, error) {
	var routes []host.PeerRoute
	for _, r := range s.Routes {
		routes = append(routes, host.PeerRoute(r))
	}
	routeMTU := 0
	if s.First() {
		routeMTU = r.Cfg.RouteMTU()
	}
	return host.NewPeer(host.Peer{
		Device: s.Device, Netns: s.Netns, Name: s.Ifname, MAC: mac, MTU: r.mtu(s), Addresses: s.IPs,
		Gateways: s.Gateways(), Routes: routes, TxOffload: r.InKernel(), RouteMTU: routeMTU,
		Alone: slices.DeleteFunc(slices.Clone(s.IPs), func(ip netip.Prefix) bool {
			return !s.First() || !r.Cfg.StandsAlone(ip)
		}),
	})
}

// otherHops returns the next hops of s that are not the node's current gateways. They include the old gateway if the
// Node's Pod CIDRs have changed since the Pod was created.
func (r *renderer) otherHops(s *state.Sandbox) []netip.Addr {
	hops := slices.Clone(s.NextHops)
	for _, r := range s.Routes {
		if r.Via.IsValid() && !slices.Contains(hops, r.Via) {
			hops = append(hops, r.Via)
		}
	}
	return slices.DeleteFunc(hops, func(hop netip.Addr) bool {
		own, _ := r.Cfg.Gateway(hop.Is6())
		return hop == own
	})
}
