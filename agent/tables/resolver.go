package tables

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath/modes"
)

// Resolver makes Open vSwitch resolve the MAC addresses of tunnel neighbours before the first packet needs them. An
// address that does not reply is retried a few times. After that, it is tried again only at the periodic refresh, or
// when the method Want is called with another reason.
//
// Deprecated: the agent renders tunnel neighbours as objects of the Store.
type Resolver struct {
	env              *Env
	requests         map[netip.Addr]*resolveRequest
	refreshScheduled bool
}

type resolveRequest struct {
	reason string // typically the node that is believed to hold the address
	tries  int
}

// resolveTries is the number of attempts to resolve the MAC address of a neighbour that does not reply, and
// resolveRetry is the delay between them. Together, the attempts outlast the kernel's three probes, which are a second
// apart. A neighbour that came up during a failed round of probes is therefore probed again.
const (
	resolveTries = 9
	resolveRetry = 500 * time.Millisecond
)

// resolveRefresh is the interval at which all addresses are resolved again. It is well below the 15 minutes after which
// OVS expires an unused tunnel neighbour (tnl-neigh-cache.c), so that the first packet after an idle period is not
// lost.
const resolveRefresh = 5 * time.Minute

// NewResolver returns a Resolver that uses the switch and the clock of env.
func NewResolver(env *Env) *Resolver {
	return &Resolver{env: env, requests: map[netip.Addr]*resolveRequest{}}
}

// Want starts resolving the MAC address for the given IP, unless that was already requested with the same reason. The
// reason is any text, typically the name of the node that is believed to hold the IP. Want does nothing with the kernel
// datapath, where the kernel resolves neighbours itself.
func (r *Resolver) Want(ip netip.Addr, reason string) {
	if a := r.requests[ip]; (a != nil && a.reason == reason) || r.env.Features.Datapath == modes.KernelDatapath {
		return
	}
	a := &resolveRequest{reason: reason}
	r.requests[ip] = a
	r.try(ip, a)
	r.scheduleRefresh()
}

// scheduleRefresh starts the timer that resolves all addresses again at the interval resolveRefresh. It does nothing if
// that timer is already running.
func (r *Resolver) scheduleRefresh() {
	if r.refreshScheduled {
		return
	}
	r.refreshScheduled = true
	r.env.Clock.AfterFunc(resolveRefresh, boundary.Background, func() {
		r.refreshScheduled = false
		if len(r.requests) > 0 {
			r.Again()
			r.scheduleRefresh()
		}
	})
}

// Forget stops resolving the given IP address, until the method Want is called for it again.
func (r *Resolver) Forget(ip netip.Addr) { delete(r.requests, ip) }

// Again repeats the resolution of all addresses that were requested with Want, for example after the switch has lost
// its neighbour cache.
func (r *Resolver) Again() {
	for _, ip := range slices.SortedFunc(maps.Keys(r.requests), netip.Addr.Compare) {
		a := &resolveRequest{reason: r.requests[ip].reason}
		r.requests[ip] = a
		r.try(ip, a)
	}
}

func (r *Resolver) try(ip netip.Addr, a *resolveRequest) {
	a.tries++
	r.env.Switch.ResolveTunnel([]netip.Addr{ip}, func(err error) {
		if err == nil || r.requests[ip] != a || a.tries >= resolveTries {
			return
		}
		r.env.Clock.AfterFunc(resolveRetry, boundary.Work, func() {
			if r.requests[ip] == a {
				r.try(ip, a)
			}
		})
	})
}
