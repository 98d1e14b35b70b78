package egress

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/serviceip"
)

// followHolders has the addresses placed again if a claim or a status contradicts the placement. Most of them only
// confirm it, and must not cost a schedule of all addresses each.
func (e *Egress) followHolders(placement *reads.Rules[struct{}]) {
	v := e.view
	v.owners.Follow(func(ip netip.Addr, was, is string, _, _ bool) {
		placed := v.nodes.Peek(ip)
		if (v.Cfg.NoFailback || len(e.env.Readiness) > 0 || len(e.env.Unattended) > 0) &&
			is != placed && (is != "" || was == placed) {
			e.contradicted = true
			placement.Again(struct{}{})
		}
	})
}

// place derives who holds which address.
func (e *Egress) place() {
	v := e.view
	if !v.Synced(v.placeAfter...) {
		return
	}
	sorted := sortedEgresses(v.View)
	nodes := schedule(v.View, sorted, v.owners.Peek)
	// A status alone must not let this node write again, or two nodes that cannot hear each other would never stop.
	if !e.contradicted || !maps.Equal(nodes, e.placed) {
		e.status.newEpoch()
	}
	e.placed = nodes
	e.contradicted = false

	given := map[string][]netip.Addr{}
	chosen := map[string][]netip.Addr{}
	users := map[netip.Addr][]string{}
	holders := map[netip.Addr][]string{}
	held := map[netip.Addr]bool{}
	for _, eg := range sorted {
		for _, s := range sourcesOf(v.View, eg) {
			placed := s.pool == "" || nodes[s.ip] != ""
			if placed {
				holders[s.ip] = append(holders[s.ip], eg.Name)
			}
			if placed || v.awaitsHolder(eg) {
				given[eg.Name], users[s.ip] = append(given[eg.Name], s.ip), append(users[s.ip], eg.Name)
			}
			if serviceip.IsService(eg) && nodes[s.ip] == v.Cfg.NodeName {
				held[s.ip] = true
			}
		}
		chosen[eg.Name] = v.nearest(eg, given[eg.Name], nodes)
	}
	reads.Replace(v.nodes, nodes)
	reads.Replace(v.given, given)
	reads.Replace(v.chosen, chosen)
	reads.Replace(v.users, users)
	reads.Replace(v.holders, holders)
	reads.Replace(v.ofServices, held)
}

// awaitsHolder reports whether the Pods of an Egress keep using an address that is placed on no node. Their packets
// reach a node that still has the address, and are dropped otherwise. Without strictEgress they do so only while a
// node of the pool runs its agent, but cannot forward or lacks the gossip key.
func (v *view) awaitsHolder(eg *v1beta1.Egress) bool {
	me, members := v.Cfg.NodeName, v.Members()
	hindered := slices.DeleteFunc(slices.Sorted(maps.Keys(members.Readiness)),
		func(n string) bool { return !unable(v.View, n) })
	if members.Keyless {
		hindered = append(hindered, me)
	}
	hindered = slices.DeleteFunc(hindered, func(n string) bool { return !v.NodeTraits.Has(n) })
	selectsOne := func(part *v1beta1.Egress) bool { return len(selectedOf(v.View, part, hindered)) > 0 }
	return v.Cfg.StrictEgress && !serviceip.IsService(eg) || slices.ContainsFunc(partsOf(v.View, eg), selectsOne)
}

// keepLongest is how long a node keeps an address for one that does not say that it has it. That is longer than an
// agent may be silent (15 s, unless the settings say otherwise), so that another node is to have it if that one died.
const keepLongest = 20 * time.Second

// keeping is what this node does with an address that it has put. Only a new placement turns it on.
type keeping struct {
	to string // the node that is to have it
	on bool
}

// keep derives which addresses this node still has for others: an address that moves between two live nodes stays where
// it is, and in use, until the new holder has claimed it, or the status names that node. Meanwhile both have it;
// only the new one announces it. A node that is leaving, hears nobody or cannot forward keeps nothing.
func (e *Egress) keep(ip netip.Addr) {
	v := e.view
	me := e.env.Cfg.NodeName
	if !v.Synced(v.placeAfter...) {
		return
	}
	was := v.kept.Get(ip)
	is := keeping{to: v.nodes.Get(ip)}
	takenOver := func(node string) bool { return node != me && v.IsAlive(node) }
	is.on = (was.on || was.to != is.to) && is.to != "" && is.to != me && v.put.Has(ip) && v.Addresses.Has(ip) &&
		v.IsAlive(me) && !unable(v.View, me) &&
		!slices.ContainsFunc(append(v.inStatuses(ip), v.claimed.Get(ip)), takenOver)
	if v.kept.Put(ip, is, v.put.Has(ip)); is == was {
		return
	}
	if t := e.keepTimers[ip]; t != nil {
		t.Stop()
		delete(e.keepTimers, ip)
	}
	if is.on {
		v.found.Delete(ip) // if it comes back, the other node may have been heard
		e.keepTimers[ip] = e.env.Clock.AfterFunc(keepLongest, boundary.Work, func() {
			delete(e.keepTimers, ip)
			v.kept.Set(ip, keeping{to: is.to})
		})
	}
}
