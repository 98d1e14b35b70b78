package tables

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Resolver makes Open vSwitch resolve the MAC addresses of tunnel neighbours before the first packet needs them. It
// retries an address that does not reply a few times, and then waits for the periodic refresh or for a Want with
// another reason.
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

// The retries for an address that does not reply. Together they outlast the kernel's three probes, one a second, so
// that an address that came up during a failed round of probes is probed again.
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

// Want starts resolving ip, unless it was already requested with the same reason. It does nothing with the kernel
// datapath, where the kernel resolves neighbours itself.
func (r *Resolver) Want(ip netip.Addr, reason string) {
	if a := r.requests[ip]; (a != nil && a.reason == reason) || r.env.Features.Datapath == "system" {
		return
	}
	a := &resolveRequest{reason: reason}
	r.requests[ip] = a
	r.try(ip, a)
	r.scheduleRefresh()
}

// scheduleRefresh starts the timer that resolves all addresses again every resolveRefresh, unless it is running.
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

// Forget stops resolving ip, until the next Want for it.
func (r *Resolver) Forget(ip netip.Addr) { delete(r.requests, ip) }

// Again resolves all wanted addresses again, for example after the switch has lost its neighbour cache.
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
