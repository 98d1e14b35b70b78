// Package tables exposes the agent's state to other packages: the cached API objects, the facts observed on the node,
// and the allocated group IDs and packet marks. Start with [Tables]. The package also defines [Concern], the interface
// that each feature of the agent implements, and the [Env] that a concern uses.
//
// The maps of a running agent belong to it, so callers must not modify them.
package tables

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/cards"
	"towtank/lib/private"
)

// Tables holds the agent's state: cached API objects, the node's observed ports, links and addresses, and the allocated
// group IDs and packet marks. The method Apply updates it from events.
type Tables struct {
	Cfg *config.Config

	// API objects, keyed by namespace/name, or by name if they are cluster-scoped.
	Services   map[string]*corev1.Service
	Slices     map[string]map[string]*discoveryv1.EndpointSlice // by Service, then by slice
	Nodes      map[string]*corev1.Node
	Pods       map[string]*corev1.Pod // only the Pods of this node
	Namespaces map[string]*corev1.Namespace
	Egresses   map[string]*v1beta1.Egress
	Pools      map[string]*v1beta1.ExternalIPPool
	IPPools    map[string]*v1beta1.IPPool
	// EgressGroups is keyed by the name of the Egress. It is filled only with membership=egressgroup.
	EgressGroups map[string]*v1beta1.EgressGroup
	Synced       map[string]bool // by kind
	// NetworkPolicies is filled even if policies are not enforced.
	NetworkPolicies map[string]*networkingv1.NetworkPolicy

	// Facts observed on the node, and the state of the membership.
	Features     datapath.Features
	Ports        map[string]datapath.PortEvent // ports of the bridge that have a number
	Links        map[string]datapath.LinkEvent // links of the node
	Addresses    map[netip.Addr][]string       // addresses of the node, and the links they are on
	Alive        []string                      // the live members, sorted; see boundary.MembersEvent
	MembersKnown bool                          // a MembersEvent with Joined set has arrived
	Keyless      bool                          // this node is not a member, because others use another gossip key
	// These fields are copied from the last boundary.MembersEvent, which documents them.
	EarlierRelease, FirstRelease bool
	HashOnly                     bool
	Readiness                    map[string]boundary.Readiness
	Claims                       []boundary.Claim
	WithoutClaims, Isolated      bool
	Unattended                   []string

	// Sandboxes is keyed by unit name.
	Sandboxes map[string]*Sandbox

	Groups *Groups
	Marks  *Marks

	handle
	//lint:ignore U1000 private.Of uses it
	tablesPart
	nodePortsChanged bool
}

type handle = state.Handle

type tablesPart = private.Part[privateTables]

// privateTables has the fields of Tables that are not for users. Other packages reach them with private.Of.
type privateTables struct {
	// LastMembers is the last MembersEvent. Tables.Members takes from it the fields that Tables does not export.
	LastMembers boundary.MembersEvent
}

// New returns empty tables.
func New(cfg *config.Config) *Tables {
	t := &Tables{Cfg: cfg, Groups: NewGroups(), Marks: NewMarks(config.MaxMarks - cards.Max)}
	if cfg != nil {
		t.Groups.unitBits = cfg.Thresholds.GroupIDBits
	}
	t.exposeState(state.New(cfg, &t.Features))
	return t
}

// exposeState makes the tables store their contents in the internal state s. From then on, the exported maps reflect
// the contents of that state.
func (t *Tables) exposeState(s *state.State) {
	t.handle = state.NewHandle(s)
	if t.Slices == nil {
		t.Slices = map[string]map[string]*discoveryv1.EndpointSlice{}
	}
	t.Services = s.Services.All()
	t.Nodes = s.Nodes.All()
	t.Pods = s.Pods.All()
	t.Namespaces = s.Namespaces.All()
	t.Egresses = s.Egresses.All()
	t.EgressGroups = s.EgressGroups.All()
	t.Pools = s.Pools.All()
	t.IPPools = s.IPPools.All()
	t.NetworkPolicies = s.NetworkPolicies.All()
	t.Synced = s.Synced.All()
	t.Sandboxes = map[string]*Sandbox{}
	t.Ports = s.Ports.All()
	t.Links = s.Links.All()
	t.Addresses = s.Addresses.All()
	s.Slices.Follow(t.sliceChanged)
	s.Sandboxes.Follow(func(name string, _, is *state.Sandbox, _, has bool) {
		delete(t.Sandboxes, name)
		if has {
			t.Sandboxes[name] = (*Sandbox)(is)
		}
	})
}

// view returns an indexed, read-only view of the tables' internal state, which Apply updates. Unlike View, it does not
// reflect direct writes to the exported fields. If the tables have no internal state yet, it builds the view from the
// exported fields instead.
func (t *Tables) view() *state.View {
	if s := state.Of(t); s != nil {
		return s.View
	}
	return t.viewOfFields()
}

// sliceChanged updates t.Slices when the EndpointSlice with the given key is added, changed or deleted. hasOld is false
// for an addition, and hasNew is false for a deletion.
func (t *Tables) sliceChanged(key string, oldSlice, newSlice *discoveryv1.EndpointSlice, hasOld, hasNew bool) {
	svc := ""
	if hasNew {
		svc = ServiceOfSlice(newSlice)
		if t.Slices[svc] == nil {
			t.Slices[svc] = map[string]*discoveryv1.EndpointSlice{}
		}
		t.Slices[svc][key] = newSlice
	}
	if !hasOld {
		return
	}
	if before := ServiceOfSlice(oldSlice); before != svc {
		delete(t.Slices[before], key)
		if len(t.Slices[before]) == 0 {
			delete(t.Slices, before)
		}
	}
}

// Apply updates the tables from the event ev. For an event about an API object, it returns the object's previous
// version, if any.
func (t *Tables) Apply(ev any) (old runtime.Object) {
	v := t.writable().View
	nodePorts := v.NodePortAddresses()
	old = state.Of(t).Apply(ev)
	t.nodePortsChanged = !slices.Equal(nodePorts, v.NodePortAddresses())
	m := v.Members()
	t.Alive = m.Alive
	t.Keyless = m.Keyless
	t.EarlierRelease = m.EarlierRelease
	t.FirstRelease = m.FirstRelease
	t.MembersKnown = v.Synced(state.Gossip)
	t.HashOnly = m.HashOnly
	t.Readiness = m.Readiness
	if e, ok := ev.(boundary.MembersEvent); ok {
		t.Claims = e.Claims
		t.WithoutClaims = e.WithoutClaims
		t.Isolated = e.Isolated
		t.Unattended = e.Unattended
		private.Of(t).LastMembers = e
	}
	return old
}

// Members returns the current membership state as a MembersEvent, which can be replayed to another agent.
func (t *Tables) Members() boundary.MembersEvent {
	last := private.Of(t).LastMembers
	return boundary.MembersEvent{
		Alive: slices.Clone(t.Alive), Joined: t.MembersKnown, EarlierRelease: t.EarlierRelease,
		FirstRelease: t.FirstRelease, HashOnly: t.HashOnly, Readiness: t.Readiness, Claims: t.Claims,
		WithoutClaims: t.WithoutClaims, Isolated: t.Isolated, Unattended: t.Unattended,
		WithoutGrades: last.WithoutGrades, Silent: last.Silent, Forwarding: last.Forwarding,
		Unreachable: last.Unreachable, Switchless: last.Switchless, Left: last.Left,
	}
}

// Sandbox describes one network interface of one container: the parameters of its CNI ADD, and the addresses allocated
// to it.
type Sandbox state.Sandbox

// Unit returns the name of the unit, the piece of the agent's work, that configures this container interface.
func (s *Sandbox) Unit() string { return (*state.Sandbox)(s).Unit() }

// Gateways returns the next hops of the default routes that the agent has installed in the sandbox.
func (s *Sandbox) Gateways() []netip.Addr { return (*state.Sandbox)(s).Gateways() }

// PodKey returns the namespace/name of the Pod.
func (s *Sandbox) PodKey() string { return (*state.Sandbox)(s).PodKey() }

// SandboxUnit returns the name of the unit, the piece of the agent's work, that configures the given container
// interface.
func SandboxUnit(a boundary.Attachment) string { return unit.Sandbox.Of(a) }

// HostUnit is the name of the unit with the node's basic setup, such as the gateway port and the static flows.
const HostUnit = "host/" + unit.Only

// PutSandbox adds the sandbox to the tables. It replaces any sandbox with the same container ID and interface name.
func (t *Tables) PutSandbox(s *Sandbox) { t.writable().Sandboxes.Set(s.Unit(), (*state.Sandbox)(s)) }

// DropSandbox removes the sandbox with the given unit name from the tables.
func (t *Tables) DropSandbox(unit string) { t.writable().Sandboxes.Delete(unit) }

// SandboxesOf returns the sandboxes for the primary interface of the Pod with the given namespace/name, newest first.
func (t *Tables) SandboxesOf(pod string) (list []*Sandbox) {
	for _, s := range t.view().SandboxesOf.Get(pod) {
		list = append(list, (*Sandbox)(s))
	}
	return list
}

// PodsWithSandbox returns the sorted namespace/name keys of all Pods that have a sandbox for their primary interface.
func (t *Tables) PodsWithSandbox() []string {
	return reads.Keys(t.view().SandboxesOf.Keyed, strings.Compare)
}
