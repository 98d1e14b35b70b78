//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"towtank/internal/agent/routerprobe"
)

// rereadFactor limits the time spent on reading routes to 0.5 %, because a node may have a route for each other node.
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
	// defaultHops caches the next hops of the default routes until rereadAt.
	defaultHops []nextHop
	rereadAt    time.Time
}

// run probes the routers at the given interval until ctx ends. It reports the first result, and each change.
func (p *routerProber) run(ctx context.Context, interval time.Duration, report func(routerprobe.Result)) {
	began := time.Now()
	last := p.probe()
	report(last)
	for sleep(ctx, interval-time.Since(began)) && ctx.Err() == nil {
		began = time.Now()
		if now := p.probe(); now != last {
			last = now
			report(now)
		}
	}
}

// probe probes all routers once, and returns as soon as one of them has replied.
func (p *routerProber) probe() routerprobe.Result {
	var probes []func() bool
	p.inNetns(func() bool {
		probes = p.probes()
		return true
	})
	if len(probes) == 0 {
		return routerprobe.Absent
	}
	for i, probe := range probes {
		probes[i] = func() bool { return p.inNetns(probe) }
	}
	if anySucceeds(probes) {
		return routerprobe.Replies
	}
	p.rereadAt = time.Time{} // the router may have been replaced
	return routerprobe.Silent
}

// probes returns a probe for each router. It and the probes use the network namespace of the calling thread.
func (p *routerProber) probes() (probes []func() bool) {
	link, err := netlink.LinkByName(p.hop.Link)
	if err != nil {
		return nil
	}
	if !p.hop.Router.IsUnspecified() {
		return append(probes, func() bool { return probeGateway(link.Attrs(), p.hop.Router) })
	}
	for _, hop := range p.currentDefaultHops(link.Attrs().Index) {
		probes = append(probes, func() bool {
			out, err := netlink.LinkByIndex(hop.linkIndex)
			return err == nil && probeRouter(out.Attrs(), hop.router)
		})
	}
	return probes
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
