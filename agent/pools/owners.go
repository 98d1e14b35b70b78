package pools

import (
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// Owners is the controller that frees the IPPool addresses that no agent can free: the addresses of Pods on deleted
// Nodes, those of deleted Pods whose Node has the taint out-of-service and is not Ready, and the addresses reserved for
// deleted StatefulSets. The agents free all other addresses. Owners also reports mistakes in the ranges of IPPools.
type Owners struct {
	outOfService outOfService

	pools    map[string]*v1beta1.IPPool
	existing map[string]map[string]bool // the keys of the Nodes and StatefulSets, by kind
	synced   map[string]bool
	free     Freeing
	cluster  boundary.Cluster
	problems reportedProblems
	turns    *boundary.Turns
}

// NewOwners returns an Owners controller. The caller passes it watch events through Handle.
func NewOwners(s Seams) *Owners {
	c := &Owners{pools: map[string]*v1beta1.IPPool{}, synced: map[string]bool{},
		cluster: s.Cluster, problems: reportedProblems{},
		existing: map[string]map[string]bool{boundary.KindNode: {}, boundary.KindStatefulSet: {}}}
	c.turns = boundary.NewTurns(s.Post, c.reconcile)
	c.outOfService = outOfService{seams: s, wake: c.turns.Wake, nodes: map[string]bool{}}
	c.free = Freeing{Cluster: liveOwnerCheck{s.Cluster, c.missing}, Clock: s.Clock, Log: s.Log, Again: c.turns.Wake}
	return c
}

// Stop stops the controller.
func (c *Owners) Stop() { c.turns.Stop() }

// Ready reports whether the watches of IPPools, Nodes and StatefulSets have synced.
func (c *Owners) Ready() bool {
	return c.synced[boundary.KindIPPool] && c.synced[boundary.KindNode] && c.synced[boundary.KindStatefulSet]
}

// Writing returns the sorted keys (ippool/NAME) of the pools with a write in flight or awaiting a retry.
func (c *Owners) Writing() []string {
	out := c.free.Writing()
	for i, name := range out {
		out[i] = "ippool/" + name
	}
	return out
}

// Idle reports whether the controller is ready, has processed all events, and has no pending writes.
func (c *Owners) Idle() bool { return c.Ready() && !c.turns.Due() && len(c.Writing()) == 0 }

// Handle records a boundary.ObjectEvent or boundary.SyncedEvent, and schedules a reconcile if one is needed.
func (c *Owners) Handle(ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		if e.Kind == boundary.KindNode {
			c.outOfService.nodeChanged(e)
		}
		owners := c.existing[e.Kind]
		switch p, isPool := e.Object.(*v1beta1.IPPool); {
		case isPool:
			c.pools[e.Key] = p
			c.problems.report(c.cluster, boundary.Ref{Kind: boundary.KindIPPool, Name: e.Key}, rangesOf(p).problem())
		case e.Kind == boundary.KindIPPool:
			delete(c.pools, e.Key)
			delete(c.problems, e.Key)
		case owners == nil || (e.Object != nil && owners[e.Key]):
			return // Nodes change often, but only their existence matters.
		case e.Object != nil:
			owners[e.Key] = true
			return
		default:
			delete(owners, e.Key)
		}
	case boundary.SyncedEvent:
		c.synced[e.Kind] = true
	}
	c.turns.Wake()
}

func (c *Owners) reconcile() {
	if !c.Ready() {
		return
	}
	c.outOfService.update(c.pools)
	c.free.Free(c.pools,
		func(o *v1beta1.PodOwner) bool { return !c.has(nodeOf(o)) || c.outOfService.isGone(o) },
		func(o *v1beta1.StatefulSetOwner) bool { return !c.has(setOf(o)) })
}

// owner identifies a Node or a StatefulSet whose existence keeps an address allocated.
type owner struct{ kind, namespace, name string }

func nodeOf(o *v1beta1.PodOwner) owner { return owner{boundary.KindNode, "", o.Node} }

func setOf(o *v1beta1.StatefulSetOwner) owner {
	return owner{boundary.KindStatefulSet, o.Namespace, o.Name}
}

func (o owner) key() string {
	if o.namespace == "" {
		return o.name
	}
	return o.namespace + "/" + o.name
}

// has reports whether the owner may still exist. Antrea records no node in its allocations. Their Pods may still run,
// so an owner without a name counts as existing.
func (c *Owners) has(o owner) bool { return o.name == "" || c.existing[o.kind][o.key()] }

// missing returns the Nodes and StatefulSets that the named IPPool's status refers to, and that are not in the
// controller's cache.
func (c *Owners) missing(pool string) []owner {
	var out []owner
	for _, a := range c.pools[pool].Status.IPAddresses {
		if o := a.Owner.Pod; o != nil && !c.has(nodeOf(o)) {
			out = append(out, nodeOf(o))
		}
		if o := a.Owner.StatefulSet; o != nil && !c.has(setOf(o)) {
			out = append(out, setOf(o))
		}
	}
	slices.SortFunc(out, func(a, b owner) int { return strings.Compare(a.kind+a.key(), b.kind+b.key()) })
	return slices.Compact(out)
}

// liveOwnerCheck wraps a Cluster, and guards the status writes that free IPPool addresses. A write goes through only
// after the API server has confirmed that the addresses' Nodes or StatefulSets do not exist. The cache is not enough:
// the watch may deliver a new Node only after its first Pod has an address.
type liveOwnerCheck struct {
	boundary.Cluster
	missing func(pool string) []owner
}

func (s liveOwnerCheck) UpdateStatus(o runtime.Object, done func(runtime.Object, error)) {
	s.check(s.missing(o.(*v1beta1.IPPool).Name), func(err error) {
		if err != nil {
			done(nil, err)
			return
		}
		s.Cluster.UpdateStatus(o, done)
	})
}

// check reads the given Nodes and StatefulSets from the API server one by one. It passes nil to the callback if none of
// them exists. It passes an error if one exists or a request fails.
func (s liveOwnerCheck) check(owners []owner, then func(error)) {
	if len(owners) == 0 {
		then(nil)
		return
	}
	o := owners[0]
	s.Get(o.kind, o.namespace, o.name, func(_ runtime.Object, err error) {
		switch {
		case apierrors.IsNotFound(err):
			s.check(owners[1:], then)
		case err == nil:
			then(fmt.Errorf("%s %s still exists: keeping its addresses until the watch delivers the object",
				o.kind, o.key()))
		default:
			then(err)
		}
	})
}
