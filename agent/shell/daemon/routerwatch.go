//go:build linux

package daemon

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"towtank/agent/boundary/routerprobe"
	"towtank/agent/shell"
)

// rereadFactor is how long the default routes are cached, as a multiple of the time that it took to read them. That
// limits reading to 0.5 % of the time, which matters because a node may have a route for each other node.
const rereadFactor = 200

// routerWatcher returns the routerprobe.Watcher of a real node. Its watches end with ctx at the latest.
func (n *node) routerWatcher(ctx context.Context) routerprobe.Watcher {
	return func(hop routerprobe.NextHop, interval time.Duration, report func(routerprobe.Result)) func() {
		watchCtx, stop := context.WithCancel(ctx)
		prober := &routerProber{hop: hop, inNetns: n.witnesses.inNetns}
		go prober.run(watchCtx, interval, func(state routerprobe.Result) {
			n.q.Post(func() {
				if watchCtx.Err() == nil {
					report(state)
				}
			})
		})
		return stop
	}
}

// routerProber probes the routers of one next hop.
type routerProber struct {
	hop     routerprobe.NextHop
	inNetns func(func() bool) bool
	sockets routerSockets
	// defaultHops caches the next hops of the default routes until rereadAt.
	defaultHops []nextHop
	rereadAt    time.Time
	// last is the result of the last probe. heard is closed once the router has sent a packet after an anonymous probe.
	last  routerprobe.Result
	heard <-chan struct{}
}

// run probes the routers at the given interval until ctx ends. It reports the first result, and each change.
func (p *routerProber) run(ctx context.Context, interval time.Duration, report func(routerprobe.Result)) {
	defer p.sockets.keepOnly()
	// A probe in progress must not go on sending from a pool address that this node has given up.
	defer context.AfterFunc(ctx, func() { p.sockets.keepOnly() })()
	for isFirst := true; ctx.Err() == nil; isFirst = false {
		began := time.Now()
		before := p.last
		if p.probe() != before || isFirst {
			report(p.last)
		}
		sleep(ctx, somewhatLess(interval, 0.1)-time.Since(began))
		if p.isBackingOff() {
			select {
			case <-ctx.Done():
			case <-p.heard:
			case <-time.After(somewhatLess((routerprobe.BackoffFactor-1)*interval, 0.5)):
			}
		}
	}
}

// somewhatLess returns d, reduced by a random part of at most the given share. That keeps the nodes from acting in
// step.
func somewhatLess(d time.Duration, share float64) time.Duration {
	return time.Duration(float64(d) * (1 - share*rand.Float64()))
}

// isBackingOff reports whether a request might keep the router from taking its address; see NextHop.IsAnonymous.
func (p *routerProber) isBackingOff() bool {
	return p.last == routerprobe.Silent && p.hop.IsAnonymous()
}

// probe probes all routers once, and returns as soon as one of them has replied.
func (p *routerProber) probe() routerprobe.Result {
	var probes []func() error
	p.inNetns(func() bool {
		probes = p.probes()
		return true
	})
	results := make(chan error, len(probes))
	for _, probe := range probes {
		go func() {
			err := errNoReply
			p.inNetns(func() bool {
				err = probe()
				return true
			})
			results <- err
		}()
	}
	p.last = routerprobe.Absent
	for range probes {
		switch err := <-results; {
		case err == nil:
			p.last = routerprobe.Replies
			return p.last
		case !errors.Is(err, errNoSource):
			p.last = routerprobe.Silent
			p.rereadAt = time.Time{} // the router may have been replaced
		}
	}
	return p.last
}

// probes returns a probe for each router. It and the probes use the network namespace of the calling thread.
func (p *routerProber) probes() (probes []func() error) {
	link, err := netlink.LinkByName(p.hop.Link)
	if err != nil {
		return nil
	}
	hops := []nextHop{{link.Attrs().Index, p.hop.Router}}
	if p.hop.Router.IsUnspecified() {
		hops = p.currentDefaultHops(link.Attrs().Index)
	}
	p.sockets.keepOnly(hops...)
	for _, hop := range hops {
		probes = append(probes, p.probeOf(hop))
	}
	return probes
}

// probeOf returns a probe that succeeds if the router of hop replies within about routerprobe.Timeout. The probe uses
// ARP or neighbour discovery, because many routers ignore pings. Only links without these protocols get pings.
func (p *routerProber) probeOf(hop nextHop) func() error {
	link, err := netlink.LinkByIndex(hop.linkIndex)
	if err != nil {
		return func() error { return err }
	}
	if !hasNeighbours(link.Attrs()) {
		return func() error { return pingRouter(hop.router.WithZone(link.Attrs().Name)) }
	}
	socket, err := p.sockets.open(hop)
	if err != nil {
		return func() error { return err }
	}
	p.heard = socket.nextPacket()
	requests, interval := maxSolicitations, routerprobe.RequestInterval
	if p.isBackingOff() {
		requests, interval = 1, routerprobe.Timeout
	}
	return func() error { return socket.solicit(link.Attrs(), p.hop.Source, requests, interval) }
}

func pingRouter(router netip.Addr) error {
	for end := time.Now().Add(routerprobe.Timeout); time.Now().Before(end); {
		if shell.Ping(router) {
			return nil
		}
	}
	return errNoReply
}

// currentDefaultHops returns the next hops of the default routes through the given link. If there are none, it returns
// those of all links.
func (p *routerProber) currentDefaultHops(linkIndex int) []nextHop {
	if began := time.Now(); began.After(p.rereadAt) {
		hops, isComplete := defaultHops(familyOf(p.hop.Router))
		if isComplete {
			p.defaultHops = hops
		}
		p.rereadAt = time.Now().Add(rereadFactor * time.Since(began))
	}
	onLink := slices.DeleteFunc(slices.Clone(p.defaultHops), func(h nextHop) bool { return h.linkIndex != linkIndex })
	if len(onLink) > 0 {
		return onLink
	}
	return p.defaultHops
}

func familyOf(ip netip.Addr) uint8 {
	if ip.Is6() {
		return netlink.FAMILY_V6
	}
	return netlink.FAMILY_V4
}
