package pools

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
)

// The API server accepts pools with mistakes that a schema cannot detect. This file finds and reports them. No such
// mistake takes an address away.

// reasonInvalidRanges is the reason of the Event that reports a mistake in the ranges of a pool.
const reasonInvalidRanges = "InvalidRanges"

// problem describes the first mistake in the pool's spec, or returns "" if there is none.
func (p *pool) problem() string {
	if p.invalid != nil {
		return p.invalid.Error()
	}
	// All ranges are valid, so a span has the same index as its range.
	for i, s := range p.spans {
		if j := slices.IndexFunc(p.spans[:i], s.overlaps); j >= 0 {
			return fmt.Sprintf("spec.ipRanges[%d] overlaps spec.ipRanges[%d]", i, j)
		}
		if p.subnet.IsValid() && !(p.subnet.Contains(s.first) && p.subnet.Contains(s.last)) {
			return fmt.Sprintf("spec.ipRanges[%d] is not in the subnet %s of spec.subnetInfo", i, p.subnet)
		}
	}
	return ""
}

// keeps reports whether an address that is already allocated from the pool may stay so. An invalid pool keeps every
// address, because its invalid range may be the one that was meant to contain the address.
func (p *pool) keeps(ip netip.Addr) bool {
	return p.invalid != nil || p.contains(ip) || p.covers(ip)
}

// overlapWithOthers names the first other pool that shares addresses with the named pool, or returns "" if none does.
func overlapWithOthers(name string, pools map[string]*pool) string {
	for _, other := range slices.Sorted(maps.Keys(pools)) {
		overlaps := func(s span) bool { return slices.ContainsFunc(pools[other].spans, s.overlaps) }
		if other != name && slices.ContainsFunc(pools[name].spans, overlaps) {
			return "spec.ipRanges overlaps the ranges of ExternalIPPool " + other
		}
	}
	return ""
}

// reportedProblems has the problem that was last reported for each pool, by the pool's name.
type reportedProblems map[string]string

// report records problem as a warning Event about the given pool. It records nothing if problem is empty, or is the
// same as in the previous call for that pool.
func (r reportedProblems) report(cluster boundary.Cluster, pool boundary.Ref, problem string) {
	if problem != "" && r[pool.Name] != problem {
		cluster.Record(pool, "Warning", reasonInvalidRanges, problem)
	}
	r[pool.Name] = problem
}
