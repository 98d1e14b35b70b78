package pods

import (
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/pools"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
)

// A Pod may request addresses from IPPools. A pool's status is the only record of which container has which address. An
// ADD writes its container there before it continues, and the API server rejects the second of two concurrent writers.
// The agent removes this node's entries once no container needs them, even if the DEL was lost or failed.

// pendingAllocation is the state of an ADD that tries the Pod's IPPools one after the other.
type pendingAllocation struct {
	*call
	wish      pools.Wish
	owner     v1beta1.IPAddressOwner
	remaining []bool // the IP families that still lack an address; false is IPv4
	got       []netip.Prefix
	errs      []error
	done      func([]netip.Prefix, error)
	// conflicts counts the writes that were rejected because another node wrote first.
	conflicts int
	// currentPool is the pool that this allocation is reading or writing, or "".
	currentPool string
}

// poolsKnown reports whether the allocation of the Pod's addresses can start. It is false only if the Pod requests
// IPPools and the watch of IPPools has not synced.
func (c *call) poolsKnown() bool {
	wish, err := c.wish()
	return err != nil || len(wish.Pools) == 0 || c.p.view.Synced(boundary.KindIPPool)
}

func (c *call) wish() (pools.Wish, error) {
	return pools.WishOf(c.pod(), c.namespace())
}

// allocateAddresses allocates the Pod's addresses, and passes them to the callback done. The addresses come from
// IPPools if the Pod requests that, and otherwise from the node's Pod network.
func (c *call) allocateAddresses(done func(ips []netip.Prefix, pooled bool, err error)) {
	wish, err := c.wish()
	if err == nil && len(wish.Pools) == 0 {
		c.allocateFromNode(nil, func(ips []netip.Prefix, err error) { done(ips, false, err) })
		return
	}
	if err != nil {
		done(nil, false, err)
		return
	}
	k := &pendingAllocation{call: c, wish: wish, owner: pools.OwnerOf(c.pod(), c.req.Attachment, c.p.env.Cfg.NodeName),
		remaining: c.p.env.Cfg.Families()}
	k.done = func(ips []netip.Prefix, err error) {
		k.endTurn()
		done(ips, true, err)
	}
	// Try the pools in which the Pod already has an address first, so that it keeps the address.
	slices.SortStableFunc(k.wish.Pools, func(a, b string) int { return k.countInPool(b) - k.countInPool(a) })
	k.tryNextPool()
}

// allocateFromNode requests addresses of the node's Pod network from IPAM, and passes them to the callback done. A Pod
// that another plugin or Antrea's agent set up may already use an address that IPAM considers free. In that case
// allocateFromNode releases the addresses and calls itself again.
//
// The caller passes nil for firstOffer. In a retry, firstOffer has the addresses of the first attempt. The allocation
// fails if IPAM offers one of those again and it is still in use.
func (c *call) allocateFromNode(firstOffer []netip.Prefix, done func([]netip.Prefix, error)) {
	ipam := c.p.env.IPAM
	ipam.Add(c.req.Attachment, func(ips []netip.Prefix, err error) {
		var taken error
		again := false
		for _, ip := range ips {
			if err := c.p.checkNotTaken(ip.Addr(), c.req.PodNamespace+"/"+c.req.PodName); err != nil {
				taken = errors.Join(taken, err)
				again = again || slices.Contains(firstOffer, ip)
			}
		}
		if err != nil || taken == nil || again || c.failure != nil {
			done(ips, errors.Join(err, taken))
			return
		}
		if firstOffer == nil {
			firstOffer = ips
		}
		ipam.Del(c.req.Attachment, func(err error) {
			if err != nil {
				done(nil, errors.Join(taken, err))
				return
			}
			c.allocateFromNode(firstOffer, done)
		})
	})
}

// countInPool returns 1 if the Pod already has an address in pool, and otherwise 0. It is a sort key.
func (k *pendingAllocation) countInPool(pool string) int {
	p := k.p.state.IPPools.Get(pool)
	if p != nil && slices.ContainsFunc(p.Status.IPAddresses,
		func(a v1beta1.IPAddressState) bool { return pools.Same(a.Owner, k.owner) }) {
		return 1
	}
	return 0
}

// tryNextPool queues the allocation at the Pod's next IPPool if an IP family still lacks an address. If no family lacks
// one, no pool is left or the ADD was aborted, it passes the result to the callback k.done.
func (k *pendingAllocation) tryNextPool() {
	k.endTurn()
	switch {
	case len(k.remaining) > 0 && len(k.wish.Pools) > 0 && k.failure == nil:
		name := k.wish.Pools[0]
		k.p.allocations[name] = append(k.p.allocations[name], k)
		if len(k.p.allocations[name]) == 1 {
			k.readPool(name)
		}
	case len(k.got) == 0 || (len(k.errs) > 0 && len(k.remaining) > 0) || len(k.missing()) > 0:
		if len(k.errs) == 0 && len(k.missing()) > 0 {
			k.errs = append(k.errs, fmt.Errorf("annotation %s: found %s, allowed: addresses of the Pod's IPPools",
				v1beta1.AnnotationPodIPs, k.missing()[0]))
		}
		if len(k.errs) == 0 {
			err := errors.New("the Pod's IPPools have no address in an IP family of the node's Pod CIDRs")
			k.errs = append(k.errs, err)
		}
		k.done(nil, errors.Join(k.errs...))
	default:
		slices.SortFunc(k.got, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
		k.done(k.got, nil)
	}
}

// readPool reads the named IPPool from the API server, and then allocates from it. Call it only when this allocation is
// first in the node's queue for that pool. The queue keeps the node's allocations from conflicting with each other, so
// the node retries at most one write for each write by another node.
func (k *pendingAllocation) readPool(name string) {
	k.currentPool = name
	if k.failure != nil { // The ADD was aborted while it waited.
		k.tryNextPool()
		return
	}
	k.p.env.Cluster.Get(boundary.KindIPPool, "", name, func(o runtime.Object, err error) {
		p, ok := o.(*v1beta1.IPPool)
		if err != nil || !ok {
			k.errs = append(k.errs, fmt.Errorf("IPPool %s: %w", name, err))
			k.wish.Pools = k.wish.Pools[1:]
			k.tryNextPool()
			return
		}
		k.allocateFrom(p)
	})
}

// endTurn ends this allocation's exclusive use of its current IPPool, and starts the next allocation that is queued for
// that pool. It does nothing if the allocation is using no pool.
func (k *pendingAllocation) endTurn() {
	name := k.currentPool
	if name == "" {
		return
	}
	k.currentPool = ""
	waiting := k.p.allocations[name][1:]
	if len(waiting) == 0 {
		delete(k.p.allocations, name)
		return
	}
	k.p.allocations[name] = waiting
	waiting[0].readPool(name)
}

// missing returns the requested addresses that no pool has provided.
func (k *pendingAllocation) missing() []netip.Addr {
	return slices.DeleteFunc(slices.Clone(k.wish.IPs), func(ip netip.Addr) bool {
		return slices.ContainsFunc(k.got, func(g netip.Prefix) bool { return g.Addr() == ip })
	})
}

// allocateFrom picks addresses from the given IPPool for the IP families that still lack one, and writes them into the
// pool's status. After a conflict it waits, reads the pool again and retries. One of several concurrent writers always
// succeeds.
func (k *pendingAllocation) allocateFrom(p *v1beta1.IPPool) {
	next := p
	left := []bool{}
	var got []netip.Prefix
	var why []error
	others := slices.SortedFunc(maps.Values(k.p.state.IPPools.All()), pools.ByAge)
	for _, v6 := range k.remaining {
		c := pools.Claim{Owner: k.owner, V6: v6, Usable: func(a netip.Addr) error {
			podKey := k.req.PodNamespace + "/" + k.req.PodName
			return errors.Join(pools.Before(p, others, a), k.p.checkPoolAddress(a, podKey))
		}}
		if i := slices.IndexFunc(k.wish.IPs, func(ip netip.Addr) bool { return ip.Is6() == v6 }); i >= 0 {
			c.IP = k.wish.IPs[i]
		}
		with, ip, err := pools.Take(next, c)
		if err != nil {
			why = append(why, err)
		}
		if !ip.IsValid() {
			left = append(left, v6)
			continue
		}
		next, got = with, append(got, netip.PrefixFrom(ip, ip.BitLen()))
	}
	then := func() {
		k.remaining = left
		k.got = append(k.got, got...)
		k.errs = append(k.errs, why...)
		k.wish.Pools = k.wish.Pools[1:]
		k.tryNextPool()
	}
	if len(got) == 0 {
		then()
		return
	}
	write := func() {
		if k.failure != nil { // The Pod's next container may have the address by now.
			k.tryNextPool()
			return
		}
		k.p.env.Cluster.UpdateStatus(next, func(_ runtime.Object, err error) {
			switch {
			case err == nil:
				then()
			case apierrors.IsConflict(err):
				k.conflicts++
				k.endTurn()
				k.p.env.Clock.AfterFunc(k.backoff(), boundary.Work, k.tryNextPool)
			default:
				k.done(nil, fmt.Errorf("IPPool %s: %w", p.Name, err))
			}
		})
	}
	if slices.ContainsFunc(p.Status.IPAddresses, k.isOtherContainer) {
		k.ifPodIsCurrent(write)
	} else {
		write()
	}
}

// backoff returns the delay before a conflicting write to an IPPool is retried. The upper bound doubles with each
// conflict, up to one second. The delay is derived from a hash of the node and the container, so that competing writers
// do not retry at the same time.
func (k *pendingAllocation) backoff() time.Duration {
	h := fnv.New32a()
	fmt.Fprint(h, k.owner.Pod.Node, k.owner.Pod.ContainerID, k.conflicts)
	return time.Duration(h.Sum32()) % min(10*time.Millisecond<<min(k.conflicts, 10), time.Second)
}

// isOtherContainer reports whether the given IPPool status entry belongs to another container of the Pod that is being
// allocated for, or of another Pod with the same name.
func (k *pendingAllocation) isOtherContainer(a v1beta1.IPAddressState) bool {
	return pools.Same(a.Owner, k.owner) && a.Owner.Pod != nil && a.Owner.Pod.ContainerID != k.owner.Pod.ContainerID
}

// ifPodIsCurrent runs the given callback if the API server confirms that the Pod of the CNI ADD exists on this node.
// Without that confirmation, it fails the allocation. A late ADD for a deleted Pod must not take the address of a
// running Pod with the same name.
//
// The caller must read the IPPool before this check. If a Pod with the same name then appears after the check, one of
// the two writes to the pool gets a conflict.
func (k *pendingAllocation) ifPodIsCurrent(then func()) {
	k.p.env.Cluster.Get(boundary.KindPod, k.req.PodNamespace, k.req.PodName, func(o runtime.Object, err error) {
		if pod, ok := o.(*corev1.Pod); err == nil && (!ok || pod.Spec.NodeName != k.owner.Pod.Node ||
			(k.req.PodUID != "" && k.req.PodUID != uidOnNode(pod))) {
			err = errors.New("the Pod was replaced by another Pod with the same name")
		}
		if err != nil {
			k.done(nil, err)
			return
		}
		then()
	})
}

// uidOnNode returns the UID by which the kubelet and the runtime know pod. For a static Pod, that differs from the UID
// of its mirror Pod in the API.
func uidOnNode(pod *corev1.Pod) string {
	if uid := pod.Annotations[corev1.MirrorPodAnnotationKey]; uid != "" {
		return uid
	}
	return string(pod.UID)
}

// checkPoolAddress returns an error if the Pod with the given namespace/name key cannot use the given IPPool address.
// The address must pass checkAddress, and must be outside every node's Pod network.
func (p *Pods) checkPoolAddress(a netip.Addr, podKey string) error {
	if n := p.view.NodeOfPods(a); n != "" {
		return fmt.Errorf("found address %s, which is reserved for Pods of Node %s", a, n)
	}
	return p.checkAddress(a, podKey)
}

// releaseUnused releases the IPPool addresses for which isReleasable is true. The address of a StatefulSet's Pod
// becomes reserved instead of free. It does nothing until its inputs have synced.
func (p *Pods) releaseUnused() {
	if !p.view.Synced(needs...) || !p.view.Synced(state.Restored, boundary.KindIPPool) {
		return
	}
	if !p.delayedAtStart {
		p.delayedAtStart = true
		p.delayReleaseAtStart()
	}
	p.freeing.Free(p.state.IPPools.All(), p.isReleasable, func(*v1beta1.StatefulSetOwner) bool { return false })
}

// releaseDelay is how long an IPPool address stays allocated after its container is gone. Services and clients on all
// nodes keep using the address until they learn of the deletion, and would otherwise reach another Pod.
const releaseDelay = 10 * time.Second

// delayRelease keeps the IPPool addresses of a removed sandbox allocated for releaseDelay. The argument is the
// sandbox's name (see unit.Sandbox.Of).
func (p *Pods) delayRelease(unit string) {
	p.coolingDown.Set(unit, true)
	p.env.Clock.AfterFunc(releaseDelay, boundary.Work, func() { p.coolingDown.Delete(unit) })
}

// delayReleaseAtStart calls delayRelease for this node's containers that still have an IPPool address, but were already
// gone when the agent started. The time of their removal is unknown, so their addresses wait for the whole
// releaseDelay.
func (p *Pods) delayReleaseAtStart() {
	for _, name := range reads.Keys(p.state.IPPools.Keyed, strings.Compare) {
		for _, a := range p.state.IPPools.Get(name).Status.IPAddresses {
			if o := a.Owner.Pod; o != nil && p.isReleasable(o) {
				p.delayRelease(unitOf(o))
			}
		}
	}
}

// unitOf returns the name of the sandbox that owns an IPPool address (see unit.Sandbox.Of).
func unitOf(o *v1beta1.PodOwner) string {
	return unit.Sandbox.Of(boundary.Attachment{ContainerID: o.ContainerID, Ifname: o.IFName})
}

// isReleasable reports whether the IPPool address of the container o may be released by this agent. That requires that
// o was on this node, has no sandbox and no CNI call in progress, and is not waiting for releaseDelay to pass.
func (p *Pods) isReleasable(o *v1beta1.PodOwner) bool {
	unit := unitOf(o)
	return o.Node == p.env.Cfg.NodeName &&
		!p.wanted.Has(unit) && !p.terminating.Has(unit) && !p.coolingDown.Has(unit) &&
		!p.hasCalls.Has(boundary.Attachment{ContainerID: o.ContainerID, Ifname: o.IFName})
}
