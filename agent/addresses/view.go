package addresses

import (
	"cmp"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/addresses/handover"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/datapath"
)

// view extends state.View with this package's own state, such as which node holds each Egress IP. The code that renders
// datapath objects reads that state through the view's methods.
type view struct {
	*state.View
	pipeline func() *pipeline.Node
	store    *datapath.Store
	// isSynced reports whether the agent has all inputs that it needs to decide about addresses.
	isSynced func() bool

	// users has the Egresses that have each address in their spec, the oldest first.
	users *reads.Table[netip.Addr, []user]
	// poolSelectors has the node selector of each pool, if it is valid. poolNodes has the sorted nodes that it selects.
	poolSelectors *reads.Table[string, labels.Selector]
	poolNodes     reads.Mutable[string, []string]
	// claimedBy has the addresses that each node claims to hold.
	claimedBy *reads.Table[string, []netip.Addr]
	// claimsUnknown contains the nodes that claim an address which this node has seen in no Egress or Service.
	claimsUnknown reads.Mutable[string, bool]
	// roles has this node's role for each pool address that it holds or is taking.
	roles    reads.Mutable[netip.Addr, role]
	room     room
	refusals refusals
	health   *health
	// pathUses has the path of each pool address that this node holds or could take.
	pathUses reads.Mutable[netip.Addr, pathUse]

	// Addresses shadows state.View.Addresses. It omits kube-proxy's copies (see ipvsLink) and includes proxy entries.
	Addresses reads.Mutable[netip.Addr, []string]
	// hasProxyEntry has a key for each address that may have a proxy entry. The value is true if the entry exists.
	hasProxyEntry map[netip.Addr]bool
	// serviceIPs contains the Service addresses that this node holds or is taking.
	serviceIPs reads.Mutable[netip.Addr, bool]
	// statusHolder maps an address to its holder according to the Egress statuses.
	statusHolder *reads.Table[netip.Addr, string]
	// claimHolder maps an address to the working node whose claim has won. observedHolder is the same, but falls back
	// to statusHolder.
	claimHolder, observedHolder reads.Mutable[netip.Addr, string]
	// assignedNode maps a pool address to the node that holds it, as far as this node knows. For a free address, it has
	// the node that is expected to take it, or "" if no node can.
	assignedNode reads.Mutable[netip.Addr, string]
	// ipsByEgress maps an Egress name to the source addresses that its Pods may use.
	ipsByEgress reads.Mutable[string, []netip.Addr]
	// nearestIPs is the subset of ipsByEgress that the Pods of this node use.
	nearestIPs reads.Mutable[string, []netip.Addr]
	// egressesByIP maps an address to the names of the Egresses that use it, oldest first. placedEgresses is the same,
	// but only for addresses that are static or have a node in assignedNode.
	egressesByIP, placedEgresses reads.Mutable[netip.Addr, []string]
	// installed contains the addresses that this agent process, or an earlier one, added to the node or is adding. An
	// address stays in the table until it is gone from the node.
	installed reads.Mutable[netip.Addr, bool]
	// foundAtStart maps each address that was on the node when the agent started to its link. An entry is deleted once
	// another node may have held the address.
	foundAtStart reads.Mutable[netip.Addr, string]
	conflicts    *reads.Value[conflictState]
	marks        marks
	subnets      *subnets
	// networks has the subnets and routes of this node, and cardNodes the subnets of all nodes.
	networks  *reads.Value[nodeNetworks]
	cardNodes cardNodes

	handovers *handover.Handovers
}

// ipvsLink is where kube-proxy in IPVS mode copies every address of a Service, on every node. With strictARP, no node
// answers ARP requests for these copies.
const ipvsLink = "kube-ipvs0"

func newView(env *concern.Env) *view {
	g, v := env.Graph, env.View
	reported := reads.Project(v.EgressesAt, func(_ netip.Addr, list []state.EgressAt) (holder string, known bool) {
		for _, at := range list {
			holder = cmp.Or(holder, at.Holder)
		}
		return holder, holder != ""
	})
	isPods := func(source string) bool { return source == boundary.KindPod }
	sources := append(slices.DeleteFunc(v.EgressSources(), isPods), state.Restored)
	own := &view{
		isSynced:       reads.Derive(g, func() bool { return v.Synced(sources...) }),
		users:          indexUsers(v),
		poolNodes:      reads.Over(g, map[string][]string{}, slices.Equal),
		claimedBy:      indexClaims(v.Claims),
		claimsUnknown:  reads.NewTable[string, bool](g),
		roles:          reads.Over(g, map[netip.Addr]role{}, reads.Identical),
		room:           newRoom(g),
		refusals:       newRefusals(g),
		health:         newHealth(env),
		pathUses:       reads.Over(g, map[netip.Addr]pathUse{}, reads.Identical),
		Addresses:      reads.NewTable[netip.Addr, []string](g),
		hasProxyEntry:  map[netip.Addr]bool{},
		serviceIPs:     reads.NewTable[netip.Addr, bool](g),
		statusHolder:   reported,
		nearestIPs:     reads.NewTable[string, []netip.Addr](g),
		egressesByIP:   reads.NewTable[netip.Addr, []string](g),
		claimHolder:    reads.NewTable[netip.Addr, string](g),
		store:          env.Store,
		observedHolder: reads.NewTable[netip.Addr, string](g),
		View:           v,
		pipeline:       concern.Pipeline(env),
		assignedNode:   reads.NewTable[netip.Addr, string](g),
		ipsByEgress:    reads.NewTable[string, []netip.Addr](g),
		placedEgresses: reads.NewTable[netip.Addr, []string](g),
		installed:      reads.NewTable[netip.Addr, bool](g),
		foundAtStart:   reads.NewTable[netip.Addr, string](g),
		conflicts:      reads.NewValue(g, &conflictState{}),
		marks:          marks{env.Marks, reads.NewWatch[netip.Addr](g)},
		subnets:        newSubnets(g),
		networks:       reads.NewValue(g, &nodeNetworks{uplink: v.Cfg.Uplink}),
		cardNodes:      newCardNodes(env.State),
	}
	v.Addresses.Follow(func(ip netip.Addr, _, _ []string, _, _ bool) { own.syncAddress(ip) })
	return own
}

// isLocal reports whether the address ip is an active Egress IP on this node: the node has the address, and an Egress
// uses it. A pool address counts only while this node holds it or is taking it. A static address counts only if it does
// not belong to another node or to the cluster's own networks (see state.View.OwnAddress).
func (v *view) isLocal(ip netip.Addr) bool {
	if !v.Addresses.Has(ip) || !v.placedEgresses.Has(ip) {
		return false
	}
	return v.phaseOf(ip) != standby || (v.assignedNode.Get(ip) == "" && v.OwnAddress(ip, v.Cfg.NodeName) == "")
}

// isOurs reports whether this node is responsible for the Egress IP ip. That is so for a pool address that the node
// holds or is taking, and for a static address that is on the node.
func (v *view) isOurs(ip netip.Addr) bool { return v.phaseOf(ip) != standby || v.isLocal(ip) }

// isLeaving reports whether this node has given up the pool address ip, but the kernel has yet to remove it. The node
// still answers ARP requests for the address, so it must go on forwarding its packets.
func (v *view) isLeaving(ip netip.Addr) bool {
	return v.Addresses.Has(ip) && v.installed.Has(ip) && v.phaseOf(ip) == standby && v.assignedNode.Get(ip) != ""
}

// isUnmanaged reports whether ip is on the node but was not installed by the agent. The agent uses such an address as
// it is, and never removes it.
func (v *view) isUnmanaged(ip netip.Addr) bool { return v.Addresses.Has(ip) && !v.installed.Has(ip) }

// shouldInstall reports whether the agent should put the address ip on this node now. The node must be in the phase
// configuring or holding, and the address must not have been added by hand. A Service IP also waits for the Service's
// host rules. An Egress IP waits until its conntrack entries have been copied from the previous holder.
func (v *view) shouldInstall(ip netip.Addr) bool {
	return v.phaseOf(ip) >= configuring && !v.isUnmanaged(ip) && v.handovers.Phase(ip) != handover.Copying &&
		(!v.Held.Has(ip) || v.Served.Has(ip) || v.installed.Has(ip))
}

// noteFound records that the address ip was on the named link when the agent started. A copy on the uplink does not
// count if another link has the address too (see renderAddress).
func (v *view) noteFound(ip netip.Addr, link string) {
	if link != v.Cfg.Uplink || !v.foundAtStart.Holds(ip) {
		v.foundAtStart.Set(ip, link)
	}
}

// linkOf returns the first link that has ip, or the uplink if no link has it.
func (v *view) linkOf(ip netip.Addr) string {
	if on := v.Addresses.Get(ip); len(on) > 0 {
		return on[0]
	}
	return v.Cfg.Uplink
}

// reportedHolders returns the nodes that are reported to hold the address ip. For a pool address, that is the working
// node that claims it by gossip. Without such a claim, or for a static address, it returns the nodes that the Egress
// statuses name.
func (v *view) reportedHolders(ip netip.Addr) []string {
	if node := v.claimHolder.Get(ip); node != "" && v.assignedNode.Has(ip) {
		return []string{node}
	}
	return v.holdersInStatuses(ip)
}

// successor returns the node that may just be taking over an Egress IP, or "" if there is none. An Egress status names
// that node, while the last known gossip claim is still the old node's. The old node may already have dropped the
// address.
//
// The status may be stale. So the result is only a reason to resolve the address's MAC again, and must not decide where
// traffic goes.
func (v *view) successor(ip netip.Addr) string {
	claimed := v.claimHolder.Get(ip)
	named := v.statusHolder.Get(ip)
	if claimed == "" || claimed == named || !v.IsAlive(named) {
		return ""
	}
	return named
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

func (v *view) gossip() state.GossipState { return v.View.Gossip() }

func (v *view) member(node string) state.Member { return v.View.Member(node) }
