package addresses

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/reads"
)

// A node holds a limited number of pool addresses. It alone decides which groups get this capacity, or room, and
// prefers the oldest. With failback, an older group may displace a younger one. Other nodes estimate a node's spare
// capacity from its claims.

// demand is the request of a group of addresses for a share of this node's capacity for pool addresses.
type demand struct {
	age       age
	addresses int
	// isActive is set if the group's addresses are on this node, or are being added.
	isActive bool
}

// room divides this node's capacity for pool addresses among the groups of addresses that it holds or would take. Its
// tables are keyed by the first address of a group.
type room struct {
	demands reads.Mutable[netip.Addr, demand]
	// grants has the answer to each demand, once the rule of deriveGrants has seen that demand.
	grants reads.Mutable[netip.Addr, grant]
}

// grant says whether a demand fits into this node's capacity for pool addresses.
type grant struct {
	demand
	fits bool
}

func newRoom(g *reads.Graph) room {
	return room{reads.NewTable[netip.Addr, demand](g), reads.NewTable[netip.Addr, grant](g)}
}

// ask requests capacity on this node for the group whose first address is ip, and reports whether the demand d fits.
// The result fits is valid only if isAnswered is true. Otherwise d has yet to be weighed against the other demands, and
// the caller is run again after that.
func (r room) ask(ip netip.Addr, d demand) (fits, isAnswered bool) {
	r.demands.Set(ip, d)
	answer := r.grants.Get(ip)
	return answer.fits, answer.demand == d
}

// deriveGrants registers a rule in g that recomputes which demands for this node's capacity fit, whenever they change.
// Call it after registering the rules that call room.ask, so that it sees all demands that one event has caused.
func (v *view) deriveGrants(g *reads.Graph) {
	g.Rule(func() {
		reads.Replace(v.room.grants, grantsFor(v.room.demands.All(), v.capacity(v.Cfg.NodeName), v.Cfg.Failback))
	})
}

// grantsFor decides which demands fit into a node that can hold capacity addresses, the oldest demand first. An active
// demand, whose addresses are already on the node, competes only with older active ones. Any other demand gets the
// capacity that older demands leave. Unless mayDisplace is set, it must also leave room for the younger active demands.
func grantsFor(demands map[netip.Addr]demand, capacity int, mayDisplace bool) map[netip.Addr]grant {
	oldestFirst := slices.SortedFunc(maps.Keys(demands), func(a, b netip.Addr) int {
		if order := demands[a].age.compare(demands[b].age); order != 0 {
			return order
		}
		return a.Compare(b)
	})
	grants := make(map[netip.Addr]grant, len(demands))
	used := 0
	decide := func(ip netip.Addr) {
		d := demands[ip]
		grants[ip] = grant{d, used+d.addresses <= capacity}
		if grants[ip].fits {
			used += d.addresses
		}
	}
	for _, ip := range oldestFirst {
		if demands[ip].isActive {
			decide(ip)
		}
	}
	if mayDisplace {
		used = 0
	}
	for _, ip := range oldestFirst {
		switch d := demands[ip]; {
		case !d.isActive:
			decide(ip)
		case mayDisplace && grants[ip].fits:
			used += d.addresses
		}
	}
	return grants
}

// indexClaims returns a table with the addresses that each node claims to hold.
func indexClaims(claims *reads.Table[netip.Addr, boundary.Claim]) *reads.Table[string, []netip.Addr] {
	return reads.Index(claims, netip.Addr.Compare, func(ip netip.Addr, c boundary.Claim, add func(string, netip.Addr)) {
		if c.Grade != boundary.GradeVacant {
			add(c.Holder, ip)
		}
	})
}

// seemsToHaveRoom reports whether the named node has spare capacity for the group g, judging by that node's gossip
// claims. With failback, addresses of younger Egresses do not count, because g would displace them.
func (v *view) seemsToHaveRoom(node string, g *group) bool {
	claimed := v.claimedBy.Get(node)
	left := v.capacity(node) - len(g.ips)
	if len(claimed) <= left {
		return true
	}
	for _, ip := range claimed {
		tenant, isInUse := v.tenantOf(ip)
		comesFirst := !v.Cfg.Failback || tenant.compare(ageOf(g.egress)) <= 0
		if isInUse && comesFirst && !slices.Contains(g.ips, ip) {
			left--
		}
	}
	return left >= 0
}

// awaitsRoom reports whether this node lacks capacity for the address ip only because of addresses that it is still
// taking. Their present holder may have room for ip afterwards, so Pods must not fall back to the node's address yet.
// Other nodes wait too, because seemsToHaveRoom is still true of this node.
func (v *view) awaitsRoom(ip netip.Addr) bool {
	g := v.groupOf(ip)
	if g == nil {
		return false
	}
	answer, hasAsked := v.room.grants.Lookup(g.ips[0])
	return hasAsked && !answer.fits && v.seemsToHaveRoom(v.Cfg.NodeName, g) && v.takesFromAnotherNode()
}

// takesFromAnotherNode reports whether this node has granted capacity to an address that another node claims. An agent
// that has restarted may have yet to claim its own addresses, which makes no room anywhere.
func (v *view) takesFromAnotherNode() bool {
	return slices.ContainsFunc(reads.Keys(v.room.grants.Keyed, netip.Addr.Compare), func(ip netip.Addr) bool {
		holder := v.Claims.Get(ip).Holder
		return v.room.grants.Get(ip).fits && holder != "" && holder != v.Cfg.NodeName
	})
}
