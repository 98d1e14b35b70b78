//go:build linux

package daemon

import (
	"context"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/shell"
	"towtank/agent/state"
)

// witnesses tracks the default routers and the API servers. The agent probes these machines to tell whether its own
// node still has a network.
type witnesses struct {
	netns, uplink string
	serviceCIDRs  []netip.Prefix
	// separateUplink is set if the Node's InternalIP is on another link than the uplink.
	separateUplink bool
	sockets        routerSockets

	mu sync.Mutex
	// servers are the endpoints of the Service default/kubernetes. clientServer is the address that the agent's API
	// client uses.
	servers         []netip.AddrPort
	clientServer    netip.AddrPort
	addressesByNode map[string][]netip.Addr
	// routerReplies is set if a router has replied to a recent probe. isolated is copied from the last
	// boundary.MembersEvent.
	routerReplies, isolated bool
}

const (
	// dialTimeout allows for an API server in another region.
	dialTimeout = 400 * time.Millisecond
	// Routers are probed every routerProbeInterval, and stop being witnesses after maxMissedProbes rounds without a
	// reply.
	routerProbeInterval = 30 * time.Second
	maxMissedProbes     = 2
	// solicitInterval is the time between the requests to a router. All of them together take as long as shell.Ping.
	solicitInterval = 50 * time.Millisecond
)

func newWitnesses(o Options, cfg *config.Config) *witnesses {
	return &witnesses{netns: o.Netns, uplink: cfg.Uplink, serviceCIDRs: cfg.ServiceCIDRs, clientServer: o.APIServer,
		addressesByNode: map[string][]netip.Addr{}, separateUplink: cfg.Internal.Name != ""}
}

// watchRouters probes the node's default routers periodically until ctx ends, and records in routerReplies whether one
// has replied recently. Probes that fail while the node has no network are not counted as missed.
func (w *witnesses) watchRouters(ctx context.Context) {
	defer w.sockets.keepOnly()
	for missed := 0; ; {
		replied := anySucceeds(w.routerProbes())
		w.mu.Lock()
		missed++
		if replied || w.isolated {
			missed = 0
		}
		w.routerReplies = replied || (w.routerReplies && missed < maxMissedProbes)
		w.mu.Unlock()
		if !sleep(ctx, routerProbeInterval) {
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
		w.addressesByNode[e.Key] = state.NodeOf(o).Addresses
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

// probe tests whether this node still has a network. In parallel, it probes the default routers and connects to the API
// servers that do not run on a node. It returns as soon as one of these machines replies, or all probes have failed. It
// implements shell.MembersConfig.Witness.
func (w *witnesses) probe() shell.Witnesses {
	probes := w.routerProbes()
	servers := w.outsideServers()
	for _, server := range servers {
		probes = append(probes, func() bool {
			c, err := net.DialTimeout("tcp", server.String(), dialTimeout)
			if err == nil {
				_ = c.Close()
			}
			return err == nil
		})
	}
	if anySucceeds(probes) {
		return shell.Witnesses{Replied: true}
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
		return !ip.IsGlobalUnicast() || len(here) > 0 || w.bypassesUplink(ip) ||
			slices.ContainsFunc(w.serviceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
	})
}

// bypassesUplink reports whether the node has a separate transportInterface, and does not route the address ip through
// it. A reply from that address does not show that the network between the nodes works.
func (w *witnesses) bypassesUplink(ip netip.Addr) bool {
	return w.separateUplink && !w.inNetns(func() bool {
		uplink, err := netlink.LinkByName(w.uplink)
		if err != nil {
			return false
		}
		routes, _ := netlink.RouteGet(ip.AsSlice()) // an error means that there is no route
		return len(routes) > 0 && routes[0].LinkIndex == uplink.Attrs().Index
	})
}

// routerProbes returns two probes for each default router on the uplink: a ping, and an ARP request or neighbour
// solicitation. Either reply is enough, because many routers ignore pings, and point-to-point links have no ARP.
func (w *witnesses) routerProbes() (probes []func() bool) {
	w.inNetns(func() bool {
		link, err := netlink.LinkByName(w.uplink)
		if err != nil {
			return false
		}
		uplink := link.Attrs()
		var hops []nextHop
		for _, router := range defaultRouters(uplink.Index) {
			hop := nextHop{uplink.Index, router}
			hops = append(hops, hop)
			ping := func() bool { return shell.Ping(router.WithZone(w.uplink)) }
			resolve := func() bool { return hasNeighbours(uplink) && w.solicit(uplink, hop) }
			probes = append(probes, func() bool { return w.inNetns(ping) }, func() bool { return w.inNetns(resolve) })
		}
		w.sockets.keepOnly(hops...)
		return true
	})
	return probes
}

// solicit reports whether the router of hop replies to an ARP request or a neighbour solicitation on the uplink.
func (w *witnesses) solicit(uplink *netlink.LinkAttrs, hop nextHop) bool {
	socket, err := w.sockets.open(hop)
	return err == nil && socket.solicit(uplink, netip.Addr{}, maxSolicitations, solicitInterval) == nil
}

func (w *witnesses) inNetns(f func() bool) bool { return runInNetns(w.netns, f) }

// runInNetns runs f in the named network namespace, or in the current one if the name is empty, and returns its result.
// It returns false if it cannot enter the namespace.
func runInNetns(name string, f func() bool) bool {
	if name == "" {
		return f()
	}
	ns, err := netns.GetFromName(name)
	if err != nil {
		return false
	}
	defer ns.Close()
	result := make(chan bool)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with the goroutine
		result <- netns.Set(ns) == nil && f()
	}()
	return <-result
}

// anySucceeds runs the probes in parallel. It returns true as soon as one succeeds, and false when all have failed.
func anySucceeds(probes []func() bool) bool {
	results := make(chan bool, len(probes))
	for _, probe := range probes {
		go func() { results <- probe() }()
	}
	for range probes {
		if <-results {
			return true
		}
	}
	return false
}
