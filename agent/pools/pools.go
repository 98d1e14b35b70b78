// Package pools gives Egresses, and Services of type LoadBalancer, their addresses from ExternalIPPools. It is a
// process of its own, with the same kind of loop as the agent: events in, writes out, no goroutine and no clock of its
// own.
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

// Seams is everything that the controller has effects on.
type Seams struct {
	Cluster boundary.Cluster
	Clock   boundary.Clock
	Post    func(f func())
	Log     klog.Logger
}

// Controller allocates. What an Egress has in spec.egressIP is its allocation.
// Nothing is given before all Egresses and pools that exist are known. A Service is an Egress, too, see
// agent/serviceip.
type Controller struct {
	s        Seams
	egresses map[string]*v1beta1.Egress
	pools    map[string]*v1beta1.ExternalIPPool
	synced   map[string]bool
	network  *network
	look     bool // whether pools overlap with the network has to be found out again
	turns    *boundary.Turns
	writes   map[string]*write
	given    map[string][]string // addresses given or confirmed, by Egress; the condition says it later, if at all
	told     map[string]string   // last message of the condition, by Egress
	refusals map[string]string   // last message of what the API refused, by Egress
	overlaps map[string]string   // what was told of addresses in a pool that are the cluster's own, by pool

	used     map[netip.Addr]user      // as of the last turn; nil before the first
	released []release                // the oldest first
	last     map[string]lastAddresses // by Egress
}

// New returns a controller.
func New(s Seams) *Controller {
	s.Cluster = serviceip.Cluster{Cluster: s.Cluster, By: serviceip.Controller}
	c := &Controller{
		s: s, egresses: map[string]*v1beta1.Egress{},
		pools: map[string]*v1beta1.ExternalIPPool{}, synced: map[string]bool{},
		network: newNetwork(), overlaps: map[string]string{},
		writes: map[string]*write{}, given: map[string][]string{}, told: map[string]string{},
		refusals: map[string]string{}, last: map[string]lastAddresses{},
	}
	c.turns = boundary.NewTurns(s.Post, c.turn)
	return c
}

// Stop ends the controller.
func (c *Controller) Stop() { c.turns.Stop() }

// Handle takes one event.
func (c *Controller) Handle(ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		switch e.Kind {
		case boundary.KindEgress:
			before := c.egress(e.Key)
			eg, _ := e.Object.(*v1beta1.Egress)
			c.egressChanged(e.Key, eg)
			if sameClaim(before, c.egress(e.Key)) {
				return // most changes are what was written here, or by the node that has the address
			}
		case boundary.KindService:
			svc, _ := e.Object.(*corev1.Service)
			c.network.handle(e)
			c.warnOfSecondWriter(svc)
			c.egressChanged(e.Key, serviceip.Egress(svc, serviceip.Controller))
		case boundary.KindExternalIPPool:
			c.look = true
			if p, ok := e.Object.(*v1beta1.ExternalIPPool); ok {
				c.pools[e.Key] = p
			} else {
				delete(c.pools, e.Key)
				delete(c.overlaps, e.Key)
				delete(c.writes, "pool/"+e.Key)
			}
		case boundary.KindNode:
			if !c.network.handle(e) {
				return // Nodes say all the time that they are there
			}
			c.look = true
		}
	case boundary.SyncedEvent:
		c.synced[e.Kind] = true
	}
	c.turns.Wake()
}

// sameClaim reports whether an Egress asks for what it asked for before, and has what it had.
func sameClaim(a, b *v1beta1.Egress) bool {
	return a != nil && b != nil && a.UID == b.UID && condition(a) == condition(b) && reflect.DeepEqual(a.Spec, b.Spec)
}

func (c *Controller) egressChanged(name string, eg *v1beta1.Egress) {
	if eg != nil {
		c.egresses[name] = eg
		return
	}
	delete(c.egresses, name)
	delete(c.writes, "egress/"+name)
	delete(c.given, name)
	delete(c.told, name)
	delete(c.last, name)
	delete(c.refusals, name)
}

// Ready reports whether all Egresses, Services, pools and Nodes that there were at the start are known.
func (c *Controller) Ready() bool {
	return c.synced[boundary.KindEgress] && c.synced[boundary.KindExternalIPPool] && c.synced[boundary.KindService] &&
		c.synced[boundary.KindNode]
}

// Writing returns the objects for which a write is under way or waits to be tried again, sorted, as
// egress/NAME and pool/NAME.
func (c *Controller) Writing() []string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(c.writes)) {
		if c.writes[key].flight {
			out = append(out, key)
		}
	}
	return out
}

// Idle reports whether there is nothing left to do for what was heard.
func (c *Controller) Idle() bool { return c.Ready() && !c.turns.Due() && len(c.Writing()) == 0 }

// egress returns the newest known version of an Egress: if one is being written, that.
func (c *Controller) egress(name string) *v1beta1.Egress {
	eg := c.egresses[name]
	if eg == nil {
		return nil
	}
	if w := c.writes["egress/"+name]; w != nil {
		if sent, ok := w.sent.(*v1beta1.Egress); ok && w.flight && sent.UID == eg.UID &&
			!newer(eg.ResourceVersion, sent.ResourceVersion) {
			return sent
		}
		if l, ok := w.latest.(*v1beta1.Egress); ok && l.UID == eg.UID && newer(l.ResourceVersion, eg.ResourceVersion) {
			return l
		}
	}
	return eg
}

func newer(a, b string) bool { return len(a) > len(b) || (len(a) == len(b) && a > b) }

// turn computes every allocation from what there is, the oldest Egress first, and writes what differs.
// It starts from nothing each time, so that events which came as one lead where each alone had led.
func (c *Controller) turn() {
	if !c.Ready() {
		return
	}
	pools := map[string]*pool{}
	broken := map[string]error{}
	//determinism:ignore each pool is read by itself
	for name, p := range c.pools {
		pl, err := readPool(p)
		if err != nil {
			broken[name] = err
			continue
		}
		pools[name] = pl
	}
	var list []*claim
	families := c.network.families()
	for _, name := range slices.Sorted(maps.Keys(c.egresses)) {
		eg := c.egress(name)
		switch want := eg.Spec.Addresses(); {
		case slices.ContainsFunc(want, fromPool):
			list = append(list, c.claim(eg, want, families))
		case serviceip.IsService(eg):
			c.release(eg)
		}
	}
	slices.SortFunc(list, func(a, b *claim) int {
		return cmp.Or(a.eg.CreationTimestamp.Time.Compare(b.eg.CreationTimestamp.Time),
			cmp.Compare(a.eg.Name, b.eg.Name))
	})
	used := map[netip.Addr]user{}
	// Who asks for an address does not take it from one that has it, however young that is.
	for _, k := range list {
		c.keep(k, true, pools, used)
	}
	for _, k := range list {
		c.giveBack(k, k.last, pools, used)
	}
	for _, k := range list {
		c.keep(k, false, pools, used)
	}
	c.noteReleases(used)
	for _, k := range list {
		if slices.ContainsFunc(k.want, func(a v1beta1.EgressAddress) bool { return a.IP == "" }) {
			c.giveBack(k, c.ofNamesake(k.eg), pools, used)
		}
	}
	// A pool's status waits for the tenant's spec. The next controller would take the address for a released one.
	unwritten := map[string]bool{}
	for _, k := range list {
		c.give(k, pools, broken, used)
		c.given[k.eg.Name] = k.has
		c.remember(k)
		c.answer(k)
		if w := c.writes["egress/"+k.eg.Name]; k.moved && w != nil && w.flight {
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
		if pools[name] != nil {
			if c.look {
				c.overlap(name, pools[name])
			}
			if !unwritten[name] {
				c.usage(c.pools[name], pools[name], usedOf[name])
			}
		}
	}
	c.look = false
}
