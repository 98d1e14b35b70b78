package egress

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/state"
	"towtank/agent/serviceip"
)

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
func schedule(t *state.View, sorted []*v1beta1.Egress, holderOf func(netip.Addr) string) map[netip.Addr]string {
	out := map[netip.Addr]string{}
	used := map[string]int{}
	take := func(c placementRequest, n string) bool {
		if used[n]+len(c.unshared) > capacity(t, n) {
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
		stays := isSticky(t) && len(c.nodes) > 0 && ranked(t, c, nil)[0] == c.holder && take(c, c.holder)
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
func isSticky(t *state.View) bool { return t.Cfg.NoFailback && !t.Members().HashOnly }

// placementRequests groups the pool addresses of the given Egresses into requests, each of which must be placed on one
// node. The Egresses must be sorted oldest first, and the requests keep that order. An address that several Egresses
// share is placed by the request of the oldest.
func placementRequests(t *state.View, sorted []*v1beta1.Egress,
	holderOf func(netip.Addr) string) (requests []placementRequest) {
	services := map[string][]string{} // by address, the oldest first
	for _, e := range sorted {
		if serviceip.IsService(e) {
			services[e.Spec.EgressIP] = append(services[e.Spec.EgressIP], e.Name)
		}
	}
	requested := map[netip.Addr]bool{}
	for _, whole := range sorted {
		for _, e := range partsOf(t, whole) {
			c := placementRequest{egress: e, ips: poolIPs(t, e)}
			c.unshared = slices.DeleteFunc(slices.Clone(c.ips), func(ip netip.Addr) bool { return requested[ip] })
			if len(c.unshared) == 0 {
				continue
			}
			for _, ip := range c.unshared {
				requested[ip] = true
				c.holder = cmp.Or(c.holder, holderOf(ip))
			}
			nodes := eligible(t, e)
			if serviceip.IsService(e) {
				nodes = balancing(t, services[e.Spec.EgressIP], nodes)
			}
			c.nodes = preference(c.ips[0], mayHold(t, c.unshared, nodes))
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

func compareAge(a, b *v1beta1.Egress) int {
	if c := a.CreationTimestamp.Time.Compare(b.CreationTimestamp.Time); c != 0 {
		return c
	}
	return cmp.Compare(a.Name, b.Name)
}

// eligible returns the sorted live nodes that the Egress's pools select and that can forward traffic. It omits Windows
// nodes.
func eligible(t *state.View, e *v1beta1.Egress) []string {
	return slices.DeleteFunc(membersOf(t, e), func(n string) bool { return cannotForward(t, n) })
}

func cannotForward(t *state.View, node string) bool {
	return t.Members().Readiness[node] == boundary.Unable
}

// membersOf returns the sorted live nodes that match the node selectors of all pools from which the Egress has
// addresses. It omits Windows nodes. An unset selector matches every node, like an empty one.
func membersOf(t *state.View, e *v1beta1.Egress) []string {
	names := slices.DeleteFunc(slices.Clone(t.Members().Alive),
		func(n string) bool { return t.NodeTraits.Get(n) == nil || t.NodeTraits.Get(n).Windows() })
	return selectedOf(t, e, names)
}

// selectedOf returns those of the named nodes that match the node selectors of all pools from which the Egress has
// addresses. It returns nil if a pool does not exist or has an invalid selector.
func selectedOf(t *state.View, e *v1beta1.Egress, names []string) []string {
	names = slices.Clone(names)
	for _, s := range sourcesOf(t, e) {
		if s.pool == "" {
			continue
		}
		pool := t.Pools.Get(s.pool)
		if pool == nil {
			return nil
		}
		sel, err := metav1.LabelSelectorAsSelector(&pool.NodeSelector)
		if err != nil {
			return nil
		}
		names = slices.DeleteFunc(names,
			func(n string) bool { return !sel.Matches(labels.Set(t.NodeTraits.Get(n).Labels)) })
	}
	return names
}

// preference returns the nodes in the rendezvous hash order for an address, the most preferred first.
func preference(ip netip.Addr, nodes []string) []string {
	out := slices.Clone(nodes)
	weights := make(map[string]uint64, len(out))
	for _, n := range out {
		weights[n] = state.Weight(ip.String(), n)
	}
	slices.SortFunc(out, func(a, b string) int {
		if c := cmp.Compare(weights[b], weights[a]); c != 0 {
			return c
		}
		return cmp.Compare(a, b)
	})
	return out
}

// capacity returns the maximum number of Egress IPs on the named node. An annotation on the Node overrides the
// configured MaxEgressIPsPerNode, if it is a number from 0 to config.MaxMarks.
func capacity(t *state.View, name string) int {
	if i, err := strconv.Atoi(t.NodeTraits.Get(name).MaxEgressIPs); err == nil && i >= 0 && i <= config.MaxMarks {
		return i
	}
	return t.Cfg.MaxEgressIPsPerNode
}
