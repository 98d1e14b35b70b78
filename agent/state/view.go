// Package state holds the agent's knowledge: objects from the API, facts observed on the node, and indexes derived from
// both. Events are written to State by State.Apply. The parts of the agent (concerns) read the View, which records
// their dependencies.
package state

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/reads"
	"towtank/datapath"
	"towtank/datapath/modes"
)

// View gives read-only access to the agent's tables (State). Most of its tables keep only the fields that the agent
// needs, so a change to any other field does not cause flows to be recomputed.
type View struct {
	Cfg *config.Config

	// Services and Slices are both keyed by the Service's namespace/name. The slices of a Service are sorted by name.
	Services *reads.Table[string, *corev1.Service]
	Slices   *reads.Table[string, []*discoveryv1.EndpointSlice]
	// Direct has the Services whose external addresses use direct server return.
	Direct *reads.Table[string, bool]
	// APIServers has the ports of the API server at an address.
	APIServers *reads.Table[netip.Addr, []APIServer]

	Nodes      *reads.Table[string, *Node]
	NodeTraits *reads.Table[string, *Traits]
	// NodesAt has the names of the Nodes that have an address, sorted.
	NodesAt *reads.Table[netip.Addr, []string]

	// Pods has the Pods of this node. The value is true if selectors can match the Pod; see selection.Selectable.
	Pods *reads.Table[string, bool]
	// HostPorts has, for each host port, the sorted local Pods that request it and have not terminated.
	HostPorts *reads.Table[HostPort, []string]
	// Namespaces has the labels of each Namespace.
	Namespaces *reads.Table[string, map[string]string]
	// SelectedBy has the selectors that match each local Pod. GroupsOf has the EgressGroups that contain each Pod.
	SelectedBy *reads.Table[string, []Selector]
	GroupsOf   *reads.Table[string, []Group]
	// Sandboxes is keyed by unit name. SandboxesOf has the primary interfaces by the namespace/name of their Pod,
	// newest first. Some may belong to an earlier Pod with that name; see IsOfItsPod.
	Sandboxes   *reads.Table[string, *Sandbox]
	SandboxesOf *reads.Table[string, []*Sandbox]
	// SandboxesAt has the primary interfaces by IP address, newest first.
	SandboxesAt *reads.Table[netip.Addr, []*Sandbox]

	// Egresses has the Egresses, with their status reduced to the per-node conditions. EgressNodes has their
	// status.egressNode. A Service with an address from a pool also appears as an Egress; see package serviceip.
	Egresses    *reads.Table[string, *v1beta1.Egress]
	EgressNodes *reads.Table[string, string]
	// EgressesAt has, for each address, the Egresses whose spec or status has it.
	EgressesAt *reads.Table[netip.Addr, []EgressAt]
	Pools      *reads.Table[string, *v1beta1.ExternalIPPoolSpec]
	// Claims has the winning claim for each address from a pool.
	Claims *reads.Table[netip.Addr, boundary.Claim]
	// Pooled has, for each IPPool address that a Pod uses, the pool and the Pod's node, sorted by pool.
	Pooled *reads.Table[netip.Addr, []PooledAt]

	// OFPorts has the OpenFlow port numbers by port name. Links has the names of the host's links. Addresses has, for
	// each address of the node, the links that have it.
	OFPorts   *reads.Table[string, uint32]
	Links     *reads.Table[string, bool]
	Addresses *reads.Table[netip.Addr, []string]

	// Held has the Service IPs that this node should configure on a link. Served has the subset whose host rules have
	// been installed or rejected. The rules must come first, because otherwise the node's own processes would reply on
	// that address.
	//
	//	egress ──Held──▶ services: renders the rules ──Served──▶ egress: renders the address
	Held, Served *reads.Table[netip.Addr, bool]
	// StrictPods has the addresses of each local Pod whose flows include pipeline.Node.StrictSource.
	StrictPods *reads.Table[string, []netip.Addr]

	// NodePortAddresses returns the addresses of this node on which NodePorts are served.
	NodePortAddresses func() []netip.Addr

	anyDirect func() bool
	// Services with externalTrafficPolicy Local. Placement reads this table, so that a status write by a node cannot
	// move the address.
	onlyLocal  *reads.Table[string, bool]
	zones      *reads.Table[string, string]
	podNets    *reads.Table[netip.Prefix, []string]
	podNetBits *reads.Table[int, []string]
	tunnelled  *reads.Table[bool, []string]
	identities *reads.Table[string, *podIdentity]
	podIPs     *reads.Table[string, []netip.Addr] // in the status of the Pods of this node
	pooledHere *reads.Table[netip.Addr, []string]
	wasPooled  *reads.Table[netip.Addr, netip.Addr] // see State.FormerPooled
	synced     *reads.Table[string, bool]
	features   *reads.Value[datapath.Features]
	aliveList  *reads.Value[[]string]
	alive      *reads.Table[string, bool]
	local      *reads.Value[[]netip.Prefix]
	reached    *reads.Table[string, bool] // sources that have no SyncedEvent
	wireGuard  wireGuard

	gossip         *reads.Value[GossipState]
	unusualMembers *reads.Table[string, Member] // the nodes whose Member has any field but Alive set
	stale          *reads.Value[bool]
}

// IsStale reports whether the watches have lost the API server, so that the API objects may be out of date.
func (v *View) IsStale() bool { return v.stale.Get() }

// Features returns the detected features of Open vSwitch.
func (v *View) Features() datapath.Features { return v.features.Get() }

// InKernel reports whether Open vSwitch uses the kernel datapath instead of the userspace datapath.
func (v *View) InKernel() bool { return v.Features().Datapath == modes.KernelDatapath }

// HasGateway reports whether the network interface of the bridge's gateway port exists on the host.
func (v *View) HasGateway() bool { return v.Links.Get(v.Cfg.ToHost.Name) }

// HasLocalRoute reports whether a route of type local covers the address a, which makes it an address of this node.
// Google Cloud assigns load-balancer addresses to nodes this way.
func (v *View) HasLocalRoute(a netip.Addr) bool {
	return slices.ContainsFunc(v.local.Get(), func(p netip.Prefix) bool { return p.Contains(a) })
}
