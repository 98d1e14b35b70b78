package egress

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/state"
	"towtank/agent/serviceip"
)

// place derives who holds which address.
func (e *Egress) place() {
	v := e.view
	if !v.Synced(v.placeAfter...) {
		return
	}
	e.status.newEpoch()
	sorted := sortedEgresses(v.View)
	nodes := schedule(v.View, sorted)
	given, holders, held := map[string][]netip.Addr{}, map[netip.Addr][]string{}, map[netip.Addr]bool{}
	for _, eg := range sorted {
		for _, s := range sourcesOf(v.View, eg) {
			if s.pool == "" || nodes[s.ip] != "" {
				given[eg.Name], holders[s.ip] = append(given[eg.Name], s.ip), append(holders[s.ip], eg.Name)
			} else if v.couldTake(eg) {
				given[eg.Name] = append(given[eg.Name], s.ip) // the egress traffic of its Pods is dropped meanwhile
			}
			if serviceip.IsService(eg) && nodes[s.ip] == v.Cfg.NodeName {
				held[s.ip] = true
			}
		}
	}
	v.nodes.Replace(nodes)
	v.given.Replace(given)
	v.holders.Replace(holders)
	state.Of(e.env).Held.Replace(held)
}

// couldTake reports whether this node could have the addresses of an Egress if it had a gossip key.
func (v *view) couldTake(eg *v1beta1.Egress) bool {
	me := v.Cfg.NodeName
	return v.Members().Keyless && v.NodeTraits.Has(me) && len(selectedOf(v.View, eg, []string{me})) > 0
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
// it is, and in use, until the status names the new holder, which has announced it by then. Meanwhile both have it;
// only the new one announces it. A node that is leaving, or hears nobody, keeps nothing.
func (e *Egress) keep(ip netip.Addr) {
	v, me := e.view, e.env.Cfg.NodeName
	if !v.Synced(v.placeAfter...) {
		return
	}
	was, is := v.kept.Get(ip), keeping{to: v.nodes.Get(ip)}
	takenOver := func(node string) bool { return node != me && v.IsAlive(node) }
	is.on = (was.on || was.to != is.to) && is.to != "" && is.to != me && v.put.Has(ip) && v.Addresses.Has(ip) &&
		v.IsAlive(me) && !slices.ContainsFunc(v.named(ip), takenOver)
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
