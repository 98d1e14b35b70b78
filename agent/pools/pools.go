// Package pools allocates addresses from ExternalIPPools to Egresses and to Services of type LoadBalancer (see
// Controller), and from IPPools to Pods (see Take, Release and Owners). Start with Controller.reconcile.
//
// The controllers run outside the agent, but use the same kind of loop: they receive events and issue writes, and have
// no goroutine or clock of their own.
package pools

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// Seams holds the dependencies of this package's controllers: the API server, the clock, the event loop and the log.
// Post queues a function on the controller's event loop.
type Seams struct {
	Cluster boundary.Cluster
	Clock   boundary.Clock
	Post    func(f func())
	Log     klog.Logger
}

// Controller allocates addresses from ExternalIPPools to Egresses and Services. It stores an Egress's addresses in
// spec.egressIP or spec.egressIPs, and a Service's address in the Service's status. It allocates nothing until its
// watches have synced. Internally, it represents a Service as an Egress (see agent/serviceip).
type Controller struct {
	s            Seams
	egresses     map[string]*v1beta1.Egress
	pools        map[string]*v1beta1.ExternalIPPool
	synced       map[string]bool
	network      *network
	checkOverlap bool // the pools must be checked again for overlap with the cluster's own addresses
	turns        *boundary.Turns
	writes       map[string]*writeState
	// assignedIPs maps an Egress to the addresses that were allocated or confirmed for it. Its condition records them
	// only later, if at all.
	assignedIPs  map[string][]string
	lastMessages map[string]string // the last message of the condition, by Egress
	refusals     map[string]string // the last rejection by the API server, by Egress
	overlaps     map[string]string // the last reported overlap with the cluster's own addresses, by pool
	problems     reportedProblems

	used     map[netip.Addr]addressUser // as of the last reconcile; nil before the first
	released []releasedAddress          // oldest first
	last     map[string]lastAddresses   // by Egress
}

// New returns a Controller. The caller passes it watch events through Handle.
func New(s Seams) *Controller {
	s.Cluster = serviceip.Cluster{Cluster: s.Cluster, By: serviceip.Controller}
	c := &Controller{
		s: s, egresses: map[string]*v1beta1.Egress{},
		pools: map[string]*v1beta1.ExternalIPPool{}, synced: map[string]bool{},
		network: newNetwork(), overlaps: map[string]string{}, problems: reportedProblems{},
		writes: map[string]*writeState{}, assignedIPs: map[string][]string{}, lastMessages: map[string]string{},
		refusals: map[string]string{}, last: map[string]lastAddresses{},
	}
	c.turns = boundary.NewTurns(s.Post, c.reconcile)
	return c
}

// Stop stops the controller.
func (c *Controller) Stop() { c.turns.Stop() }

// Handle records a boundary.ObjectEvent or boundary.SyncedEvent, and schedules a reconcile if one is needed.
func (c *Controller) Handle(ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		switch e.Kind {
		case boundary.KindEgress:
			before := c.egress(e.Key)
			eg, _ := e.Object.(*v1beta1.Egress)
			c.network.noteHolder(e.Key, eg)
			c.egressChanged(e.Key, eg)
			if sameRequest(before, c.egress(e.Key)) {
				return // Most changes are writes by this controller or by the holder of the address.
			}
		case boundary.KindService:
			svc, _ := e.Object.(*corev1.Service)
			c.network.handle(e)
			c.network.noteHolder(e.Key, serviceip.Egress(svc, serviceip.Agent))
			c.warnOfSecondWriter(svc)
			c.egressChanged(e.Key, serviceip.Egress(svc, serviceip.Controller))
		case boundary.KindExternalIPPool:
			c.checkOverlap = true
			if p, ok := e.Object.(*v1beta1.ExternalIPPool); ok {
				c.pools[e.Key] = p
			} else {
				delete(c.pools, e.Key)
				delete(c.overlaps, e.Key)
				delete(c.problems, e.Key)
				delete(c.writes, "pool/"+e.Key)
			}
		case boundary.KindNode:
			if !c.network.handle(e) {
				return // Most Node updates are heartbeats.
			}
			c.checkOverlap = true
		}
	case boundary.SyncedEvent:
		c.synced[e.Kind] = true
	}
	c.turns.Wake()
}

// sameRequest reports whether the two Egresses have the same UID, the same spec, and the same conditions IPAllocated
// and IPPartlyAllocated. It is false if either is nil.
func sameRequest(a, b *v1beta1.Egress) bool {
	return a != nil && b != nil && a.UID == b.UID && condition(a) == condition(b) &&
		findCondition(a, isPartialAllocation) == findCondition(b, isPartialAllocation) &&
		reflect.DeepEqual(a.Spec, b.Spec)
}

func (c *Controller) egressChanged(name string, eg *v1beta1.Egress) {
	if eg != nil {
		c.egresses[name] = eg
		return
	}
	delete(c.egresses, name)
	delete(c.writes, "egress/"+name)
	delete(c.assignedIPs, name)
	delete(c.lastMessages, name)
	delete(c.last, name)
	delete(c.refusals, name)
}

// Ready reports whether the watches of Egresses, Services, ExternalIPPools and Nodes have synced.
func (c *Controller) Ready() bool {
	return c.synced[boundary.KindEgress] && c.synced[boundary.KindExternalIPPool] && c.synced[boundary.KindService] &&
		c.synced[boundary.KindNode]
}

// Writing returns the sorted keys (egress/NAME or pool/NAME) of the objects with a write in flight or awaiting a retry.
func (c *Controller) Writing() []string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(c.writes)) {
		if c.writes[key].pending {
			out = append(out, key)
		}
	}
	return out
}

// Idle reports whether the controller is ready, has processed all events, and has no pending writes.
func (c *Controller) Idle() bool { return c.Ready() && !c.turns.Due() && len(c.Writing()) == 0 }

// egress returns the newest known version of the named Egress: the version being written, the response to the last
// write, or the version from the watch.
func (c *Controller) egress(name string) *v1beta1.Egress {
	eg := c.egresses[name]
	if eg == nil {
		return nil
	}
	if w := c.writes["egress/"+name]; w != nil {
		if sent, ok := w.sent.(*v1beta1.Egress); ok && w.pending && sent.UID == eg.UID &&
			!isNewerVersion(eg.ResourceVersion, sent.ResourceVersion) {
			return sent
		}
		latest, ok := w.latest.(*v1beta1.Egress)
		if ok && latest.UID == eg.UID && isNewerVersion(latest.ResourceVersion, eg.ResourceVersion) {
			return latest
		}
	}
	return eg
}

func isNewerVersion(a, b string) bool { return len(a) > len(b) || (len(a) == len(b) && a > b) }

// reconcile computes all allocations, oldest Egress first, and writes the differences. It examines every Egress and
// pool each time, not only those that have changed.
func (c *Controller) reconcile() {
	if !c.Ready() {
		return
	}
	pools := map[string]*pool{}
	problems := map[string]string{}
	//determinism:ignore each pool is read by itself
	for name, p := range c.pools {
		pools[name] = parsePool(p.Spec.IPRanges, p.Spec.SubnetInfo)
		problems[name] = pools[name].problem()
	}
	var list []*allocRequest
	families := c.network.families()
	for _, name := range slices.Sorted(maps.Keys(c.egresses)) {
		eg := c.egress(name)
		switch want := eg.Spec.Addresses(); {
		case slices.ContainsFunc(want, fromPool):
			list = append(list, c.newRequest(eg, want, families))
		case serviceip.IsService(eg):
			c.releaseService(eg)
		default:
			c.forgetAllocations(eg)
		}
	}
	slices.SortFunc(list, func(a, b *allocRequest) int {
		return cmp.Or(a.eg.CreationTimestamp.Time.Compare(b.eg.CreationTimestamp.Time),
			cmp.Compare(a.eg.Name, b.eg.Name))
	})
	used := map[netip.Addr]addressUser{}
	// Existing allocations come first, so that even an older Egress cannot take an address by requesting it.
	for _, k := range list {
		c.confirmAddresses(k, true, pools, used)
	}
	for _, k := range list {
		c.reassign(k, k.last, pools, used)
	}
	for _, k := range list {
		c.confirmAddresses(k, false, pools, used)
	}
	c.noteReleases(used)
	for _, k := range list {
		if slices.ContainsFunc(k.want, func(a v1beta1.EgressAddress) bool { return a.IP == "" }) {
			c.reassign(k, c.releasedByName(k.eg), pools, used)
		}
	}
	// Write a pool's status only after the specs of its Egresses. Otherwise a restarted controller would treat the new
	// address as released.
	unwritten := map[string]bool{}
	for _, k := range list {
		c.allocateMissing(k, pools, used)
		c.assignedIPs[k.eg.Name] = k.assigned
		c.rememberAddresses(k)
		c.writeResult(k, problems)
		if w := c.writes["egress/"+k.eg.Name]; k.changed && w != nil && w.pending {
			for _, a := range k.want {
				unwritten[a.Pool] = true
			}
		}
	}
	c.noteReleases(used)
	usedOf := map[string][]netip.Addr{}
	for _, ip := range slices.SortedFunc(maps.Keys(used), netip.Addr.Compare) {
		usedOf[used[ip].pool] = append(usedOf[used[ip].pool], ip)
	}
	for _, name := range slices.Sorted(maps.Keys(c.pools)) {
		if c.checkOverlap {
			c.reportOverlap(name, pools[name])
			ref := boundary.Ref{Kind: boundary.KindExternalIPPool, Name: name}
			c.problems.report(c.s.Cluster, ref, cmp.Or(problems[name], overlapWithOthers(name, pools)))
		}
		if !unwritten[name] {
			c.updatePoolStatus(c.pools[name], pools[name], usedOf[name])
		}
	}
	c.checkOverlap = false
}
