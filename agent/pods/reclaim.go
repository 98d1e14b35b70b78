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

// keepRecorded registers a writer that adds the addresses of this node's running Pods back to an IPPool's status if
// they are missing, for example after a restore of etcd. Without its entry, no other node can reach a Pod, and another
// Pod could get its address.
func (p *Pods) keepRecorded() {
	status.NewWriter(p.env, status.Statuses[*v1beta1.IPPool]{
		Kind: boundary.KindIPPool, Objects: p.state.IPPools.Table,
		Want: func(pool *v1beta1.IPPool) (*v1beta1.IPPool, func()) { return p.withRunning(pool), nil },
	})
}

// withRunning returns a copy of the IPPool with added status entries for the addresses that this node's running Pods
// have from the pool, but that the status does not list. It returns nil if there is nothing to add.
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

// isNewest reports whether the given sandbox is the newest of its Pod. A Pod uses the addresses of its newest sandbox.
func (p *Pods) isNewest(s *state.Sandbox) bool {
	all := p.view.SandboxesOf.Get(s.PodKey())
	return len(all) > 0 && all[0].Attachment == s.Attachment
}

// withAddress returns a copy of the IPPool whose status allocates the given address to the given sandbox. It returns
// nil if the pool cannot allocate the address. It also returns nil if the status already gives the address to a Pod, or
// lists a Pod of the same name on another node.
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
