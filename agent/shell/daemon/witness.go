//go:build linux

package daemon

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/shell"
	"towtank/agent/tables"
)

// witnesses are the machines besides the nodes by which an agent tells whether it has a network: its routers, and the
// API servers.
type witnesses struct {
	netns, uplink string
	services      []netip.Prefix

	mu sync.Mutex
	// servers are the endpoints of the Service kubernetes, and dialled is the address that the agent's client uses.
	servers []netip.AddrPort
	dialled netip.AddrPort
	nodes   map[string][]netip.Addr
	// routerReplies is set once a router has replied to a ping. Some never do.
	routerReplies bool
}

// dialTimeout allows for an API server in another region.
const dialTimeout = 400 * time.Millisecond

func newWitnesses(o Options, cfg *config.Config) *witnesses {
	w := &witnesses{netns: o.Netns, uplink: cfg.Uplink, services: cfg.ServiceCIDRs, dialled: o.APIServer,
		nodes: map[string][]netip.Addr{}}
	for _, router := range w.routers() {
		go w.pingRouter(router)
	}
	return w
}

// observe follows the Nodes and the endpoints of the API server.
func (w *witnesses) observe(ev any) {
	e, ok := ev.(boundary.ObjectEvent)
	if !ok || e.Kind != boundary.KindNode && (e.Kind != boundary.KindEndpointSlice || e.Key != "default/kubernetes") {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch o := e.Object.(type) {
	case *corev1.Node:
		w.nodes[e.Key] = tables.NodeAddresses(o)
	case *discoveryv1.EndpointSlice:
		w.servers = nil
		for _, endpoint := range o.Endpoints {
			for _, text := range endpoint.Addresses {
				if ip, err := boundary.ParseAddr(text); err == nil && len(o.Ports) > 0 && o.Ports[0].Port != nil {
					w.servers = append(w.servers, netip.AddrPortFrom(ip, uint16(*o.Ports[0].Port)))
				}
			}
		}
	default:
		delete(w.nodes, e.Key)
	}
}

// ask is shell.MembersConfig.Witness.
func (w *witnesses) ask() (replied, exists bool) {
	routers, servers := w.routers(), w.outsideServers()
	replies := make(chan bool, len(routers)+len(servers))
	for _, router := range routers {
		go func() { replies <- w.pingRouter(router) }()
	}
	for _, server := range servers {
		go func() {
			c, err := net.DialTimeout("tcp", server.String(), dialTimeout)
			if err == nil {
				_ = c.Close()
			}
			replies <- err == nil
		}()
	}
	for range cap(replies) {
		if <-replies {
			return true, true
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return false, w.routerReplies || len(servers) > 0
}

func (w *witnesses) pingRouter(router netip.Addr) bool {
	replied := shell.Ping(router)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.routerReplies = w.routerReplies || replied
	return replied
}

// outsideServers returns the API servers that run on no node. Nodes are asked anyway, and this node's own API server
// would reply without a network. So might a ClusterIP, a local proxy, or a virtual address that this node holds.
func (w *witnesses) outsideServers() []netip.AddrPort {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(append(slices.Clone(w.servers), w.dialled), func(server netip.AddrPort) bool {
		ip := server.Addr()
		for _, addresses := range w.nodes {
			if slices.Contains(addresses, ip) {
				return true
			}
		}
		_, err := find(w.netns, ip)
		return !ip.IsGlobalUnicast() || err == nil ||
			slices.ContainsFunc(w.services, func(p netip.Prefix) bool { return p.Contains(ip) })
	})
}

// routers returns the next hops of the default routes that use the uplink.
func (w *witnesses) routers() (routers []netip.Addr) {
	h, err := handle(w.netns)
	if err != nil {
		return nil
	}
	defer h.Close()
	uplink, err := h.LinkByName(w.uplink)
	if err != nil {
		return nil
	}
	routes, _ := h.RouteList(uplink, netlink.FAMILY_ALL) // after an error the node has fewer witnesses
	for _, r := range routes {
		router, ok := netip.AddrFromSlice(r.Gw)
		if ok && (r.Dst == nil || r.Dst.IP.IsUnspecified()) {
			routers = append(routers, router.Unmap().WithZone(w.uplink))
		}
	}
	return routers
}
