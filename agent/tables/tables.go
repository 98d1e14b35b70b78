// Package tables shows what the agent knows: the objects that the API told of, the facts that were observed, and the
// identifiers that were given out. The maps are the agent's own: callers only read them.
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
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// Tables is everything the agent knows about the world.
type Tables struct {
	Cfg *config.Config

	// Objects, by namespace/name or name.
	Services   map[string]*corev1.Service
	Slices     map[string]map[string]*discoveryv1.EndpointSlice // by Service, then by slice
	Nodes      map[string]*corev1.Node
	Pods       map[string]*corev1.Pod // of this node
	Namespaces map[string]*corev1.Namespace
	Egresses   map[string]*v1beta1.Egress
	Pools      map[string]*v1beta1.ExternalIPPool
	IPPools    map[string]*v1beta1.IPPool
	// EgressGroups are by Egress; there are some with membership=egressgroup only.
	EgressGroups map[string]*v1beta1.EgressGroup
	Synced       map[string]bool // by kind
	// NetworkPolicies are there whether they are enforced or not.
	NetworkPolicies map[string]*networkingv1.NetworkPolicy

	// Facts.
	Features     datapath.Features
	Ports        map[string]datapath.PortEvent // ports of the bridge that have a number
	Links        map[string]datapath.LinkEvent // links of the node
	Addresses    map[netip.Addr][]string       // addresses of the node, and the links they are on
	Alive        []string                      // members, sorted, see boundary.MembersEvent
	MembersKnown bool                          // a member event has arrived after the peers were tried
	Keyless      bool                          // this node is no member: others have another gossip key
	// See boundary.MembersEvent.
	EarlierRelease, FirstRelease bool
	HashOnly                     bool
	Readiness                    map[string]boundary.Readiness
	Claims                       []boundary.Claim
	WithoutClaims, Isolated      bool
	Unattended                   []string

	// Sandboxes by unit name.
	Sandboxes map[string]*Sandbox

	Groups *Groups
	Marks  *Marks

	handle
	nodePortsChanged bool
}

type handle = state.Handle

// New returns empty tables.
func New(cfg *config.Config) *Tables {
	t := &Tables{Cfg: cfg, Groups: NewGroups(), Marks: NewMarks(config.MaxMarks)}
	if cfg != nil {
		t.Groups.unitBits = cfg.Thresholds.GroupIDBits
	}
	t.exposeState(state.New(cfg, &t.Features))
	return t
}

// exposeState makes the exported maps those of a state.
func (t *Tables) exposeState(s *state.State) {
	t.handle = state.NewHandle(s)
	if t.Slices == nil {
		t.Slices = map[string]map[string]*discoveryv1.EndpointSlice{}
	}
	t.Services, t.Nodes, t.Pods, t.Namespaces = s.Services.All(), s.Nodes.All(), s.Pods.All(), s.Namespaces.All()
	t.Egresses, t.EgressGroups = s.Egresses.All(), s.EgressGroups.All()
	t.Pools, t.IPPools = s.Pools.All(), s.IPPools.All()
	t.NetworkPolicies, t.Synced, t.Sandboxes = s.NetworkPolicies.All(), s.Synced.All(), map[string]*Sandbox{}
	t.Ports, t.Links, t.Addresses = s.Ports.All(), s.Links.All(), s.Addresses.All()
	s.Slices.Follow(t.sliceChanged)
	s.Sandboxes.Follow(func(name string, _, is *state.Sandbox, _, has bool) {
		delete(t.Sandboxes, name)
		if has {
			t.Sandboxes[name] = (*Sandbox)(is)
		}
	})
}

// view is for queries about what events have told.
func (t *Tables) view() *state.View {
	if s := state.Of(t); s != nil {
		return s.View
	}
	return t.viewOfFields()
}

func (t *Tables) sliceChanged(key string, was, is *discoveryv1.EndpointSlice, had, has bool) {
	svc := ""
	if has {
		svc = ServiceOfSlice(is)
		if t.Slices[svc] == nil {
			t.Slices[svc] = map[string]*discoveryv1.EndpointSlice{}
		}
		t.Slices[svc][key] = is
	}
	if !had {
		return
	}
	if before := ServiceOfSlice(was); before != svc {
		delete(t.Slices[before], key)
		if len(t.Slices[before]) == 0 {
			delete(t.Slices, before)
		}
	}
}

// Apply records an event and returns, for an object that changed, its previous version.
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
	}
	return old
}

// Members returns the event that would tell an agent what these tables say about the members.
func (t *Tables) Members() boundary.MembersEvent {
	return boundary.MembersEvent{
		Alive: slices.Clone(t.Alive), Joined: t.MembersKnown, EarlierRelease: t.EarlierRelease,
		FirstRelease: t.FirstRelease, HashOnly: t.HashOnly, Readiness: t.Readiness, Claims: t.Claims,
		WithoutClaims: t.WithoutClaims, Isolated: t.Isolated, Unattended: t.Unattended,
	}
}

// Sandbox is one interface of one container: what was asked for and what was given.
type Sandbox state.Sandbox

// Unit returns the sandbox's unit.
func (s *Sandbox) Unit() string { return (*state.Sandbox)(s).Unit() }

// Gateways returns the next hops of the default routes that the agent has made.
func (s *Sandbox) Gateways() []netip.Addr { return (*state.Sandbox)(s).Gateways() }

// PodKey returns the namespace/name of the Pod.
func (s *Sandbox) PodKey() string { return (*state.Sandbox)(s).PodKey() }

// SandboxUnit returns the unit of an attachment.
func SandboxUnit(a boundary.Attachment) string { return unit.Sandbox.Of(a) }

// HostUnit is the unit of everything that the node needs before any object of the API.
const HostUnit = "host/" + unit.Only

// PutSandbox records a sandbox.
func (t *Tables) PutSandbox(s *Sandbox) { t.writable().Sandboxes.Set(s.Unit(), (*state.Sandbox)(s)) }

// DropSandbox forgets a sandbox.
func (t *Tables) DropSandbox(unit string) { t.writable().Sandboxes.Delete(unit) }

// SandboxesOf returns the first interfaces of a Pod's sandboxes, the newest first.
func (t *Tables) SandboxesOf(pod string) (list []*Sandbox) {
	for _, s := range t.view().SandboxesOf.Get(pod) {
		list = append(list, (*Sandbox)(s))
	}
	return list
}

// PodsWithSandbox returns the keys of all Pods that have a sandbox, sorted.
func (t *Tables) PodsWithSandbox() []string {
	return reads.Keys(t.view().SandboxesOf.Keyed, strings.Compare)
}
