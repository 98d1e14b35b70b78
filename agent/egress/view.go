package egress

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/handover"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
)

// view extends state.View with this package's own state, such as which node holds each Egress IP. The code that renders
// datapath objects reads that state through the view's methods.
type view struct {
	*state.View
	pipeline func() *pipeline.Node
	// placementSources are the sources that must have synced before addresses are placed.
	placementSources []string

	// Addresses shadows state.View.Addresses. It omits kube-proxy's copies (see ipvsLink) and includes proxy entries.
	Addresses reads.Mutable[netip.Addr, []string]
	// hasProxyEntry has a key for each address that may have a proxy entry. The value is true if the entry exists.
	hasProxyEntry map[netip.Addr]bool
	// serviceIPs contains the Service addresses that are placed on this node.
	serviceIPs reads.Mutable[netip.Addr, bool]
	// statusHolder maps an address to its holder according to the Egress statuses.
	statusHolder *reads.Table[netip.Addr, string]
	// claimHolder maps an address to the live node whose claim has won. observedHolder is the same, but falls back to
	// statusHolder.
	claimHolder, observedHolder reads.Mutable[netip.Addr, string]
	// assignedNode maps a pool address to the node that should hold it, or to "" if no node can.
	assignedNode reads.Mutable[netip.Addr, string]
	// ipsByEgress maps an Egress name to the source addresses that its Pods may use.
	ipsByEgress reads.Mutable[string, []netip.Addr]
	// nearestIPs is the subset of ipsByEgress that the Pods of this node use.
	nearestIPs reads.Mutable[string, []netip.Addr]
	// egressesByIP maps an address to the names of the Egresses that use it, oldest first. placedEgresses is the same,
	// but only for addresses that are static or placed on a node.
	egressesByIP, placedEgresses reads.Mutable[netip.Addr, []string]
	// installed contains the addresses that this agent process, or an earlier one, added to the node or is adding. An
	// address stays in the table until it is gone from the node.
	installed reads.Mutable[netip.Addr, bool]
	retained  reads.Mutable[netip.Addr, retention]
	// foundAtStart maps each address that was on the node when the agent started to its link. An entry is deleted once
	// another node may have held the address.
	foundAtStart reads.Mutable[netip.Addr, string]
	// restoredFlows maps a Pod to the Egress flows that it had when the agent started, until the watches have delivered
	// the Pod and its namespace.
	restoredFlows reads.Mutable[string, []datapath.Object]
	conflicts     *reads.Value[conflictState]
	marks         marks
	subnets       *subnets

	handovers *handover.Handovers
}

// ipvsLink is where kube-proxy in IPVS mode copies every address of a Service, on every node. With strictARP, no node
// answers ARP requests for these copies.
const ipvsLink = "kube-ipvs0"

func newView(env *tables.Env) *view {
	g, v := state.Of(env).Graph, state.Of(env).View
	reported := reads.Project(v.EgressesAt, func(_ netip.Addr, list []state.EgressAt) (holder string, known bool) {
		for _, at := range list {
			holder = cmp.Or(holder, at.Holder)
		}
		return holder, holder != ""
	})
	isPods := func(source string) bool { return source == boundary.KindPod }
	own := &view{
		Addresses:        reads.NewTable[netip.Addr, []string](g),
		hasProxyEntry:    map[netip.Addr]bool{},
		serviceIPs:       reads.NewTable[netip.Addr, bool](g),
		statusHolder:     reported,
		nearestIPs:       reads.NewTable[string, []netip.Addr](g),
		egressesByIP:     reads.NewTable[netip.Addr, []string](g),
		claimHolder:      reads.NewTable[netip.Addr, string](g),
		observedHolder:   reads.NewTable[netip.Addr, string](g),
		View:             v,
		pipeline:         concern.Pipeline(env),
		placementSources: append(slices.DeleteFunc(v.EgressSources(), isPods), state.Restored),
		assignedNode:     reads.NewTable[netip.Addr, string](g),
		ipsByEgress:      reads.NewTable[string, []netip.Addr](g),
		placedEgresses:   reads.NewTable[netip.Addr, []string](g),
		installed:        reads.NewTable[netip.Addr, bool](g),
		retained:         reads.NewTable[netip.Addr, retention](g),
		foundAtStart:     reads.NewTable[netip.Addr, string](g),
		restoredFlows:    reads.NewTable[string, []datapath.Object](g),
		conflicts:        reads.NewValue(g, &conflictState{}),
		marks:            marks{env.Marks, reads.NewWatch[netip.Addr](g)},
		subnets:          newSubnets(g),
	}
	v.Addresses.Follow(func(ip netip.Addr, _, _ []string, _, _ bool) { own.syncAddress(ip) })
	return own
}

// placedOn returns the node that should currently hold the address ip. During a move away from this node, that is still
// this node, until the new node has taken over. The result is "" if the address is not from a pool, or if no node can
// hold it.
func (v *view) placedOn(ip netip.Addr) string {
	if v.isRetained(ip) {
		return v.Cfg.NodeName
	}
	return v.assignedNode.Get(ip)
}

// isRetained reports whether this node keeps ip only until the new holder has taken it over.
func (v *view) isRetained(ip netip.Addr) bool { return v.retained.Get(ip).active }

// isLocal reports whether the address ip is an active Egress IP on this node: the node has the address, and an Egress
// uses it. A pool address must also be placed on this node. A static address must not belong to another node or to the
// cluster's own networks (see state.View.OwnAddress).
func (v *view) isLocal(ip netip.Addr) bool {
	if !v.Addresses.Has(ip) || !v.placedEgresses.Has(ip) {
		return false
	}
	node := v.placedOn(ip)
	return (node == "" && v.OwnAddress(ip, v.Cfg.NodeName) == "") || node == v.Cfg.NodeName
}

// isOurs reports whether this node is responsible for an Egress IP. That is so if this node should hold the address, or
// if the address is already in use here.
func (v *view) isOurs(ip netip.Addr) bool { return v.placedOn(ip) == v.Cfg.NodeName || v.isLocal(ip) }

// isUnmanaged reports whether ip is on the node but was not installed by the agent. The agent uses such an address as
// it is, and never removes it.
func (v *view) isUnmanaged(ip netip.Addr) bool { return v.Addresses.Has(ip) && !v.installed.Has(ip) }

// shouldInstall reports whether the agent should configure the address ip on this node now. The address must be
// assigned to this node, and must not have been added by hand. A Service IP waits for its host rules. An Egress IP
// waits until conntrack entries are copied from the previous holder.
func (v *view) shouldInstall(ip netip.Addr) bool {
	return v.placedOn(ip) == v.Cfg.NodeName && !v.isUnmanaged(ip) && v.handovers.Phase(ip) != handover.Copying &&
		(!v.Held.Has(ip) || v.Served.Has(ip) || v.installed.Has(ip))
}

// linkOf returns the first link that has ip, or the uplink if no link has it.
func (v *view) linkOf(ip netip.Addr) string {
	if on := v.Addresses.Get(ip); len(on) > 0 {
		return on[0]
	}
	return v.Cfg.Uplink
}

// reportedHolders returns the nodes that are reported to hold the address ip. For a pool address, that is the live node
// that claims it by gossip. Without such a claim, or for a static address, it returns the nodes that the Egress
// statuses name.
func (v *view) reportedHolders(ip netip.Addr) []string {
	if node := v.claimHolder.Get(ip); node != "" && v.assignedNode.Has(ip) {
		return []string{node}
	}
	return v.holdersInStatuses(ip)
}

// successor returns the node that is just taking over an Egress IP, or "" if there is none. Such a node is assigned the
// address and is named in an Egress status, while the last known gossip claim is still the old node's. The old node
// drops the address as soon as it sees the new status or the new claim.
//
// The status may be stale. So the result is only a reason to resolve the address's MAC again, and must not decide where
// traffic goes.
func (v *view) successor(ip netip.Addr) string {
	claimed := v.claimHolder.Get(ip)
	placed := v.assignedNode.Get(ip)
	if claimed == "" || claimed == placed || !slices.Contains(v.holdersInStatuses(ip), placed) {
		return ""
	}
	return placed
}

// holdersInStatuses returns the nodes that hold the address ip according to the statuses of the Egresses that use it.
func (v *view) holdersInStatuses(ip netip.Addr) (nodes []string) {
	for _, name := range v.egressesByIP.Get(ip) {
		if node := cmp.Or(v.EgressNodes.Get(name), v.statusHolder.Get(ip)); node != "" {
			nodes = append(nodes, node)
		}
	}
	return nodes
}
