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

// view is the agent's view with the tables of this concern. Its methods only read.
type view struct {
	*state.View
	pipeline func() *pipeline.Node
	// placeAfter are the sources of the placement.
	placeAfter []string

	// Addresses is the table of that name without kube-proxy's copies (see ipvsLink), and with the proxy entries.
	Addresses reads.Mutable[netip.Addr, []string]
	// proxies says whether the node has a proxy entry, for each address that may have one.
	proxies map[netip.Addr]bool
	// ofServices has the addresses of Services that are placed on this node.
	ofServices reads.Mutable[netip.Addr, bool]
	// reported has the holder of an address, as a status says.
	reported *reads.Table[netip.Addr, string]
	// claimed has the live node whose claim for an address has won. owners has that node, or else the reported one.
	claimed, owners reads.Mutable[netip.Addr, string]
	// nodes has the node that is to hold an address from a pool, "" if none can.
	nodes reads.Mutable[netip.Addr, string]
	// given has the addresses that the Pods of an Egress may leave with.
	given reads.Mutable[string, []netip.Addr]
	// chosen has those of them that the Pods of this node use.
	chosen reads.Mutable[string, []netip.Addr]
	// users has the names of the Egresses that give an address, the oldest first. holders has the same, but only for
	// the addresses that are static or placed on a node.
	users, holders reads.Mutable[netip.Addr, []string]
	// put are the addresses that this agent, or one before it, put on the node, until they are gone.
	put  reads.Mutable[netip.Addr, bool]
	kept reads.Mutable[netip.Addr, keeping]
	// found has the links of the addresses that were there at the start, until another node may have had one.
	found reads.Mutable[netip.Addr, string]
	// unheard has the flows of Pods that had an Egress before the start, and that no list had since.
	unheard reads.Mutable[string, []datapath.Object]
	rivalry *reads.Value[rivalry]
	marks   marks
	subnets *subnets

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
	own := &view{
		Addresses: reads.NewTable[netip.Addr, []string](g), proxies: map[netip.Addr]bool{},
		ofServices: reads.NewTable[netip.Addr, bool](g),
		reported:   reported, chosen: reads.NewTable[string, []netip.Addr](g),
		users: reads.NewTable[netip.Addr, []string](g), claimed: reads.NewTable[netip.Addr, string](g),
		owners: reads.NewTable[netip.Addr, string](g),
		View:   v, pipeline: concern.Pipeline(env),
		placeAfter: append(slices.DeleteFunc(v.EgressSources(), func(s string) bool { return s == boundary.KindPod }),
			state.Restored),
		nodes: reads.NewTable[netip.Addr, string](g), given: reads.NewTable[string, []netip.Addr](g),
		holders: reads.NewTable[netip.Addr, []string](g), put: reads.NewTable[netip.Addr, bool](g),
		kept: reads.NewTable[netip.Addr, keeping](g), found: reads.NewTable[netip.Addr, string](g),
		unheard: reads.NewTable[string, []datapath.Object](g), rivalry: reads.NewValue(g, &rivalry{}),
		marks: marks{env.Marks, reads.NewWatch[netip.Addr](g)}, subnets: newSubnets(g),
	}
	v.Addresses.Follow(func(ip netip.Addr, _, _ []string, _, _ bool) { own.noteAddress(ip) })
	return own
}

// placedOn returns the node that is to hold an address from a pool now, "" if it is from none or none can.
func (v *view) placedOn(ip netip.Addr) string {
	if v.keeps(ip) {
		return v.Cfg.NodeName
	}
	return v.nodes.Get(ip)
}

// keeps reports whether this node has an address until another one has taken it.
func (v *view) keeps(ip netip.Addr) bool { return v.kept.Get(ip).on }

// isLocal reports whether this node realises an address: it has it, and for an address from a pool it
// is the one that is to have it.
func (v *view) isLocal(ip netip.Addr) bool {
	if !v.Addresses.Has(ip) || !v.holders.Has(ip) {
		return false
	}
	node := v.placedOn(ip)
	return (node == "" && v.OwnAddress(ip, v.Cfg.NodeName) == "") || node == v.Cfg.NodeName
}

// isOurs reports whether this node is the one to realise an address: it does, or is to have it.
func (v *view) isOurs(ip netip.Addr) bool { return v.placedOn(ip) == v.Cfg.NodeName || v.isLocal(ip) }

// byHand reports whether an address is on the node and somebody else put it there: it is used as it is, and stays.
func (v *view) byHand(ip netip.Addr) bool { return v.Addresses.Has(ip) && !v.put.Has(ip) }

// puts reports whether the agent is to have an address on this node now. That of a Service waits for its rules, and
// that of an Egress for its connections.
func (v *view) puts(ip netip.Addr) bool {
	return v.placedOn(ip) == v.Cfg.NodeName && !v.byHand(ip) && v.handovers.Phase(ip) != handover.Copying &&
		(!v.Held.Has(ip) || v.Served.Has(ip) || v.put.Has(ip))
}

// linkOf returns the link that an address is on.
func (v *view) linkOf(ip netip.Addr) string {
	if on := v.Addresses.Get(ip); len(on) > 0 {
		return on[0]
	}
	return v.Cfg.Uplink
}

// named returns the node that has claimed an address, or else the nodes that statuses name.
func (v *view) named(ip netip.Addr) []string {
	if node := v.claimed.Get(ip); node != "" && v.nodes.Has(ip) {
		return []string{node}
	}
	return v.inStatuses(ip)
}

// successor returns the node to which an address has moved according to a status, while the last known claim is still
// the old holder's, which lets go as soon as it sees either. The status may also be stale, so this is only a reason to
// ask the network again, and must not decide where traffic goes.
func (v *view) successor(ip netip.Addr) string {
	claimed := v.claimed.Get(ip)
	placed := v.nodes.Get(ip)
	if claimed == "" || claimed == placed || !slices.Contains(v.inStatuses(ip), placed) {
		return ""
	}
	return placed
}

// inStatuses returns the nodes that the statuses of an address's Egresses name.
func (v *view) inStatuses(ip netip.Addr) (nodes []string) {
	for _, name := range v.users.Get(ip) {
		if node := cmp.Or(v.EgressNodes.Get(name), v.reported.Get(ip)); node != "" {
			nodes = append(nodes, node)
		}
	}
	return nodes
}
