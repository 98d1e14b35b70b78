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
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pools"
	"towtank/agent/tables"
)

// A Pod may ask for addresses of IPPools. The status of a pool says which container has which address, and is the only
// store of that: an ADD writes its container there before it goes on, and of two writers the API server refuses the
// second. What this node has there and no container of it needs any more is taken out, whatever became of its DEL.

// claim is an ADD on its way through the pools.
type claim struct {
	*call
	wish  pools.Wish
	owner v1beta1.IPAddressOwner
	left  []bool // families without an address, false for IPv4
	got   []netip.Prefix
	why   []error
	done  func([]netip.Prefix, error)
	// conflicts counts the writes that were refused because another node was faster.
	conflicts int
	// turnOf is the pool that it is reading or writing, or "".
	turnOf string
}

// poolsKnown reports whether a Pod's addresses can be looked for now: if they come from IPPools, the agent has to know
// those first, and ADD waits.
func (c *call) poolsKnown() bool {
	wish, err := c.wish()
	return err != nil || len(wish.Pools) == 0 || c.p.view.Synced(boundary.KindIPPool)
}

func (c *call) wish() (pools.Wish, error) {
	return pools.WishOf(c.pod(), c.namespace())
}

// addresses finds the addresses of a Pod: in IPPools if it asks for that, else in the node's Pod network.
func (c *call) addresses(done func(ips []netip.Prefix, pooled bool, err error)) {
	wish, err := c.wish()
	if err == nil && len(wish.Pools) == 0 {
		c.ownAddresses(nil, func(ips []netip.Prefix, err error) { done(ips, false, err) })
		return
	}
	if err != nil {
		done(nil, false, err)
		return
	}
	k := &claim{call: c, wish: wish, owner: pools.OwnerOf(c.pod(), c.req.Attachment, c.p.env.Cfg.NodeName),
		left: c.p.env.Cfg.Families()}
	k.done = func(ips []netip.Prefix, err error) {
		k.endTurn()
		done(ips, true, err)
	}
	// Where it had an address it gets that again, also if an earlier pool has a free one now.
	slices.SortStableFunc(k.wish.Pools, func(a, b string) int { return k.had(b) - k.had(a) })
	k.next()
}

// ownAddresses asks for addresses of the node's Pod network. A Pod that another plugin has wired, or Antrea's agent
// before this one, may have them without IPAM's knowing: then the next ones are asked for, until a taken one of the
// first comes again.
func (c *call) ownAddresses(first []netip.Prefix, done func([]netip.Prefix, error)) {
	ipam := c.p.env.IPAM
	ipam.Add(c.req.Attachment, func(ips []netip.Prefix, err error) {
		var taken error
		again := false
		for _, ip := range ips {
			if err := c.p.taken(ip.Addr(), c.req.PodNamespace+"/"+c.req.PodName); err != nil {
				taken = errors.Join(taken, err)
				again = again || slices.Contains(first, ip)
			}
		}
		if err != nil || taken == nil || again || c.failure != nil {
			done(ips, errors.Join(err, taken))
			return
		}
		if first == nil {
			first = ips
		}
		ipam.Del(c.req.Attachment, func(err error) {
			if err != nil {
				done(nil, errors.Join(taken, err))
				return
			}
			c.ownAddresses(first, done)
		})
	})
}

// had returns 1 if the Pod has an address of a pool, and 0 if not.
func (k *claim) had(pool string) int {
	p := k.p.state.IPPools.Get(pool)
	if p != nil && slices.ContainsFunc(p.Status.IPAddresses,
		func(a v1beta1.IPAddressState) bool { return pools.Same(a.Owner, k.owner) }) {
		return 1
	}
	return 0
}

// next asks the next pool for the families that are left.
func (k *claim) next() {
	k.endTurn()
	switch {
	case len(k.left) > 0 && len(k.wish.Pools) > 0 && k.failure == nil:
		name := k.wish.Pools[0]
		k.p.claims[name] = append(k.p.claims[name], k)
		if len(k.p.claims[name]) == 1 {
			k.read(name)
		}
	case len(k.got) == 0 || (len(k.why) > 0 && len(k.left) > 0) || len(k.missing()) > 0:
		if len(k.why) == 0 && len(k.missing()) > 0 {
			k.why = append(k.why, fmt.Errorf("annotation %s: found %s, allowed: addresses of the Pod's IPPools",
				v1beta1.AnnotationPodIPs, k.missing()[0]))
		}
		if len(k.why) == 0 {
			k.why = append(k.why, errors.New("its IPPools have no address of a family that the node's Pod network has"))
		}
		k.done(nil, errors.Join(k.why...))
	default:
		slices.SortFunc(k.got, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
		k.done(k.got, nil)
	}
}

// read begins the claim's turn at a pool. The claims of a node take turns, so that they cause each other no conflicts:
// a node then repeats at most one write for each write of another node.
func (k *claim) read(name string) {
	k.turnOf = name
	if k.failure != nil { // its ADD has ended while it waited
		k.next()
		return
	}
	k.p.env.Cluster.Get(boundary.KindIPPool, "", name, func(o runtime.Object, err error) {
		p, ok := o.(*v1beta1.IPPool)
		if err != nil || !ok {
			k.why = append(k.why, fmt.Errorf("IPPool %s: %w", name, err))
			k.wish.Pools = k.wish.Pools[1:]
			k.next()
			return
		}
		k.take(p)
	})
}

// endTurn lets the next claim of this node read the pool.
func (k *claim) endTurn() {
	name := k.turnOf
	if name == "" {
		return
	}
	k.turnOf = ""
	waiting := k.p.claims[name][1:]
	if len(waiting) == 0 {
		delete(k.p.claims, name)
		return
	}
	k.p.claims[name] = waiting
	waiting[0].read(name)
}

// missing returns the addresses that the Pod is to have and no pool gave.
func (k *claim) missing() []netip.Addr {
	return slices.DeleteFunc(slices.Clone(k.wish.IPs), func(ip netip.Addr) bool {
		return slices.ContainsFunc(k.got, func(g netip.Prefix) bool { return g.Addr() == ip })
	})
}

// take writes into the status of a pool what the Pod gets of it. If somebody else wrote there first, it reads the pool
// again and tries anew. Of several writers one succeeds each time.
func (k *claim) take(p *v1beta1.IPPool) {
	next := p
	left := []bool{}
	var got []netip.Prefix
	var why []error
	others := slices.SortedFunc(maps.Values(k.p.state.IPPools.All()), pools.ByAge)
	for _, v6 := range k.left {
		c := pools.Claim{Owner: k.owner, V6: v6, Usable: func(a netip.Addr) error {
			return errors.Join(pools.Before(p, others, a), k.p.free(a, k.req.PodNamespace+"/"+k.req.PodName))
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
		k.left = left
		k.got = append(k.got, got...)
		k.why = append(k.why, why...)
		k.wish.Pools = k.wish.Pools[1:]
		k.next()
	}
	if len(got) == 0 {
		then()
		return
	}
	write := func() {
		if k.failure != nil { // the next container of the Pod may have the address by now
			k.next()
			return
		}
		k.p.env.Cluster.UpdateStatus(next, func(_ runtime.Object, err error) {
			switch {
			case err == nil:
				then()
			case apierrors.IsConflict(err):
				k.conflicts++
				k.endTurn()
				k.p.env.Clock.AfterFunc(k.pause(), boundary.Work, k.next)
			default:
				k.done(nil, fmt.Errorf("IPPool %s: %w", p.Name, err))
			}
		})
	}
	if slices.ContainsFunc(p.Status.IPAddresses, k.another) {
		k.stillHere(write)
	} else {
		write()
	}
}

// pause returns how long to wait after a conflict. It is longer each time, and differs between nodes and containers:
// not all that want an address write at once again.
func (k *claim) pause() time.Duration {
	h := fnv.New32a()
	fmt.Fprint(h, k.owner.Pod.Node, k.owner.Pod.ContainerID, k.conflicts)
	return time.Duration(h.Sum32()) % min(10*time.Millisecond<<min(k.conflicts, 10), time.Second)
}

// another reports whether another container of a Pod of this name has an address.
func (k *claim) another(a v1beta1.IPAddressState) bool {
	return pools.Same(a.Owner, k.owner) && a.Owner.Pod != nil && a.Owner.Pod.ContainerID != k.owner.Pod.ContainerID
}

// stillHere goes on if the Pod is there and on this node, as the API server knows it. An ADD may be late: its Pod was
// deleted, and one of the same name runs, which keeps its address. The pool was read before: if that Pod comes now, its
// write, or this one, is refused.
func (k *claim) stillHere(then func()) {
	k.p.env.Cluster.Get(boundary.KindPod, k.req.PodNamespace, k.req.PodName, func(o runtime.Object, err error) {
		if pod, ok := o.(*corev1.Pod); err == nil && (!ok || pod.Spec.NodeName != k.owner.Pod.Node ||
			(k.req.PodUID != "" && k.req.PodUID != uidOnNode(pod))) {
			err = errors.New("another Pod has the name now")
		}
		if err != nil {
			k.done(nil, err)
			return
		}
		then()
	})
}

// uidOnNode returns the UID by which kubelet and the runtime know a Pod. A static Pod has another one in the API.
func uidOnNode(pod *corev1.Pod) string {
	if uid := pod.Annotations[corev1.MirrorPodAnnotationKey]; uid != "" {
		return uid
	}
	return string(pod.UID)
}

// free returns an error if something other than a Pod of an IPPool has an address.
func (p *Pods) free(a netip.Addr, pod string) error {
	if n := p.view.NodeOfPods(a); n != "" {
		return fmt.Errorf("found address %s, which is one for Pods of %s", a, n)
	}
	return p.usable(a, pod)
}

// giveBack takes out of the status of all pools the containers of this node that are gone.
func (p *Pods) giveBack() {
	if !p.view.Synced(needs...) || !p.view.Synced(state.Restored, boundary.KindIPPool) {
		return
	}
	if !p.rested {
		p.rested = true
		p.restAll()
	}
	p.freeing.Free(p.state.IPPools.All(), p.gone, func(*v1beta1.StatefulSetOwner) bool { return false })
}

// restTime is how long an address of an IPPool stays taken after its container is gone. Until they hear of that,
// Services and clients on all nodes still use it, and would reach another Pod.
const restTime = 10 * time.Second

// rest delays the release of the addresses that a sandbox had.
func (p *Pods) rest(unit string) {
	p.resting.Set(unit, true)
	p.env.Clock.AfterFunc(restTime, boundary.Work, func() { p.resting.Delete(unit) })
}

// restAll delays the release of all addresses whose containers went while the agent was away, or just before: nobody
// knows when.
func (p *Pods) restAll() {
	for _, name := range reads.Keys(p.state.IPPools.Keyed, strings.Compare) {
		for _, a := range p.state.IPPools.Get(name).Status.IPAddresses {
			if o := a.Owner.Pod; o != nil && p.gone(o) {
				p.rest(unitOf(o))
			}
		}
	}
}

// unitOf returns the unit of a container that has an address of an IPPool.
func unitOf(o *v1beta1.PodOwner) string {
	return tables.SandboxUnit(boundary.Attachment{ContainerID: o.ContainerID, Ifname: o.IFName})
}

// gone reports whether a container that had an address of an IPPool was of this node, and has no use for it any more.
func (p *Pods) gone(o *v1beta1.PodOwner) bool {
	unit := unitOf(o)
	return o.Node == p.env.Cfg.NodeName && !p.wanted.Has(unit) && !p.leaving.Has(unit) && !p.resting.Has(unit) &&
		!p.called.Has(boundary.Attachment{ContainerID: o.ContainerID, Ifname: o.IFName})
}
