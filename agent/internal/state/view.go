// Package state is what the agent knows: the objects that the API told of, the facts that were observed, and what
// follows from them by key. Events write the State. Concerns read its View, which records what they read.
package state

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/reads"
	"towtank/datapath"
)

// View has no way to write. A table has only what somebody needs of an object: the rest changes nothing.
type View struct {
	Cfg *config.Config

	// Services are by namespace/name, and so are their Slices, which are sorted by name.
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

	// Pods of this node: whether selectors apply to one.
	Pods *reads.Table[string, bool]
	// HostPorts has the Pods of this node that have a host port and have not ended, sorted.
	HostPorts *reads.Table[HostPort, []string]
	// Namespaces has the labels of each Namespace.
	Namespaces *reads.Table[string, map[string]string]
	// SelectedBy has the selectors that pick a Pod of this node, GroupsOf the EgressGroups that a Pod is in.
	SelectedBy *reads.Table[string, []Selector]
	GroupsOf   *reads.Table[string, []Group]
	// Sandboxes are by the names of their units. SandboxesOf has the first interfaces by the name of their Pod, the
	// newest first. Some may belong to an earlier Pod with that name, see IsOfItsPod.
	Sandboxes   *reads.Table[string, *Sandbox]
	SandboxesOf *reads.Table[string, []*Sandbox]
	// SandboxesAt has the first interfaces that have an address, the newest first.
	SandboxesAt *reads.Table[netip.Addr, []*Sandbox]

	// Egresses have of their status only the conditions of nodes; EgressNodes has the node that it names. A Service
	// with an address from a pool is among them, see package serviceip.
	Egresses    *reads.Table[string, *v1beta1.Egress]
	EgressNodes *reads.Table[string, string]
	// EgressesAt has the Egresses that have an address or are to have it.
	EgressesAt *reads.Table[netip.Addr, []EgressAt]
	Pools      *reads.Table[string, *v1beta1.ExternalIPPoolSpec]
	// Claims has the winning claim for each address from a pool.
	Claims *reads.Table[netip.Addr, boundary.Claim]
	// Pooled has the nodes of the Pods with an address from IPPools, by the name of the pool.
	Pooled *reads.Table[netip.Addr, []PooledAt]

	// OFPorts are the numbers of the bridge's ports, Addresses the links that an address of the node is on.
	OFPorts   *reads.Table[string, uint32]
	Links     *reads.Table[string, bool]
	Addresses *reads.Table[netip.Addr, []string]

	// Held are the addresses of Services that this node is to put on a link, Served those of them whose rules the host
	// has or has refused. The rules come first: without them the node itself would answer there.
	//
	//	egress ──Held──▶ services: renders the rules ──Served──▶ egress: renders the address
	Held, Served *reads.Table[netip.Addr, bool]
	// StrictPods has the addresses of each local Pod whose flows include pipeline.Node.StrictSource.
	StrictPods *reads.Table[string, []netip.Addr]

	// NodePortAddresses returns the addresses of this node on which NodePorts are served.
	NodePortAddresses func() []netip.Addr

	anyDirect  func() bool
	onlyLocal  *reads.Table[string, bool] // a Service's status must not move its address: nodes write it
	zones      *reads.Table[string, string]
	podNets    *reads.Table[netip.Prefix, []string]
	podNetBits *reads.Table[int, []string]
	tunnelled  *reads.Table[bool, []string]
	identities *reads.Table[string, *podIdentity]
	podIPs     *reads.Table[string, []netip.Addr] // in the status of the Pods of this node
	pooledHere *reads.Table[netip.Addr, []string]
	synced     *reads.Table[string, bool]
	features   *reads.Value[datapath.Features]
	members    *reads.Value[Members]
	alive      *reads.Table[string, bool]
	local      *reads.Value[[]netip.Prefix]
	reached    *reads.Table[string, bool] // sources that no SyncedEvent tells of
	wireGuard  wireGuard
}

// Members is who takes part in the gossip, see boundary.MembersEvent.
type Members struct {
	Alive                        []string // sorted
	Keyless                      bool     // this node is no member: others have another gossip key
	EarlierRelease, FirstRelease bool
	HashOnly                     bool
	Readiness                    map[string]boundary.Readiness
	WithoutClaims, Isolated      bool
	Unattended                   []string // sorted
}

// Members returns the members. A reader that asks of one node has IsAlive.
func (v *View) Members() Members { return v.members.Get() }

// IsAlive reports whether a node is a member.
func (v *View) IsAlive(node string) bool { return v.alive.Get(node) }

// Features returns what was found out of Open vSwitch.
func (v *View) Features() datapath.Features { return v.features.Get() }

// InKernel reports whether the kernel's datapath forwards, and not that in userspace.
func (v *View) InKernel() bool { return v.Features().Datapath == "system" }

// HasGateway reports whether the host has the link of the gateway port.
func (v *View) HasGateway() bool { return v.Links.Get(v.Cfg.ToHost.Name) }

// HasLocalRoute reports whether a route makes an address the node's own: Google Cloud gives it those of load balancers
// so.
func (v *View) HasLocalRoute(a netip.Addr) bool {
	return slices.ContainsFunc(v.local.Get(), func(p netip.Prefix) bool { return p.Contains(a) })
}
