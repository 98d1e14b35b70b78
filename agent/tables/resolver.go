package tables

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Resolver has tunnel neighbours known ahead of the first packet. An address that does not answer is
// asked for a few times; after that, when somebody calls Want again with another reason.
//
// Deprecated: the agent renders tunnel neighbours as objects of the Store.
type Resolver struct {
	env              *Env
	requests         map[netip.Addr]*resolveRequest
	refreshScheduled bool
}

type resolveRequest struct {
	reason string // why: who is thought to hold it
	tries  int
}

// Retries of an address that does not answer. Together they outlast the kernel's three questions, one a
// second: what was asked in vain before the address came up is asked again by then.
const (
	resolveTries = 9
	resolveRetry = 500 * time.Millisecond
)

// resolveRefresh is how often everything that is wanted is asked for again: well within the 15 minutes
// after which OVS forgets a tunnel neighbour that is not used (tnl-neigh-cache.c), so that the first
// packet after a quiet time arrives.
const resolveRefresh = 5 * time.Minute

// NewResolver returns a resolver.
func NewResolver(env *Env) *Resolver {
	return &Resolver{env: env, requests: map[netip.Addr]*resolveRequest{}}
}

// Want asks for an address, unless that was done for the same reason. Open vSwitch in the kernel needs nobody to ask:
// the kernel knows its neighbours.
func (r *Resolver) Want(ip netip.Addr, reason string) {
	if a := r.requests[ip]; (a != nil && a.reason == reason) || r.env.Features.Datapath == "system" {
		return
	}
	a := &resolveRequest{reason: reason}
	r.requests[ip] = a
	r.try(ip, a)
	r.scheduleRefresh()
}

// scheduleRefresh has what is wanted asked for again after a while.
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

// Forget drops an address: it is asked for again when it is wanted.
func (r *Resolver) Forget(ip netip.Addr) { delete(r.requests, ip) }

// Again asks anew for everything that is wanted: the switch forgot it.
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
