// Package egress gives selected Pods their source address outside the cluster. Its units are the Egress IPs that this
// node holds or is to hold, and the Pods of this node. README.md has the picture.
package egress

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/handover"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// Egress is the concern.
type Egress struct {
	*base
	env    *tables.Env
	view   *view
	status *statuses
	rivals *rivals
	claims *claims
	exits  *remoteExits
	// placed is the last result of place. contradicted is set if a status has made place due since.
	placed       map[netip.Addr]string
	contradicted bool
	before       past
	lastMembers  boundary.MembersEvent
	// adopted are the addresses that had a mark at the start. They are units until they are first realised.
	adopted     reads.Mutable[netip.Addr, bool]
	keepTimers  map[netip.Addr]boundary.Timer
	pods        map[string]bool // that have, or had, anything of an Egress on the node, until they are gone
	marksSeen   uint64          // the Store's Answers when marks that were given back were looked at last
	proxiesSeen uint64          // the same for proxy entries
}

type base = concern.Concern

// New returns the concern.
func New(env *tables.Env) *Egress {
	g, v := state.Of(env).Graph, newView(env)
	e := &Egress{
		env: env, view: v, rivals: newRivals(env, v.rivalry), adopted: reads.NewTable[netip.Addr, bool](g),
		keepTimers: map[netip.Addr]boundary.Timer{}, pods: map[string]bool{},
	}
	v.handovers = handover.New(env, forHandovers{e}, v.pipeline)
	e.before.rivals = reads.NewTable[netip.Addr, rival](g)
	e.before.fetched = map[netip.Addr]string{}
	e.exits = &remoteExits{view: v, of: map[string][]handover.Exit{}}
	state.Of(env).Egresses.Follow(e.noteRivalStatus)
	v.Claims.Follow(e.noteRivalClaim)
	// In this order: each rule reads what those before it derive.
	v.deriveOwners()
	e.followHolders(g.Rule(e.place))
	e.deriveHeld()
	g.Rule(e.followMoves)
	reads.Each(v.put.Table, netip.Addr.Compare, e.keep)
	e.status = newStatuses(env, v)
	e.claims = newClaims(env, v, e.status.holds)

	e.base = concern.New(env, concern.Hooks{Restore: e.restore, Event: e.event, Advance: e.advance, Holds: e.Holds})
	concern.Bind(e.base, unit.EgressIP, concern.Units[netip.Addr]{
		Keys: concern.In(v.holders.Keyed, e.adopted.Keyed), Needs: v.EgressSources(), Allocate: e.allocateIP,
		Render: e.renderIP, Realised: e.realisedIP, Refused: e.refusedIP,
		About: func(ip netip.Addr) []string { return objectsOf(v.holders.Get(ip)) },
	})
	concern.Bind(e.base, unit.PodEgress, concern.Units[string]{
		Keys: concern.In(v.SandboxesOf.Keyed), Needs: v.EgressSources(), Allocate: e.allocatePod, Render: v.renderPod,
		Realised: e.realisedPod,
		About:    func(pod string) []string { return append([]string{"pod/" + pod}, objectsOf(v.deciders(pod))...) },
	})
	concern.Bind(e.base, unit.EgressLocal, concern.Units[string]{
		Keys: concern.Only(env), Needs: v.EgressSources(), Render: v.renderLocal,
	})
	if env.Cfg.Encrypts() {
		concern.Bind(e.base, unit.EgressHop, concern.Units[netip.Addr]{
			Keys: concern.In(v.users.Keyed), Needs: v.EgressSources(), Render: v.renderHop,
			About: func(ip netip.Addr) []string { return objectsOf(v.users.Get(ip)) },
		})
	}
	return e
}

// objectsOf returns what Egresses stand for, as kind/key and sorted by name.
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

// About returns the names of the Egresses for which a unit is there, sorted.
//
// Deprecated: use agent.Loop.About.
func (e *Egress) About(name string) (out []string) {
	for _, object := range concern.About(e.base, name) {
		if kind, key, _ := strings.Cut(object, "/"); kind != "pod" {
			out = append(out, key)
		}
	}
	return out
}

// restore reads marks and route tables from the rules that use them, and which addresses are there.
func (e *Egress) restore(dump []datapath.Object) {
	e.adoptMarks(dump)
	flows := map[uint64][]datapath.Object{}
	for _, o := range dump {
		switch t := o.(type) {
		case host.Rule:
			if m, ok := pipeline.MarkOf(t); ok {
				if ip, ok := e.env.Marks.IP(m.Value); ok {
					e.view.subnets.adopted[ip] = t.Table
				}
			}
		case *openflow.Flow:
			if t.Cookie()>>56 == unit.PodEgress.Cookie {
				flows[t.Cookie()] = append(flows[t.Cookie()], t)
			}
		case host.Address:
			e.view.found.Set(t.Prefix.Addr(), t.Link)
			e.view.put.Set(t.Prefix.Addr(), true)
		case host.Neighbour:
			e.view.restoreProxy(t)
		}
	}
	for _, key := range e.env.PodsWithSandbox() {
		name := unit.PodEgress.Of(key)
		e.pods[key] = true
		if list := flows[unit.CookieOf(name)]; len(list) > 0 {
			// What is there is wanted until more is known: if the switch starts anew before, it comes back
			// with the Pod's other flows.
			e.env.Store.Set(name, datapath.Precedence{}, list)
			e.view.unheard.Set(key, list)
			e.exits.restore(key, list)
		}
	}
}

func (e *Egress) advance() {
	e.followProxies()
	e.settleMarks()
	e.view.handovers.Advance()
	e.claims.send()
}

func (e *Egress) event(ev any, _ runtime.Object) {
	switch t := ev.(type) {
	case boundary.MembersEvent:
		e.membersChanged(t)
	case boundary.Handover:
		e.view.handovers.Receive(t)
	case datapath.AddressEvent:
		if t.Link != ipvsLink {
			e.addressChanged(t)
		}
	}
}

func (e *Egress) membersChanged(members boundary.MembersEvent) {
	last := e.lastMembers
	e.lastMembers = members
	if !slices.Equal(last.Claims, members.Claims) {
		last.Claims = members.Claims
		last.Missed = false
		if reflect.DeepEqual(last, members) {
			return
		}
	}
	e.status.newEpoch()
	clear(e.before.fetched)
	// A member that cannot forward may also be unable to remove its addresses, like one whose agent is dead.
	able := slices.DeleteFunc(slices.Clone(members.Alive),
		func(n string) bool { return members.Readiness[n] == boundary.Unable })
	e.rivals.membersChanged(able, members)
	if members.Isolated {
		reads.Replace(e.view.found, nil)
	}
}

// addressChanged keeps track of who put an address on the node.
func (e *Egress) addressChanged(t datapath.AddressEvent) {
	v := e.view
	if t.Present && host.IsAntreaLink(t.Link) {
		v.put.Set(t.Addr, true) // it is to be on a link of ours before that one goes
	}
	if t.Present && !v.Synced(state.Addresses) {
		v.found.Set(t.Addr, t.Link)
	}
	if !v.Addresses.Has(t.Addr) {
		v.found.Delete(t.Addr)
		if !slices.ContainsFunc(e.env.Store.Objects(unit.EgressIP.Of(t.Addr)),
			func(o datapath.Object) bool {
				return o.Kind() == datapath.KindAddress || o.Kind() == datapath.KindNeighbour
			}) {
			v.put.Delete(t.Addr)
		}
	}
	if t.Present && v.byHand(t.Addr) {
		e.status.refusals.Delete(t.Addr)
	}
	if v.EgressesAt.Has(t.Addr) {
		e.status.newEpoch()
	}
}

// Holds reports whether the node has an address that another node is to have.
func (e *Egress) Holds() bool {
	v := e.view
	return slices.ContainsFunc(reads.Keys(v.put.Keyed, netip.Addr.Compare), func(ip netip.Addr) bool {
		return v.Addresses.Has(ip) && (state.Of(e.env).Graph.Due() || v.nodes.Get(ip) != v.Cfg.NodeName)
	})
}
