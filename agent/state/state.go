package state

import (
	"net/netip"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/boundary/routerprobe"
	"towtank/agent/config"
	"towtank/agent/pipeline/flowcache"
	"towtank/agent/reads"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/cards"
	"towtank/datapath/openflow"
)

// State has the agent's writable tables. They store API objects, observations of the node, and the data that one part
// of the agent (a concern) passes to another. The tables of View are derived from them.
type State struct {
	Cfg   *config.Config
	Graph *reads.Graph
	View  *View

	// Groups and Marks are the identifiers that the agent has allocated.
	Groups *Groups
	Marks  *Marks

	// Membership is the last MembersEvent, without its one-time news. Joined stays set once an event has had it.
	Membership boundary.MembersEvent

	Services        reads.Mutable[string, *corev1.Service]
	Slices          reads.Mutable[string, *discoveryv1.EndpointSlice]
	Nodes           reads.Mutable[string, *corev1.Node]
	Pods            reads.Mutable[string, *corev1.Pod] // of this node
	Namespaces      reads.Mutable[string, *corev1.Namespace]
	Egresses        reads.Mutable[string, *v1beta1.Egress]
	EgressGroups    reads.Mutable[string, *v1beta1.EgressGroup]
	Pools           reads.Mutable[string, *v1beta1.ExternalIPPool]
	IPPools         reads.Mutable[string, *v1beta1.IPPool]
	NetworkPolicies reads.Mutable[string, *networkingv1.NetworkPolicy]
	ClusterPolicies reads.Mutable[string, *policyv1beta1.ClusterNetworkPolicy]
	Peers           reads.Mutable[string, *Peer] // Pods of other nodes, while they are watched
	Synced          reads.Mutable[string, bool]

	Ports     reads.Mutable[string, datapath.PortEvent] // only ports with an OpenFlow port number
	Links     reads.Mutable[string, datapath.LinkEvent]
	Addresses reads.Mutable[netip.Addr, []string]

	// Concerns write these tables: pods writes Sandboxes, egress writes Held, and services writes Served. See
	// View.Held.
	Sandboxes    reads.Mutable[string, *Sandbox]
	Held, Served reads.Mutable[netip.Addr, bool]
	StrictPods   reads.Mutable[string, []netip.Addr] // written by egress
	// LeavingPooled has the IPPool addresses of the Pod sandboxes that package pods is removing.
	LeavingPooled reads.Mutable[netip.Addr, bool]

	// Package nodes restores these two tables from the datapath objects that the previous agent process has left.
	// FormerNodePortAddresses has the addresses on which that process served node ports. FormerPooled maps the IPPool
	// address of a remote Pod to the address of its node.
	FormerNodePortAddresses reads.Mutable[netip.Addr, bool]
	FormerPooled            reads.Mutable[netip.Addr, netip.Addr]
	// FormerRuleDestinations has the single addresses that each egress rule matched as its peers under the previous
	// agent process, by the rule's conjunction ID. Package policies restores it.
	FormerRuleDestinations reads.Mutable[uint32, []netip.Addr]

	// Refusals has the error with which the node rejected a unit or an effect, until the node has accepted it. A unit
	// is a piece of the agent's work, such as a Service port, and an effect is a one-time action. Units notifies its
	// readers when the node accepts or rejects a unit.
	Refusals reads.Mutable[string, string]
	Units    *reads.Watch[string]

	// PeersWanted has, under the key unit.Only, the sorted Namespaces whose Pods have to be watched on all nodes.
	// PeersListed has the Namespaces whose Pods are all in Peers. In both, "" stands for all Namespaces, and it is the
	// only name unless WatchesByNamespace is set.
	PeersWanted        reads.Mutable[string, []string]
	PeersListed        reads.Mutable[string, bool]
	WatchesByNamespace bool

	// Judge is nil unless policies are enforced or audited.
	Judge     Judge
	Names     Names
	Frontends Frontends

	// Handover is nil if the agent was started without one of the HandoverSeams.
	Handover *HandoverSeams

	// Claim publishes this node's claims on Egress IPs.
	Claim func([]boundary.Claim)

	// PacketOut is nil if the agent was started without agent.Seams.PacketOut.
	PacketOut func(port uint32, actions []openflow.Action, frame []byte)

	// WatchRouter probes the router of a pool address. It is nil if the agent was started without that seam.
	WatchRouter routerprobe.Watcher
	// Impairment is the fault that this node should announce by gossip, if any: boundary.NoLink or boundary.NoRouter,
	// for the loss of the link or the router of a pool address.
	Impairment *reads.Value[boundary.Readiness]
	// LostDependencies counts the links, routers and other things that this node needs for pool addresses and has lost,
	// by the name of their kind. Package egress sets it.
	LostDependencies func() map[string]int

	// Flows is nil outside the simulator.
	Flows *flowcache.Cache

	// Observed has the key unit.Only while new connections are copied to the agent.
	Observed reads.Mutable[string, bool]

	// Domains has the domain name patterns of the rules that apply to each local Pod. Answers has the sorted names for
	// which a Pod has received an address from DNS. Opened has the pairs of a Pod and an address that the rules
	// therefore allow.
	Domains reads.Mutable[string, []string]
	Answers reads.Mutable[unit.Way, []Answer]
	Opened  reads.Mutable[unit.Way, bool]

	alive, reached reads.Mutable[string, bool]
	unusualMembers reads.Mutable[string, Member]
	claims         reads.Mutable[netip.Addr, boundary.Claim]
	lastClaims     []boundary.Claim
	livePods       liveTable[*corev1.Pod]
	liveNamespaces liveTable[*corev1.Namespace]
}

// HandoverSeams has the functions that package handover needs to copy the connections of an Egress IP between nodes.
// They access conntrack, send messages to other agents, inject packets and generate random numbers. agent.Seams
// describes the fields.
type HandoverSeams struct {
	datapath.KernelConnections
	Send      func(node string, m boundary.Handover)
	PacketOut func(port uint32, actions []openflow.Action, frame []byte)
	Random    func() uint32
}

// Answer is a domain name for which a Pod has received an address from DNS. Seconds is how long the Pod may use the
// address, and Tag is a hash of the sandbox and the name (see pipeline.Remembered).
type Answer struct {
	Name    string
	Seconds uint32
	Tag     uint64
}

// ReadEvent carries an object that was fetched directly from the API server, instead of through a watch.
type ReadEvent struct{ Object runtime.Object }

// New returns an empty State.
func New(cfg *config.Config) *State {
	g := &reads.Graph{}
	s := &State{
		Cfg: cfg, Groups: NewGroups(), Marks: NewMarks(config.MaxMarks - cards.Max),
		Graph: g, Services: reads.Over(g, map[string]*corev1.Service{}, sameService),
		Slices: newObjectTable[discoveryv1.EndpointSlice](g),
		Nodes:  newObjectTable[corev1.Node](g), Pods: newObjectTable[corev1.Pod](g),
		Namespaces: newObjectTable[corev1.Namespace](g), Egresses: newObjectTable[v1beta1.Egress](g),
		EgressGroups: newObjectTable[v1beta1.EgressGroup](g), Pools: newObjectTable[v1beta1.ExternalIPPool](g),
		IPPools: newObjectTable[v1beta1.IPPool](g), NetworkPolicies: newObjectTable[networkingv1.NetworkPolicy](g),
		ClusterPolicies: newObjectTable[policyv1beta1.ClusterNetworkPolicy](g), Peers: reads.NewTable[string, *Peer](g),
		Synced: reads.NewTable[string, bool](g), Sandboxes: newObjectTable[Sandbox](g),
		Ports: reads.NewTable[string, datapath.PortEvent](g), Links: reads.NewTable[string, datapath.LinkEvent](g),
		Addresses: reads.NewTable[netip.Addr, []string](g),
		Held:      reads.NewTable[netip.Addr, bool](g), Served: reads.NewTable[netip.Addr, bool](g),
		Refusals: reads.NewTable[string, string](g), Units: reads.NewWatch[string](g),
		Observed: reads.NewTable[string, bool](g), Domains: reads.NewTable[string, []string](g),
		Answers: reads.Over(g, map[unit.Way][]Answer{}, slices.Equal), Opened: reads.NewTable[unit.Way, bool](g),
		alive: reads.NewTable[string, bool](g), reached: reads.NewTable[string, bool](g),
		unusualMembers: reads.Over(g, map[string]Member{}, reads.Identical),
		PeersWanted:    reads.NewTable[string, []string](g),
		PeersListed:    reads.NewTable[string, bool](g),
		Impairment:     reads.NewValue(g, new(boundary.Readiness)),
		LeavingPooled:  reads.NewTable[netip.Addr, bool](g),
		StrictPods:     reads.NewTable[string, []netip.Addr](g),
		claims:         reads.Over(g, map[netip.Addr]boundary.Claim{}, reads.Identical),
	}
	s.View = &View{
		Cfg: cfg, Services: s.Services.Table, Addresses: s.Addresses.Table, Held: s.Held.Table, Served: s.Served.Table,
		OFPorts: reads.Project(s.Ports.Table,
			func(_ string, p datapath.PortEvent) (uint32, bool) { return p.OFPort, true }),
		Links:  reads.Project(s.Links.Table, func(string, datapath.LinkEvent) (bool, bool) { return true, true }),
		synced: s.Synced.Table, reached: s.reached.Table, alive: s.alive.Table,
		features:  reads.NewValue(g, &datapath.Features{}),
		aliveList: reads.NewValue(g, new([]string)),
		local:     reads.NewValue(g, new([]netip.Prefix)), Claims: s.claims.Table,
		StrictPods: s.StrictPods.Table, unusualMembers: s.unusualMembers.Table,
		gossip: reads.NewValue(g, &GossipState{}),
		stale:  reads.NewValue(g, new(bool)),
	}
	s.Groups.unitBits = cfg.Thresholds.GroupIDBits
	s.livePods.table, s.liveNamespaces.table = s.Pods, s.Namespaces
	s.Held.OnKey(s.Served.Delete)
	s.indexSlices()
	s.deriveDirect()
	s.indexNodes()
	s.indexWireGuard()
	s.indexPods()
	s.indexHostPorts()
	s.indexEgresses()
	s.deriveNodePorts()
	return s
}

func newObjectTable[T any](g *reads.Graph) reads.Mutable[string, *T] {
	return reads.Over(g, map[string]*T{}, reads.Identical)
}

// sameService reports whether two Services are equal apart from resourceVersion and managedFields.
func sameService(a, b *corev1.Service) bool {
	x := *a
	x.ResourceVersion = b.ResourceVersion
	x.ManagedFields = b.ManagedFields
	return reflect.DeepEqual(&x, b)
}

// Apply updates the tables with an event. For a watch event, it returns the version of the object that was stored
// before, or nil if there was none. It returns nil for the watch on the Pods of all nodes, and for all other events.
func (s *State) Apply(ev any) (old runtime.Object) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		return s.applyObject(e)
	case ReadEvent:
		s.applyRead(e)
	case boundary.ListedEvent:
		s.applyListed(e)
	case boundary.SyncedEvent:
		if e.Kind == boundary.KindPeerPod {
			s.PeersListed.Set(corev1.NamespaceAll, true)
		} else {
			s.Synced.Set(e.Kind, true)
		}
	case boundary.PeersSyncedEvent:
		s.PeersListed.Set(e.Namespace, true)
	case boundary.MembersEvent:
		s.applyMembers(e)
	case boundary.WatchesEvent:
		s.View.stale.Set(e.Stale)
	case datapath.PortEvent:
		s.Ports.Put(e.Name, e, e.OFPort != 0)
	case datapath.LinkEvent:
		s.Links.Put(e.Name, e, e.Present)
	case datapath.WireGuardEvent:
		s.applyWireGuard(e)
	case datapath.LocalRoutesEvent:
		s.View.local.Set(e.Dsts)
	case datapath.AddressEvent:
		links := slices.DeleteFunc(slices.Clone(s.Addresses.Get(e.Addr)), func(l string) bool { return l == e.Link })
		if e.Present {
			links = append(links, e.Link)
			slices.Sort(links)
		}
		s.Addresses.Put(e.Addr, links, len(links) > 0)
	}
	return nil
}

func (s *State) applyObject(e boundary.ObjectEvent) runtime.Object {
	switch e.Kind {
	case boundary.KindService:
		return replaceObject(s.Services, e)
	case boundary.KindEndpointSlice:
		if slice, _ := e.Object.(*discoveryv1.EndpointSlice); slice != nil && ServiceOfSlice(slice) == "" {
			e.Object = nil
		}
		return replaceObject(s.Slices, e)
	case boundary.KindNode:
		return replaceObject(s.Nodes, e)
	case boundary.KindPod:
		return s.livePods.applyWatch(e)
	case boundary.KindNamespace:
		return s.liveNamespaces.applyWatch(e)
	case boundary.KindEgress:
		return replaceObject(s.Egresses, e)
	case boundary.KindEgressGroup:
		return replaceObject(s.EgressGroups, e)
	case boundary.KindExternalIPPool:
		return replaceObject(s.Pools, e)
	case boundary.KindIPPool:
		return replaceObject(s.IPPools, e)
	case boundary.KindNetworkPolicy:
		return replaceObject(s.NetworkPolicies, e)
	case boundary.KindClusterNetworkPolicy:
		return replaceObject(s.ClusterPolicies, e)
	case boundary.KindPeerPod:
		s.applyPeer(e)
	}
	return nil
}

// applyRead stores a directly fetched Namespace, or a Pod of this node. Other kinds are updated only by their watches.
func (s *State) applyRead(e ReadEvent) {
	switch o := e.Object.(type) {
	case *corev1.Pod:
		if o.Spec.NodeName == s.View.Cfg.NodeName {
			s.livePods.applyRead(o.Namespace+"/"+o.Name, o)
		}
	case *corev1.Namespace:
		s.liveNamespaces.applyRead(o.Name, o)
	}
}

func (s *State) applyListed(e boundary.ListedEvent) {
	switch e.Kind {
	case boundary.KindPod:
		s.livePods.applyList(e.Version)
	case boundary.KindNamespace:
		s.liveNamespaces.applyList(e.Version)
	}
}

func replaceObject[T any, P interface {
	*T
	runtime.Object
}](t reads.Mutable[string, P], e boundary.ObjectEvent) runtime.Object {
	old := t.Get(e.Key)
	now, _ := e.Object.(P)
	t.Put(e.Key, now, now != nil)
	if old == nil {
		return nil
	}
	return old
}

// SetFeatures records the detected features of Open vSwitch.
func (s *State) SetFeatures(f datapath.Features) { s.View.features.Set(f) }

// SetRestored records that the agent has read the objects that existed on the node at start-up. From then on,
// View.Synced(Restored) is true.
func (s *State) SetRestored() { s.reached.Set(Restored, true) }

// EffectName returns the key under which State.Refusals stores the error of a one-time action, such as a conntrack
// flush. The parameter k is the key of the datapath object that stands for the action.
func EffectName(k datapath.Key) string { return string(k.Kind) + "/" + k.Name }

// ThisNode returns the agent's own Node object, or nil if it is not known.
func (s *State) ThisNode() *corev1.Node { return s.Nodes.Peek(s.Cfg.NodeName) }
