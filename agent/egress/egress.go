// Package egress decides which Egress applies to each Pod of this node, and sends the Pod's traffic to the node that
// holds the Egress IP. Package addresses chooses that node, and translates the source address there. Start with New.
package egress

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/addresses/handover"
	"towtank/agent/announce"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Addresses says where the Egress IPs are. Package addresses implements it. The results come from tables, so a unit
// that has used one is rendered again when it changes.
type Addresses interface {
	// SourcesOf returns the addresses of the named Egress that the Pods of this node use.
	SourcesOf(egress string) []netip.Addr
	// EgressIPs returns the sorted addresses of all Egresses.
	EgressIPs() []netip.Addr
	// IsLocal reports whether this node holds the Egress IP. MarkOf then returns its packet mark, or 0 if it has none.
	IsLocal(ip netip.Addr) bool
	MarkOf(ip netip.Addr) uint16
	// AddMarkUser keeps a freed mark from being reused while an object of the unit has it, until RemoveMarkUser.
	AddMarkUser(unit string)
	RemoveMarkUser(unit string)
	// LikelyHolder returns the node that most likely holds the Egress IP, or "".
	LikelyHolder(ip netip.Addr) string
	// TunnelNeighbour returns the object that resolves the MAC address of an Egress IP on another node.
	TunnelNeighbour(ip netip.Addr) (n announce.TunnelNeighbour, isNeeded bool)

	// IsOnNode reports whether this node has the address. Unmanaged returns, sorted, the addresses of this node that
	// the agent has not added.
	IsOnNode(ip netip.Addr) bool
	Unmanaged() []netip.Addr

	// LacksTunnels reports whether this node is known to reach no Egress IP on another node. ReportNoTunnel then
	// records a warning Event for the first affected Pod of each Egress.
	LacksTunnels() bool
	ReportNoTunnel(pod, egress string, ip netip.Addr)

	// Handovers returns the part that asks holders to flush connections.
	Handovers() *handover.Handovers
}

// egress is the state of the concern.
type egress struct {
	*state.View
	env       *concern.Env
	addresses Addresses
	pipeline  func() *pipeline.Node
	exits     *remoteExits
	// restoredFlows maps a Pod to the Egress flows that it had when the agent started, until the watches have delivered
	// the Pod and its namespace.
	restoredFlows reads.Mutable[string, []datapath.Object]
}

// New creates the part of the agent that applies Egresses to the Pods of this node.
func New(env *concern.Env, addresses Addresses) *concern.Concern {
	e := &egress{
		View:          env.View,
		env:           env,
		addresses:     addresses,
		pipeline:      concern.Pipeline(env),
		restoredFlows: reads.NewTable[string, []datapath.Object](env.Graph),
	}
	e.exits = &remoteExits{
		egress:    e,
		byPod:     map[string][]podExit{},
		rendered:  map[string][][]podExit{},
		forgotten: map[podFamily]bool{},
	}
	reads.Each(e.SandboxesOf, strings.Compare, e.reportNoTunnel)

	c := concern.New(env, concern.Hooks{Restore: e.restore})
	c.Bind(unit.PodEgress, concern.Units[string]{
		Keys:     concern.In(e.SandboxesOf.Keyed),
		Needs:    e.EgressSources(),
		Allocate: e.allocatePod,
		Render:   e.renderPod,
		Realised: e.realisedPod,
		About:    e.objectsOf,
	})
	c.Bind(unit.EgressLocal, concern.Units[string]{
		Keys:   concern.Only(env),
		Needs:  e.EgressSources(),
		Render: e.renderLocal,
	})
	return c
}

// objectsOf returns the Pod and the Egresses that decide its source addresses, each as kind/key.
func (e *egress) objectsOf(pod string) []string {
	var egresses []string
	for _, x := range e.exitsOf(pod) {
		egresses = append(egresses, "egress/"+x.egress)
	}
	slices.Sort(egresses)
	return append([]string{"pod/" + pod}, slices.Compact(egresses)...)
}

// reportNoTunnel reports each Egress IP that the Pod cannot reach, because this node has no tunnels.
func (e *egress) reportNoTunnel(pod string) {
	if !e.addresses.LacksTunnels() || !e.SandboxesOf.Has(pod) {
		return
	}
	for _, x := range e.exitsOf(pod) {
		e.addresses.ReportNoTunnel(pod, x.egress, x.ip)
	}
}

// restore recovers the Egress flows of Pods from a dump of the node.
func (e *egress) restore(dump []datapath.Object) {
	flows := map[uint64][]datapath.Object{}
	isSwitchEmpty := true
	for _, o := range dump {
		if f, isFlow := o.(*openflow.Flow); isFlow {
			isSwitchEmpty = isSwitchEmpty && f.Table() != pipeline.TableClassifier
			if f.Cookie()>>56 == unit.PodEgress.Cookie {
				flows[f.Cookie()] = append(flows[f.Cookie()], f)
			}
		}
	}
	for _, key := range reads.Keys(e.SandboxesOf.Keyed, strings.Compare) {
		name := unit.PodEgress.Of(key)
		e.addresses.AddMarkUser(name)
		if list := flows[unit.CookieOf(name)]; len(list) > 0 {
			// Keep the existing flows until the Pod is known. If the switch restarts before then, they are reinstalled
			// with the Pod's other flows.
			e.env.Store.Set(name, datapath.Precedence{}, list)
			e.restoredFlows.Set(key, list)
			e.exits.restore(key, list)
		} else if isSwitchEmpty {
			e.exits.forget(key)
		}
	}
}
