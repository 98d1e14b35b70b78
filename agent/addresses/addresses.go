// Package addresses decides which node holds each Egress IP and each load-balancer IP from a pool, and sets up the
// addresses that this node holds. A holder is the node that has an address. Start with New, which connects the parts,
// and with the diagram in README.md.
package addresses

import (
	"net/netip"
	"reflect"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/addresses/handover"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
)

// Addresses is the part of the agent that decides which addresses this node holds, configures them, and reports them in
// the statuses.
type Addresses struct {
	*concern.Concern
	env         *concern.Env
	view        *view
	status      *statusUpdater
	conflicts   *conflictTracker
	owners      *owners
	lastMembers boundary.MembersEvent
	// adopted contains the addresses that had a packet mark when the agent started. Each has a unit at least until that
	// unit is first realised.
	adopted reads.Mutable[netip.Addr, bool]
	// markUsers contains the units of other concerns whose objects on the node may have the mark of an address.
	markUsers map[string]bool
	// cardTimers has the timer that ends the cardMemory of each lost subnet.
	cardTimers map[datapath.LinkSubnet]boundary.Timer
	// marksSeen is the value of Store.Answers when settleMarks last checked the freed marks.
	marksSeen uint64
	// proxiesSeen is the value of Store.Answers when followProxies last checked the proxy entries.
	proxiesSeen uint64
}

// New creates the part of the agent that handles Egress IPs and load-balancer IPs.
func New(env *concern.Env) *Addresses {
	g, v := env.Graph, newView(env)
	e := &Addresses{
		env:        env,
		view:       v,
		conflicts:  newConflictTracker(env, v.conflicts),
		adopted:    reads.NewTable[netip.Addr, bool](g),
		markUsers:  map[string]bool{},
		cardTimers: map[datapath.LinkSubnet]boundary.Timer{},
	}
	v.handovers = handover.New(env, handoverAdapter{e}, v.pipeline)
	// The order matters: each rule reads the tables that the earlier rules derive.
	v.derivePools()
	v.deriveHolders()
	v.deriveUnknownClaims()
	e.owners = newOwners(env, v)
	v.deriveUsage(g)
	e.deriveHeld()
	e.status = newStatusUpdater(env, v)
	e.owners.status = e.status
	v.publishSubnets(env)

	e.Concern = concern.New(env, concern.Hooks{Restore: e.restore, Event: e.event, Advance: e.advance, Holds: e.Holds})
	e.Bind(unit.EgressIP, concern.Units[netip.Addr]{
		Keys: concern.In(v.placedEgresses.Keyed, e.adopted.Keyed), Needs: v.EgressSources(), Allocate: e.allocateIP,
		Render: e.renderIP, Realised: e.realisedIP, Refused: e.refusedIP,
		About: func(ip netip.Addr) []string { return objectsOf(v.placedEgresses.Get(ip)) },
	})
	if env.Cfg.Encrypts() || env.Cfg.HasTunnel() {
		e.Bind(unit.EgressHop, concern.Units[netip.Addr]{
			Keys: concern.In(v.egressesByIP.Keyed), Needs: v.EgressSources(), Render: v.renderHop,
			About: func(ip netip.Addr) []string { return objectsOf(v.egressesByIP.Get(ip)) },
		})
	}
	e.bindVLANs()
	return e
}

// objectsOf converts Egress names to "egress/NAME", or to "service/KEY" for an Egress that represents a Service. The
// result is sorted by name and has no duplicates.
func objectsOf(names []string) (out []string) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if isService(name) {
			out = append(out, "service/"+name)
		} else {
			out = append(out, "egress/"+name)
		}
	}
	return out
}

// restore recovers the state of the previous agent process from a dump of the node: packet marks, route tables
// and installed addresses.
func (e *Addresses) restore(dump []datapath.Object) {
	e.adoptMarks(dump)
	for _, o := range dump {
		switch t := o.(type) {
		case host.Rule:
			if m, ok := pipeline.MarkOf(t); ok && pipeline.IsSubnetTable(t.Table) {
				if ip, ok := e.env.Marks.IP(m.Value); ok {
					e.view.subnets.adopted[ip] = t.Table
				}
			}
		case host.Address:
			e.view.noteFound(t.Prefix.Addr(), t.Link)
			e.view.installed.Set(t.Prefix.Addr(), true)
		case host.Neighbour:
			e.view.restoreProxy(t)
		}
	}
}

func (e *Addresses) advance() {
	e.followProxies()
	e.settleMarks()
	e.view.handovers.Advance()
	e.owners.flush()
}

func (e *Addresses) event(ev any, _ runtime.Object) {
	switch t := ev.(type) {
	case boundary.MembersEvent:
		e.membersChanged(t)
	case boundary.Handover:
		e.view.handovers.Receive(t)
	case datapath.NetworksEvent:
		e.networksChanged(t)
	case datapath.DisconnectEvent:
		e.view.health.observe(dependency{kind: switchDependency}, !t.Connected)
	case datapath.AddressEvent:
		if t.Link != ipvsLink {
			e.addressChanged(t)
		}
	}
}

func (e *Addresses) membersChanged(members boundary.MembersEvent) {
	last := e.lastMembers
	e.lastMembers = members
	if !state.SameClaims(last.Claims, members.Claims) {
		last.Claims = members.Claims
		last.Missed = false
		if reflect.DeepEqual(last, members) {
			return
		}
	}
	e.status.newEpoch()
	e.owners.membersEpoch++
	// A member that cannot forward may also be unable to remove its addresses, like one whose agent is dead.
	able := slices.DeleteFunc(slices.Clone(members.Alive),
		func(n string) bool { return members.Readiness[n] == boundary.Unable })
	e.conflicts.membersChanged(able, members)
	if members.Isolated {
		reads.Replace(e.view.foundAtStart, nil)
	}
}

// addressChanged handles an address that appeared on this node or disappeared from it. It updates the records of which
// addresses the agent installed, and which were present when the agent started. If an Egress uses the address, it also
// lets this node overwrite the Egress statuses of other nodes once more (see statusUpdater.epoch).
func (e *Addresses) addressChanged(t datapath.AddressEvent) {
	v := e.view
	if t.Present && host.IsAntreaLink(t.Link) {
		v.installed.Set(t.Addr, true) // It must move to a Towtank link before Antrea's link is removed.
	}
	if t.Present && !v.Synced(state.Addresses) {
		v.noteFound(t.Addr, t.Link)
	}
	if !v.Addresses.Has(t.Addr) {
		v.foundAtStart.Delete(t.Addr)
		if !slices.ContainsFunc(e.env.Store.Objects(unit.EgressIP.Of(t.Addr)),
			func(o datapath.Object) bool {
				return o.Kind() == datapath.KindAddress || o.Kind() == datapath.KindNeighbour
			}) {
			v.installed.Delete(t.Addr)
		}
	}
	if t.Present && v.isUnmanaged(t.Addr) {
		v.refusals.counts.Delete(t.Addr)
	}
	if v.EgressesAt.Has(t.Addr) {
		e.status.newEpoch()
	}
}

// Holds reports whether this node still has an address that the agent installed, but that the node has given up or
// expects another node to take. While the agent has input changes left to process, its decisions may be out of date, so
// any installed address counts.
func (e *Addresses) Holds() bool {
	v := e.view
	return slices.ContainsFunc(reads.Keys(v.installed.Keyed, netip.Addr.Compare), func(ip netip.Addr) bool {
		isLeaving := v.phaseOf(ip) == standby || v.roles.Get(ip).expectsSuccessor
		return v.Addresses.Has(ip) && (isLeaving || e.env.Graph.Due())
	})
}
