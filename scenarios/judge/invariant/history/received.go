package history

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// eventLog records the events that a node has received since its agent was last idle. The node may not have applied all
// of these events yet, so it may handle a packet according to the objects as they were before or after any of them.
type eventLog struct {
	// life identifies the run of the agent, see sim.Node.Life.
	life         int
	received     sim.Told // the state of the current run as of the last event; its maps are not copies
	readReceived func() sim.Told
	// undo holds the records that lead from the current state back to the earlier ones, the newest last.
	undo []undoRecord
	// earlierLives are the logs of earlier runs of the agent, whose flows the current run may not have replaced yet.
	earlierLives []eventLog
	// lostAddresses were removed from the node since the agent was last idle. handVersion is the node's HandVersion at
	// that time.
	lostAddresses []netip.Addr
	handVersion   int
	// placementChanges counts the events that can change the placement or the destinations of an Egress.
	placementChanges int
	// leavingCache holds the results of Cluster.Leaving for the current state.
	leavingCache map[PodFamily]reference.Leaving
}

// undoRecord holds a Kubernetes object, or the list of gossip members, as a node knew it before an event changed it.
// The record is used to restore the node's earlier view of the cluster.
type undoRecord struct {
	kind, key string
	service   string         // for an EndpointSlice, the namespace/name of its Service
	before    runtime.Object // nil if the object did not exist
	alive     []string       // the previous members, if kind is empty
	readiness map[string]boundary.Readiness
	claimed   []netip.Addr
}

// BeforeTold must be called before the agent of node n receives the event ev. It saves the state that the event
// replaces, so that the method Ever can examine that state later.
func (c *Cluster) BeforeTold(n *sim.Node, ev any) {
	switch ev.(type) {
	case boundary.SyncedEvent, boundary.PeersSyncedEvent, *boundary.CNIRequest, runtime.Object:
		return
	}
	c.forgetIfIdle(n)
	h := c.logOf(n)
	switch e := ev.(type) {
	case datapath.AddressEvent:
		if !e.Present {
			h.lostAddresses = append(h.lostAddresses, e.Addr)
		}
	case boundary.MembersEvent:
		c.invalidateEgress(n, h)
		h.placementChanges++
		before := h.received
		h.undo = append(h.undo, undoRecord{alive: before.Alive, readiness: before.Readiness, claimed: before.Claimed})
	case boundary.ObjectEvent:
		if pool, ok := e.Object.(*v1beta1.IPPool); ok && pool != nil {
			for _, s := range pool.Status.IPAddresses {
				c.everPooled[s.IPAddress] = true
			}
		}
		if before, relevant := ReplacedObject(h.received, e); relevant {
			c.invalidateEgress(n, h)
			if e.Kind != boundary.KindPod {
				h.placementChanges++
			}
			record := undoRecord{kind: e.Kind, key: e.Key, before: before, service: serviceOf(h.received, e)}
			h.undo = append(h.undo, record)
		}
	}
}

// forgetIfIdle empties the log of node n if its agent has finished with all events. Otherwise, the earlier views would
// count again as soon as that agent is busy, or has stopped.
func (c *Cluster) forgetIfIdle(n *sim.Node) {
	if !n.Idle() {
		return
	}
	h := c.logOf(n)
	h.undo = nil
	h.earlierLives = nil
	h.lostAddresses = nil
	h.handVersion = n.HandVersion()
}

func (c *Cluster) invalidateEgress(n *sim.Node, h *eventLog) {
	if c.BeforeEgressChange != nil {
		c.BeforeEgressChange(n)
	}
	clear(h.leavingCache)
}

// PodFamily is one IP family of one Pod.
type PodFamily struct {
	Pod string
	V6  bool
}

// Leaving returns the source addresses that a Pod on node n may now use for connections that leave the cluster. f
// identifies the Pod and the IP family.
//
// The result is cached until the node receives an event that can change it, because it is needed for every frame and
// its cost grows with the number of Egress IPs.
func (c *Cluster) Leaving(n *sim.Node, f PodFamily) reference.Leaving {
	h := c.logOf(n)
	l, ok := h.leavingCache[f]
	if !ok {
		if h.leavingCache == nil {
			h.leavingCache = map[PodFamily]reference.Leaving{}
		}
		l = c.View(n).Leaves(f.Pod, f.V6)
		h.leavingCache[f] = l
	}
	return l
}

// PlacementChanges returns a counter that grows whenever the agent of node n receives an event that can move an Egress
// IP to another node, or change the destinations to which an Egress applies. A restart of the agent resets the counter.
func (c *Cluster) PlacementChanges(n *sim.Node) int { return c.logOf(n).placementChanges }

// logOf updates and returns the log of the events that the agent of node n has received. If the agent has restarted,
// logOf starts a new log, and keeps the log of the previous run in the new log's field earlierLives.
func (c *Cluster) logOf(n *sim.Node) *eventLog {
	h := c.logs[n.Name()]
	switch {
	case h == nil:
		h = &eventLog{life: n.Life()}
		c.logs[n.Name()] = h
	case h.life != n.Life():
		// The flows of earlier runs stay until the new run is idle. The previous run may have received more events
		// since its log was last read.
		h.received = h.readReceived()
		past := append(h.earlierLives, eventLog{received: h.received, undo: h.undo})
		// The agent may have been killed before it received the removal of an address.
		lost := append(h.lostAddresses, slices.SortedFunc(maps.Keys(h.received.Addresses), netip.Addr.Compare)...)
		*h = eventLog{life: n.Life(), earlierLives: past, lostAddresses: lost, handVersion: h.handVersion}
	}
	if h.readReceived == nil {
		h.readReceived = n.Hearing()
	}
	h.received = h.readReceived()
	return h
}

// MayUseRemovedAddress reports whether the agent of node n may still use the address a after the address was manually
// removed from the node. The agent may not have noticed the removal yet, or may still be processing it.
//
// If the address is an Egress IP from a pool, the agent normally removes it itself. For such an address, the result is
// therefore false unless the node was recently changed manually.
func (c *Cluster) MayUseRemovedAddress(n *sim.Node, a netip.Addr) bool {
	h := c.logOf(n)
	if h.handVersion == n.HandVersion() {
		for _, o := range c.World.Kube.List(kube.KindEgress) {
			if reference.HasFromPool(o.(*v1beta1.Egress), a) {
				return false
			}
		}
	}
	wasOwn := func(v *reference.View) bool { return v.Transport(a.Is6()) == a }
	return c.HadSinceIdle(n, a) || c.Ever(n, wasOwn)
}

// HadSinceIdle reports whether the agent of node n has seen the address a on its node since it last had nothing to do.
func (c *Cluster) HadSinceIdle(n *sim.Node, a netip.Addr) bool {
	h := c.logOf(n)
	return len(h.received.Addresses[a]) > 0 || (!n.Idle() && slices.Contains(h.lostAddresses, a))
}

// StartedSinceIdle reports whether the agent of node n has replaced an earlier agent, and has been busy ever since.
func (c *Cluster) StartedSinceIdle(n *sim.Node) bool {
	return len(c.logOf(n).earlierLives) > 0 && !n.Idle()
}

// ReplacedObject returns the version of an object that the event e replaces, and whether the event can affect an
// Egress. t holds the objects that the node had received before the event. The returned object is nil if t has no
// earlier version, or if objects of that kind can never affect an Egress.
func ReplacedObject(t sim.Told, e boundary.ObjectEvent) (o runtime.Object, affectsEgress bool) {
	key := e.Key
	switch e.Kind {
	case boundary.KindService: // a Service with an address from a pool competes with Egress IPs for room on a node
		o := Lookup(t.Services, key)
		return o, FromPool(o) || FromPool(e.Object)
	// with the traffic policy Local, endpoints decide which nodes may hold such an address
	case boundary.KindEndpointSlice:
		svc := serviceOf(t, e)
		return Lookup(t.Slices[svc], key), FromPool(Lookup(t.Services, svc))
	case boundary.KindEgress:
		return Lookup(t.Egresses, key), true
	case boundary.KindExternalIPPool:
		return Lookup(t.Pools, key), true
	case boundary.KindIPPool:
		return Lookup(t.IPPools, key), true
	case boundary.KindEgressGroup:
		return Lookup(t.Groups, key), true
	case boundary.KindNode:
		return Lookup(t.Nodes, key), true
	case boundary.KindPod:
		return Lookup(t.Pods, key), true
	case boundary.KindNamespace:
		return Lookup(t.Namespaces, key), true
	}
	return nil, false
}

// serviceOf returns the namespace/name of the Service that owns the EndpointSlice in the event e. If the event carries
// no object, serviceOf looks the slice up in t, the objects that the node has received. It returns "" for events of
// other kinds.
func serviceOf(t sim.Told, e boundary.ObjectEvent) string {
	if e.Kind != boundary.KindEndpointSlice {
		return ""
	}
	if s, ok := e.Object.(*discoveryv1.EndpointSlice); ok {
		return s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
	}
	//determinism:ignore a slice is of one Service
	for name, all := range t.Slices {
		if all[e.Key] != nil {
			return name
		}
	}
	return ""
}

// FromPool reports whether o is a Service whose load-balancer IP is from an ExternalIPPool.
func FromPool(o runtime.Object) bool {
	svc, ok := o.(*corev1.Service)
	if !ok || svc == nil {
		return false
	}
	ip, _ := reference.BalancerOf(svc)
	return ip.IsValid()
}

// Lookup returns m[key] as a runtime.Object. If the key is missing, it returns a nil interface, not a typed nil
// pointer.
func Lookup[T any, P interface {
	*T
	runtime.Object
}](m map[string]P, key string,
) runtime.Object {
	if o, ok := m[key]; ok {
		return o
	}
	return nil
}

// Ever reports whether condition is true for the current view of node n, or for any view that the node has had since
// its agent was last idle. A view is the set of objects that the node has received. Views from before a restart of the
// agent count too.
func (c *Cluster) Ever(n *sim.Node, condition func(*reference.View) bool) bool {
	if condition(c.View(n)) {
		return true
	}
	if n.Idle() {
		return false // The log has earlier views until the next event or step, but the agent has finished with them.
	}
	h := c.logOf(n)
	if c.anyEarlierState(n.Name(), h.received, h.undo, condition) {
		return true
	}
	for i := len(h.earlierLives) - 1; i >= 0; i-- {
		l := h.earlierLives[i]
		if condition(c.viewOf(n.Name(), l.received)) || c.anyEarlierState(n.Name(), l.received, l.undo, condition) {
			return true
		}
	}
	return false
}

// anyEarlierState reports whether the function condition returns true for any earlier version of the objects that the
// named node has received. t holds the latest version, and is not modified. The earlier versions are restored one by
// one from the records in undo, starting with the last record.
func (c *Cluster) anyEarlierState(
	node string, t sim.Told, undo []undoRecord, condition func(*reference.View) bool,
) bool {
	if len(undo) == 0 {
		return false
	}
	t.Egresses = maps.Clone(t.Egresses)
	t.Pools = maps.Clone(t.Pools)
	t.Nodes = maps.Clone(t.Nodes)
	t.Pods = maps.Clone(t.Pods)
	t.Namespaces = maps.Clone(t.Namespaces)
	t.Groups = maps.Clone(t.Groups)
	t.Services = maps.Clone(t.Services)
	t.Slices = maps.Clone(t.Slices)
	t.IPPools = maps.Clone(t.IPPools)
	for i := len(undo) - 1; i >= 0; i-- {
		u := undo[i]
		switch u.kind {
		case "":
			t.Alive = u.alive
			t.Readiness = u.readiness
			t.Claimed = u.claimed
		case boundary.KindEgress:
			restore(t.Egresses, u, func(o runtime.Object) *v1beta1.Egress { return o.(*v1beta1.Egress) })
		case boundary.KindExternalIPPool:
			restore(t.Pools, u, func(o runtime.Object) *v1beta1.ExternalIPPool { return o.(*v1beta1.ExternalIPPool) })
		case boundary.KindIPPool:
			restore(t.IPPools, u, func(o runtime.Object) *v1beta1.IPPool { return o.(*v1beta1.IPPool) })
		case boundary.KindEgressGroup:
			restore(t.Groups, u, func(o runtime.Object) *v1beta1.EgressGroup { return o.(*v1beta1.EgressGroup) })
		case boundary.KindNode:
			restore(t.Nodes, u, func(o runtime.Object) *corev1.Node { return o.(*corev1.Node) })
		case boundary.KindPod:
			restore(t.Pods, u, func(o runtime.Object) *corev1.Pod { return o.(*corev1.Pod) })
		case boundary.KindEndpointSlice:
			serviceSlices := map[string]*discoveryv1.EndpointSlice{}
			maps.Copy(serviceSlices, t.Slices[u.service])
			asSlice := func(o runtime.Object) *discoveryv1.EndpointSlice { return o.(*discoveryv1.EndpointSlice) }
			restore(serviceSlices, u, asSlice)
			t.Slices[u.service] = serviceSlices
		case boundary.KindService:
			restore(t.Services, u, func(o runtime.Object) *corev1.Service { return o.(*corev1.Service) })
		case boundary.KindNamespace:
			restore(t.Namespaces, u, func(o runtime.Object) *corev1.Namespace { return o.(*corev1.Namespace) })
		}
		if condition(c.viewOf(node, t)) {
			return true
		}
	}
	return false
}

func restore[T any](m map[string]T, u undoRecord, as func(runtime.Object) T) {
	if u.before == nil {
		delete(m, u.key)
		return
	}
	m[u.key] = as(u.before)
}
