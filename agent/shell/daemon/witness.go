//go:build linux

package daemon

import (
	"context"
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

// witnesses tracks the default routers and the API servers. The agent probes these machines to tell whether its own
// node still has a network.
type witnesses struct {
	netns, uplink string
	serviceCIDRs  []netip.Prefix

	mu sync.Mutex
	// servers are the endpoints of the Service default/kubernetes. clientServer is the address that the agent's API
	// client uses.
	servers         []netip.AddrPort
	clientServer    netip.AddrPort
	addressesByNode map[string][]netip.Addr
	// routerReplies is set if a router has replied to a recent ping; some routers never do. isolated is copied from the
	// last boundary.MembersEvent.
	routerReplies, isolated bool
}

const (
	// dialTimeout allows for an API server in another region.
	dialTimeout = 400 * time.Millisecond
	// Routers are pinged every routerPingInterval, and stop being witnesses after maxMissedPings rounds without a
	// reply.
	routerPingInterval, maxMissedPings = 30 * time.Second, 2
)

func newWitnesses(o Options, cfg *config.Config) *witnesses {
	return &witnesses{netns: o.Netns, uplink: cfg.Uplink, serviceCIDRs: cfg.ServiceCIDRs, clientServer: o.APIServer,
		addressesByNode: map[string][]netip.Addr{}}
}

// watchRouters pings the node's default routers periodically until ctx ends, and records in routerReplies whether one
// has replied recently. Pings that fail while the node has no network are not counted as missed.
func (w *witnesses) watchRouters(ctx context.Context) {
	for missed := 0; ; {
		replied := slices.ContainsFunc(w.routers(), shell.Ping)
		w.mu.Lock()
		missed++
		if replied || w.isolated {
			missed = 0
		}
		w.routerReplies = replied || (w.routerReplies && missed < maxMissedPings)
		w.mu.Unlock()
		if !sleep(ctx, routerPingInterval) {
			return
		}
	}
}

// observe is called with each event of the agent's loop. It tracks whether this node has lost its network, the
// addresses of all Nodes, and the endpoints of the API server.
func (w *witnesses) observe(ev any) {
	if e, ok := ev.(boundary.MembersEvent); ok {
		w.mu.Lock()
		w.isolated = e.Isolated
		w.mu.Unlock()
	}
	e, ok := ev.(boundary.ObjectEvent)
	if !ok {
		return
	}
	isAPIServerSlice := e.Kind == boundary.KindEndpointSlice && e.Key == "default/kubernetes"
	if e.Kind != boundary.KindNode && !isAPIServerSlice {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch o := e.Object.(type) {
	case *corev1.Node:
		w.addressesByNode[e.Key] = tables.NodeAddresses(o)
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
		delete(w.addressesByNode, e.Key)
	}
}

// probe tests whether this node still has a network. In parallel, it pings the default routers and connects to the API
// servers that do not run on a node. It returns as soon as one replies, or all have failed. It implements
// shell.MembersConfig.Witness.
func (w *witnesses) probe() shell.Witnesses {
	routers := w.routers()
	servers := w.outsideServers()
	replies := make(chan bool, len(routers)+len(servers))
	for _, router := range routers {
		go func() { replies <- shell.Ping(router) }()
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
			return shell.Witnesses{Replied: true}
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return shell.Witnesses{HasRouter: w.routerReplies, HasServer: len(servers) > 0}
}

// outsideServers returns the API server addresses whose replies prove that this node has a network. It omits the
// addresses of nodes, which the failure detector pings anyway. It also omits addresses that could reply without a
// network: a ClusterIP, a local proxy, or a virtual address that this node holds.
func (w *witnesses) outsideServers() []netip.AddrPort {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(append(slices.Clone(w.servers), w.clientServer), func(server netip.AddrPort) bool {
		ip := server.Addr()
		for _, addresses := range w.addressesByNode {
			if slices.Contains(addresses, ip) {
				return true
			}
		}
		here, _ := (&Options{Netns: w.netns}).findAddress(ip)
		return !ip.IsGlobalUnicast() || len(here) > 0 ||
			slices.ContainsFunc(w.serviceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
	})
}

// routers returns the next hops of the default routes that use the uplink.
func (w *witnesses) routers() (routers []netip.Addr) {
	h, err := netlinkHandle(w.netns)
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
