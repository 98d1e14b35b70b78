package pods

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/pools"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/status"
)

// linkHistory is what has happened to the link of a sandbox since its ADD, or since the agent started.
type linkHistory int

const (
	linkAwaited linkHistory = iota
	linkSeen
	linkLost // the agent may have created it again
)

// removeIfVanished removes a sandbox that has lost its interface, once its Pod is gone, has finished, or has a newer
// container. A runtime that has lost a container sends no DEL for it, and some runtimes never send a GC.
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
	if !p.hasVanished(s) || !p.view.Synced(needs...) {
		return
	}
	pod := p.state.Pods.Get(s.PodKey())
	switch {
	case p.isSuperseded(s):
		p.logRemoval(s, "its link is gone, and the Pod has a newer container")
		p.removeSandbox(s)
	case pod == nil || !p.view.IsOfItsPod(s) || hasFinished(pod):
		p.removeIfPodGone(s)
	}
}

// hasVanished reports whether a Pod's sandbox has lost its interface, and no CNI call for it is in progress.
func (p *Pods) hasVanished(s *state.Sandbox) bool {
	return p.links[s.Unit()] == linkLost && s.PodName != "" && !p.hasCalls.Has(s.Attachment)
}

// isSuperseded reports whether the Pod of the sandbox s has a newer container.
func (p *Pods) isSuperseded(s *state.Sandbox) bool {
	all := p.view.SandboxesOf.Get(s.PodKey())
	return len(all) > 0 && all[0].ContainerID != s.ContainerID && all[0].Age > s.Age
}

// isAbandoned reports whether the sandbox s has vanished, and the given Pod of its name has no more use for it. That is
// so if the Pod has finished, or is a successor of the sandbox's Pod.
func (p *Pods) isAbandoned(s *state.Sandbox, pod *corev1.Pod) bool {
	isStatic := pod.Annotations[corev1.MirrorPodAnnotationKey] != "" // Its mirror Pod may be out of date.
	isSuccessor := !isStatic && s.PodUID != "" && s.PodUID != string(pod.UID)
	return p.hasVanished(s) && (isSuccessor || hasFinished(pod))
}

// reclaimed frees the addresses that the Pod of a CNI ADD had in containers that have vanished, and reports whether
// that is complete. On a full node, the new container needs these addresses.
func (c *call) reclaimed() bool {
	p := c.p
	podKey := c.req.PodNamespace + "/" + c.req.PodName
	for _, s := range slices.Clone(p.view.SandboxesOf.Get(podKey)) {
		if p.wanted.Get(s.Unit()) == s && p.hasVanished(s) {
			p.logRemoval(s, "its link is gone, and the Pod is starting a newer container")
			c.predecessors = append(c.predecessors, s.Unit())
			p.removeSandbox(s)
			p.env.Wake()
		}
	}
	p.leaks.endReservation(podKey)
	p.collectLeaks()
	return p.leaks.inFlight == 0 && !slices.ContainsFunc(c.predecessors, p.terminating.Has)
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
