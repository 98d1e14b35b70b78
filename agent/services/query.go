package services

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// Port names a Service port.
type Port struct {
	Service string // namespace/name
	Name    string // "" if the port has none
}

// At returns the Service port that an address and port lead to on this node: a ClusterIP, an external
// or load-balancer address, or a node address with a NodePort.
func At(t *state.State, dst netip.AddrPort, proto corev1.Protocol) (Port, bool) {
	v := t.View
	// The query builds its own index in a temporary graph, so that nothing keeps updating it afterwards.
	services := reads.Over(&reads.Graph{}, t.Services.All(), reads.Identical)
	r := &renderer{View: v, claims: newClaimIndex(t.Cfg, services.Table),
		pipeline: func() *pipeline.Node { return pipeline.Of(t) },
		standIn:  func(ip netip.Addr) netip.Addr { return nthStandIn(ip.Is6(), hashOf(ip)) }}
	v6 := dst.Addr().Is6()
	toNode := slices.Contains(v.NodePortAddresses(), dst.Addr())
	for _, key := range reads.Keys(v.Services.Keyed, strings.Compare) {
		svc := t.Services.Peek(key)
		if !isServed(t.Cfg, svc, v6) {
			continue
		}
		for i := range svc.Spec.Ports {
			p := &svc.Spec.Ports[i]
			if protocolOf(p) != proto {
				continue
			}
			sp := &servicePort{}
			sp.V6 = v6
			r.addFrontends(&pipeline.List{}, sp, svc, p, false, false)
			for _, f := range sp.Frontends {
				if f.Port == dst.Port() && (f.Addr == dst.Addr() || (f.NodePort && toNode)) {
					return Port{key, p.Name}, true
				}
			}
		}
	}
	return Port{}, false
}

// Dialled implements state.Frontends. It returns the Service and the port that own an OpenFlow group, and the address
// that the client connected to. The argument bridgeAddr is the destination address that the bridge saw, which the host
// may have translated. For a node port, the original address is lost, so Dialled returns this node's transport address.
// If the group is unknown, it returns "", 0 and bridgeAddr.
func (s *Services) Dialled(group uint32, bridgeAddr netip.Addr) (service string, port uint16, dialled netip.Addr) {
	name := s.env.Groups.Unit(group)
	if name == "" {
		return "", 0, bridgeAddr
	}
	key := unit.ServicePort.Key(name)
	svc, p := findPort(s.view, key)
	if svc == nil {
		return "", 0, bridgeAddr
	}
	dialled = bridgeAddr
	if own, ok := s.view.Cfg.Transport(key.V6); ok && bridgeAddr == nodePortTarget(s.view.Cfg, key.V6) {
		dialled = own
	} else if pipeline.IsVirtual(bridgeAddr) {
		for _, a := range servedAddresses(s.view.Cfg, svc) {
			if s.virtualIPs.standIns.Peek(a.Addr) == bridgeAddr {
				dialled = a.Addr
			}
		}
	}
	return key.Service, uint16(p.Port), dialled
}

// Choice describes an endpoint of a Service port, and whether a client's connections can go to it.
type Choice struct {
	Port     string          `json:"port"` // name of the Service port, "" if it has none
	Protocol corev1.Protocol `json:"protocol"`
	Address  netip.AddrPort  `json:"address"`
	Node     string          `json:"node,omitempty"`
	// Picked is set if new connections of the client may go to this endpoint.
	Picked bool `json:"picked"`
	// Why explains why the endpoint is not picked.
	Why string `json:"why,omitempty"`
}

// Choices returns the endpoints of the Service named in port.Service, and marks those that this node may pick for the
// given client. Among the marked endpoints, a hash of the connection decides. If singlePort is true, only the endpoints
// of the port named in port.Name are listed. The client may be inside or outside the cluster, and the zero address
// stands for a Pod.
func Choices(t *state.State, port Port, singlePort bool, client netip.Addr) []Choice {
	svc := t.Services.Peek(port.Service)
	if svc == nil {
		return nil
	}
	v := t.View
	inside, outside := onlyLocal(svc)
	local := inside
	if client.IsValid() && !t.Cfg.IsPodAddress(client) && v.NodeOfPods(client) == "" && v.NodeOfPooled(client) == "" &&
		len(v.NodesAt.Get(client)) == 0 {
		local = outside
	}
	var out []Choice
	for i := range svc.Spec.Ports {
		p := &svc.Spec.Ports[i]
		if singlePort && p.Name != port.Name {
			continue
		}
		for _, v6 := range []bool{false, true} {
			if client.IsValid() && client.Is6() != v6 {
				continue
			}
			all, sel := selectEndpoints(v, svc, p, v6, func(netip.Addr) bool { return false })
			picked := sel.Cluster
			if local {
				picked = sel.Local
			}
			for _, e := range all {
				c := Choice{Port: p.Name, Protocol: protocolOf(p), Address: e.AddrPort, Node: e.Node}
				c.Picked = slices.ContainsFunc(picked, func(x Endpoint) bool { return x.AddrPort == e.AddrPort })
				switch {
				case c.Picked:
				case e.Terminating:
					c.Why = "terminating"
				case !e.Ready:
					c.Why = "not ready"
				case local && !e.Local:
					c.Why = "on another node, and the traffic policy is Local"
				default:
					c.Why = "for another zone or node"
				}
				out = append(out, c)
			}
		}
	}
	return out
}

// Affinity returns the session affinity timeout, in seconds, of the Service with the given namespace/name key. It
// returns 0 if the Service has no affinity or does not exist. The result is capped at 65535, which is the switch's
// limit.
func Affinity(t *state.State, key string) int32 {
	if svc := t.Services.Peek(key); svc != nil {
		return int32(affinity(svc))
	}
	return 0
}

// Objects returns the desired groups, flows and host objects for all ports and IP families of a Service, sorted by key.
// An object that several ports share appears once.
func Objects(st *datapath.Store, service string) []datapath.Object {
	seen := map[datapath.Key]bool{}
	var out []datapath.Object
	for _, u := range st.Units() {
		if kind, key := unit.Split(u); kind.Owner != boundary.KindService ||
			(key != service && unit.ServicePort.Key(u).Service != service) {
			continue
		}
		for _, o := range st.Objects(u) {
			if !seen[o.Key()] {
				seen[o.Key()] = true
				out = append(out, o)
			}
		}
	}
	slices.SortFunc(out, func(a, b datapath.Object) int { return a.Key().Compare(b.Key()) })
	return out
}
