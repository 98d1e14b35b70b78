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

// followHolders makes the given rule, which assigns Egress IPs to nodes, run again when a gossip claim or an Egress
// status disagrees with the assignment. It does so only while an address's current node can influence the assignment,
// such as when failback is off. Most updates only confirm the assignment, and must not each cause all addresses to be
// assigned again.
func (e *Egress) followHolders(placement *reads.Rules[struct{}]) {
	v := e.view
	v.observedHolder.Follow(func(ip netip.Addr, was, is string, _, _ bool) {
		placed := v.assignedNode.Peek(ip)
		if (v.Cfg.NoFailback || len(e.env.Readiness) > 0 || len(e.env.Unattended) > 0) &&
			is != placed && (is != "" || was == placed) {
			e.contradicted = true
			placement.Requeue(struct{}{})
		}
	})
}

// place assigns all pool addresses to nodes, and updates the tables that depend on the result.
func (e *Egress) place() {
	v := e.view
	if !v.Synced(v.placementSources...) {
		return
	}
	sorted := sortedEgresses(v.View)
	nodes := schedule(v.View, sorted, v.observedHolder.Peek)
	// A status change alone must not start a new epoch, or two partitioned nodes would overwrite each other for ever.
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
	reads.Replace(v.assignedNode, nodes)
	reads.Replace(v.ipsByEgress, given)
	reads.Replace(v.nearestIPs, chosen)
	reads.Replace(v.egressesByIP, users)
	reads.Replace(v.placedEgresses, holders)
	reads.Replace(v.serviceIPs, held)
}

// awaitsHolder reports whether the Pods of an Egress keep using a pool address while it is assigned to no node. Their
// packets then reach a node that still has the address, or are dropped. The result is true in two cases:
//   - strictEgress is on, and the Egress does not represent a Service;
//   - a node of the pool runs its agent but cannot forward, or this node is in the pool and lacks the gossip key.
func (v *view) awaitsHolder(eg *v1beta1.Egress) bool {
	me, members := v.Cfg.NodeName, v.Members()
	hindered := slices.DeleteFunc(slices.Sorted(maps.Keys(members.Readiness)),
		func(n string) bool { return !cannotForward(v.View, n) })
	if members.Keyless {
		hindered = append(hindered, me)
	}
	hindered = slices.DeleteFunc(hindered, func(n string) bool { return !v.NodeTraits.Has(n) })
	selectsOne := func(part *v1beta1.Egress) bool { return len(selectedOf(v.View, part, hindered)) > 0 }
	return (v.Cfg.StrictEgress && !serviceip.IsService(eg)) || slices.ContainsFunc(partsOf(v.View, eg), selectsOne)
}

// maxRetention is the longest time that a node keeps a moved Egress IP while it waits for the new node to confirm the
// takeover. It exceeds the time after which an unresponsive agent is declared dead (15 s by default). So if the new
// node died, the address is reassigned before the wait ends.
const maxRetention = 20 * time.Second

// retention records whether this node keeps an Egress IP until the address's next node has taken it over. A retention
// starts only when the address is assigned to a different node.
type retention struct {
	to     string // the node that should hold the address
	active bool
}

// updateRetention decides whether this node keeps an Egress IP that is now assigned to another node. The address stays
// in use here until another node claims it by gossip or is named in the Egress status, or until maxRetention has
// passed. In the meantime both nodes have the address, and only the new node announces it. This node keeps an address
// only while it is a live gossip member and can forward traffic.
func (e *Egress) updateRetention(ip netip.Addr) {
	v := e.view
	me := e.env.Cfg.NodeName
	if !v.Synced(v.placementSources...) {
		return
	}
	was := v.retained.Get(ip)
	is := retention{to: v.assignedNode.Get(ip)}
	takenOver := func(node string) bool { return node != me && v.IsAlive(node) }
	is.active = (was.active || was.to != is.to) && is.to != "" && is.to != me &&
		v.installed.Has(ip) && v.Addresses.Has(ip) && v.IsAlive(me) && !cannotForward(v.View, me) &&
		!slices.ContainsFunc(append(v.holdersInStatuses(ip), v.claimHolder.Get(ip)), takenOver)
	v.retained.Put(ip, is, v.installed.Has(ip))
	if is == was {
		return
	}
	if t := e.retentionTimers[ip]; t != nil {
		t.Stop()
		delete(e.retentionTimers, ip)
	}
	if is.active {
		v.foundAtStart.Delete(ip) // If the address returns, the other node may have announced it.
		e.retentionTimers[ip] = e.env.Clock.AfterFunc(maxRetention, boundary.Work, func() {
			delete(e.retentionTimers, ip)
			v.retained.Set(ip, retention{to: is.to})
		})
	}
}
