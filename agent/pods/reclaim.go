package pods

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/internal/status"
	"towtank/agent/pools"
)

// linkHistory is what has happened to the link of a sandbox since its ADD, or since the agent started.
type linkHistory int

const (
	linkAwaited linkHistory = iota
	linkSeen
	linkLost // the agent may have created it again
)

// removeIfVanished removes a sandbox that has lost both its interface and its Pod. A runtime that has lost a container
// sends no DEL for it, and some runtimes never send a GC.
func (p *Pods) removeIfVanished(unit string) {
	s := p.wanted.Get(unit)
	if s == nil {
		delete(p.links, unit)
		return
	}
	switch has := p.view.Links.Has(s.HostIf); {
	case has && p.links[unit] == linkAwaited:
		p.links[unit] = linkSeen
	case !has && p.links[unit] == linkSeen:
		p.links[unit] = linkLost
	}
	if p.links[unit] == linkLost && s.PodName != "" && p.view.Synced(needs...) && !p.hasCalls.Has(s.Attachment) &&
		!p.view.IsOfItsPod(s) {
		p.removeIfPodGone(s)
	}
}

// keepRecorded registers a writer that restores the addresses of running Pods to the status of an IPPool that has lost
// them, for example after a restore of etcd. Without the entry, no other node can reach the Pod, and another Pod could
// get its address.
func (p *Pods) keepRecorded() {
	status.NewWriter(p.env, status.Statuses[*v1beta1.IPPool]{
		Kind: boundary.KindIPPool, Objects: p.state.IPPools.Table,
		Want: func(pool *v1beta1.IPPool) (*v1beta1.IPPool, func()) { return p.withRunning(pool), nil },
	})
}

// withRunning returns a copy of pool with the missing addresses of this node's Pods added, or nil if none is missing.
func (p *Pods) withRunning(pool *v1beta1.IPPool) (next *v1beta1.IPPool) {
	if !p.view.Synced(needs...) || !p.view.Synced(state.Restored, boundary.KindIPPool) {
		return nil
	}
	for _, unit := range reads.Keys(p.pooled.Keyed, strings.Compare) {
		s := p.wanted.Get(unit)
		for _, prefix := range s.IPs {
			ip := prefix.Addr()
			if p.view.Pooled.Has(ip) || !p.view.IsOfItsPod(s) || p.hasCalls.Has(s.Attachment) || !p.isNewest(s) {
				continue
			}
			if with := p.withAddress(pool, s, ip); with != nil {
				pool = with
				next = with
			}
		}
	}
	return next
}

// isNewest reports whether s is the newest sandbox of its Pod, whose addresses the Pod uses.
func (p *Pods) isNewest(s *state.Sandbox) bool {
	all := p.view.SandboxesOf.Get(s.PodKey())
	return len(all) > 0 && all[0].Attachment == s.Attachment
}

// withAddress returns a copy of pool whose status allocates ip to s. It returns nil if a Pod already has ip in the
// status, or if the pool cannot allocate it to s.
func (p *Pods) withAddress(pool *v1beta1.IPPool, s *state.Sandbox, ip netip.Addr) *v1beta1.IPPool {
	if slices.ContainsFunc(pool.Status.IPAddresses, func(a v1beta1.IPAddressState) bool {
		return a.IPAddress == ip.String() && a.Owner.Pod != nil
	}) {
		return nil
	}
	var others []*v1beta1.IPPool
	for _, name := range reads.Keys(p.state.IPPools.Keyed, strings.Compare) {
		others = append(others, p.state.IPPools.Get(name))
	}
	owner := pools.OwnerOf(p.state.Pods.Get(s.PodKey()), s.Attachment, p.env.Cfg.NodeName)
	if slices.ContainsFunc(pool.Status.IPAddresses, func(a v1beta1.IPAddressState) bool {
		return pools.Same(a.Owner, owner) && a.Owner.Pod != nil && a.Owner.Pod.Node != owner.Pod.Node
	}) {
		return nil // a later Pod of that name runs on another node
	}
	with, _, _ := pools.Take(pool, pools.Claim{Owner: owner, V6: ip.Is6(), IP: ip,
		Usable: func(a netip.Addr) error { return pools.Before(pool, others, a) }}) // On an error, with is nil.
	return with
}
