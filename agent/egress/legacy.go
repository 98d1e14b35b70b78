package egress

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/agent/serviceip"
	"towtank/agent/state"
)

// Agents before version 0.6 compute the place of every address from the same input, and expect all other agents to do
// the same. While such an agent is a member, this agent computes that placement too. It then treats the chosen node as
// ready and all others as barred. No other node would step in, so the chosen node skips the phase preparing.
//
// The results of this file must not change, because they have to equal those of the released agents.

// followsSchedule reports whether this agent must compute the node of every address with the function schedule, as
// releases before 0.6 do, instead of deciding only for itself. That is so while any agent may run such a release, or if
// this agent cannot publish claims.
func (o *owners) followsSchedule() bool { return o.publish == nil || o.gossip().WithoutGrades }

// deriveSchedule registers a rule in g that keeps the result of the function schedule, a node for each pool address, in
// the table o.scheduled. The table is empty unless followsSchedule is true.
func (o *owners) deriveSchedule(g *reads.Graph) {
	rule := g.Rule(func() {
		switch {
		case !o.followsSchedule():
			reads.Replace(o.scheduled, nil)
		case o.isSynced():
			reads.Replace(o.scheduled, schedule(o.view, sortedEgresses(o.View), o.observedHolder.Peek))
		}
	})
	// The present holders matter only in some cases, and most updates merely confirm the schedule.
	o.observedHolder.Follow(func(ip netip.Addr, was, is string, _, _ bool) {
		chosen := o.scheduled.Peek(ip)
		holdersMatter := !o.Cfg.Failback || len(o.env.Membership.Readiness) > 0
		contradicts := is != chosen && (is != "" || was == chosen)
		if o.scheduled.Holds(ip) && holdersMatter && contradicts {
			rule.Requeue(struct{}{})
		}
	})
}

// scheduledGrade returns GradeReady if the function schedule has chosen the named node for the address ip, and
// otherwise GradeBarred. Use it only while followsSchedule is true.
func (o *owners) scheduledGrade(ip netip.Addr, node string) boundary.Grade {
	if o.scheduled.Get(ip) == node {
		return boundary.GradeReady
	}
	return boundary.GradeBarred
}

// placementRequest is a set of pool addresses that must be placed on the same node.
type placementRequest struct {
	egress   *v1beta1.Egress
	ips      []netip.Addr
	unshared []netip.Addr // the subset of ips that no older Egress has
	nodes    []string     // the candidates, in rendezvous hash order
	holder   string       // the current holder, according to a claim or a status
}

// schedule maps each pool address to a node, or to "" if no node can take it. Every agent computes the same result from
// the same input. If failback is off, addresses that can stay on their current node are placed first. Then each Egress,
// oldest first, takes the best-ranked node that still has capacity.
//
// A rendezvous hash (highest random weight: Thaler and Ravishankar 1998) breaks ties, so when a node dies, only its own
// addresses move.
func schedule(t *view, sorted []*v1beta1.Egress, holderOf func(netip.Addr) string) map[netip.Addr]string {
	out := map[netip.Addr]string{}
	used := map[string]int{}
	take := func(c placementRequest, n string) bool {
		if used[n]+len(c.unshared) > t.capacity(n) {
			return false
		}
		used[n] += len(c.unshared)
		for _, ip := range c.unshared {
			out[ip] = n
		}
		return true
	}
	var unplaced []placementRequest
	for _, c := range placementRequests(t, sorted, holderOf) {
		// Addresses that stay on their holder use up capacity first, so that no other address displaces them.
		stays := t.isSticky() && len(c.nodes) > 0 && ranked(t, c, nil)[0] == c.holder && take(c, c.holder)
		if !stays {
			unplaced = append(unplaced, c)
		}
	}
	for _, c := range unplaced {
		for _, ip := range c.unshared {
			out[ip] = ""
		}
		for _, n := range ranked(t, c, out) {
			if take(c, n) {
				break
			}
		}
	}
	return out
}

// isSticky reports whether an Egress IP stays on its current node as long as no other node has a better rank. That
// requires failback to be off, and all agents to be known to run version 0.4 or later.
func (v *view) isSticky() bool { return !v.Cfg.Failback && !v.gossip().HashOnly }

// placementRequests groups the pool addresses of the given Egresses into requests, each of which must be placed on one
// node. The Egresses must be sorted oldest first, and the requests keep that order. An address that several Egresses
// share is placed by the request of the oldest.
func placementRequests(t *view, sorted []*v1beta1.Egress,
	holderOf func(netip.Addr) string) (requests []placementRequest) {
	services := map[string][]string{} // by address, the oldest first
	for _, e := range sorted {
		if serviceip.IsService(e) {
			services[e.Spec.EgressIP] = append(services[e.Spec.EgressIP], e.Name)
		}
	}
	requested := map[netip.Addr]bool{}
	for _, whole := range sorted {
		for _, e := range t.partsOf(whole) {
			c := placementRequest{egress: e, ips: poolIPs(t.View, e)}
			c.unshared = slices.DeleteFunc(slices.Clone(c.ips), func(ip netip.Addr) bool { return requested[ip] })
			if len(c.unshared) == 0 {
				continue
			}
			for _, ip := range c.unshared {
				requested[ip] = true
				c.holder = cmp.Or(c.holder, holderOf(ip))
			}
			nodes := t.eligible(e)
			if serviceip.IsService(e) {
				nodes = balancing(t.View, services[e.Spec.EgressIP], nodes)
			}
			c.nodes = preference(c.ips[0], mayHold(t.View, c.unshared, nodes))
			requests = append(requests, c)
		}
	}
	return requests
}

// balancing returns those of the given nodes that may hold an address that the given Services share. Each Service,
// oldest first, narrows the set by its traffic policy. A Service that would leave no node is ignored, so that it cannot
// take the address from the other Services. If all Services are ignored, the result is empty.
//
// While some agents run an earlier release that considers only the oldest Service, balancing does the same.
func balancing(t *state.View, services, nodes []string) []string {
	if t.Members().EarlierRelease {
		services = services[:1]
	}
	var out []string
	for _, name := range services {
		if left := t.Balancing(name, nodes); len(left) > 0 {
			nodes = left
			out = left
		}
	}
	return out
}

// mayHold returns those of the given nodes that may hold all the given addresses. A node may not take another node's
// transport address, or an address in a Pod CIDR or a Service CIDR.
func mayHold(t *state.View, ips []netip.Addr, nodes []string) []string {
	for _, ip := range ips {
		if t.OwnAddress(ip, "") != "" {
			nodes = slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return t.OwnAddress(ip, n) != "" })
		}
	}
	return nodes
}

// sortedEgresses returns all Egresses, the oldest first, then by name.
func sortedEgresses(t *state.View) []*v1beta1.Egress {
	return slices.SortedFunc(maps.Values(t.Egresses.All()), compareAge)
}

// ranked returns the nodes that could hold the addresses of the placement request c, best rank first (see rankPresent).
// Among nodes of the same rank, it prefers, in this order:
//   - the node whose failure to hold the addresses is oldest, because that node may have recovered;
//   - a node to which nodeByIP already assigns one of the addresses, for an older Egress;
//   - the node that has the addresses now, if failback is off (see isSticky);
//   - the node that comes first in c.nodes.
//
// Ranks and failures are ignored while an agent of Towtank's first release is a gossip member.
func ranked(t *view, c placementRequest, nodeByIP map[netip.Addr]string) []string {
	nodes := slices.Clone(c.nodes)
	prefer := func(node string) {
		if i := slices.Index(nodes, node); i > 0 {
			nodes = slices.Insert(slices.Delete(nodes, i, i+1), 0, node)
		}
	}
	if t.isSticky() {
		prefer(c.holder)
	}
	for _, ip := range c.ips {
		prefer(nodeByIP[ip])
	}
	members := t.Members()
	if members.FirstRelease {
		return nodes
	}
	rank := func(node string) (int, time.Time) {
		rank, refused := nodeRank(c.egress.Status.Conditions, c.ips, node)
		switch {
		case rank != rankNeutral:
		case members.Readiness[node] != boundary.Ready && node != c.holder:
			rank = rankRecovering
		case t.IsCordoned(node):
			rank = rankCordoned
		}
		return rank, refused
	}
	slices.SortStableFunc(nodes, func(a, b string) int {
		rankA, refusedA := rank(a)
		rankB, refusedB := rank(b)
		return cmp.Or(rankA-rankB, refusedA.Compare(refusedB))
	})
	return nodes
}
