package addresses

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/reads"
	"towtank/agent/serviceip"
	"towtank/agent/state"
)

// age is the key for sorting Egresses, the oldest first: the creation time, and then the name.
type age struct {
	createdNanos int64
	name         string
}

func ageOf(e *v1beta1.Egress) age {
	if e.CreationTimestamp.IsZero() {
		return age{name: e.Name}
	}
	return age{e.CreationTimestamp.UnixNano(), e.Name}
}

// compare returns a negative number if a is older than b.
func (a age) compare(b age) int {
	return cmp.Or(cmp.Compare(a.createdNanos, b.createdNanos), cmp.Compare(a.name, b.name))
}

// user is an Egress that has a particular address in its spec.
type user struct {
	age
	fromPool bool
}

// indexUsers returns a table with the Egresses that have each address, the oldest first.
func indexUsers(v *state.View) *reads.Table[netip.Addr, []user] {
	byAge := func(a, b user) int { return a.compare(b.age) }
	return reads.Index(v.Egresses, byAge, func(_ string, e *v1beta1.Egress, add func(netip.Addr, user)) {
		for _, s := range sourcesOf(v, e) {
			add(s.ip, user{ageOf(e), s.pool != ""})
		}
	})
}

// tenantOf returns the oldest Egress that has the address ip from a pool. The pools of that Egress determine which
// nodes may hold the address. It returns false if there is no such Egress.
func (v *view) tenantOf(ip netip.Addr) (user, bool) {
	for _, u := range v.users.Get(ip) {
		if u.fromPool {
			return u, true
		}
	}
	return user{}, false
}

// group is a set of pool addresses that are held by one node and move together, such as the IPv4 and the IPv6 address
// of an Egress.
type group struct {
	// egress is the oldest Egress that has the addresses, or one of its parts (see view.partsOf).
	egress *v1beta1.Egress
	// ips is never empty. The first address stands for the group.
	ips []netip.Addr
	// shared lists the further addresses of the Egress, which belong to the groups of older Egresses.
	shared []netip.Addr
	// hashKey determines the order in which nodes are preferred for the group.
	hashKey netip.Addr
}

// groupOf returns the addresses that move together with the address ip, including ip. It returns nil if no Egress has
// that address from a pool.
func (v *view) groupOf(ip netip.Addr) *group {
	tenant, found := v.tenantOf(ip)
	if !found {
		return nil
	}
	for _, part := range v.partsOf(v.Egresses.Get(tenant.name)) {
		all := poolIPs(v.View, part)
		if !slices.Contains(all, ip) {
			continue
		}
		g := &group{egress: part, hashKey: all[0]}
		for _, other := range all {
			if u, _ := v.tenantOf(other); u == tenant {
				g.ips = append(g.ips, other)
			} else {
				g.shared = append(g.shared, other)
			}
		}
		return g
	}
	return nil
}

// servicesOf returns the Services that share the address of the group g, the oldest first. It returns nil unless the
// group belongs to a Service.
func (v *view) servicesOf(g *group) (names []string) {
	if !serviceip.IsService(g.egress) {
		return nil
	}
	for _, u := range v.users.Get(g.ips[0]) {
		if isService(u.name) {
			names = append(names, u.name)
		}
	}
	return names
}
