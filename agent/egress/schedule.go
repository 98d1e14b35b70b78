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

// claim is some addresses from pools that go to one node together.
type claim struct {
	egress *v1beta1.Egress
	ips    []netip.Addr
	open   []netip.Addr // those that no older Egress has
	nodes  []string     // that may hold them, in the order of the hash
	holder string       // as the status says
}

// schedule places the addresses from pools on nodes, "" for those that no node can take. Every agent computes the same
// from the same input: Egresses in order of creation take the node with the best rank that still has room. A rendezvous
// hash (highest random weight: Thaler and Ravishankar 1998) breaks ties, so a node's death moves only what it held.
func schedule(t *state.View, sorted []*v1beta1.Egress, holderOf func(netip.Addr) string) map[netip.Addr]string {
	out := map[netip.Addr]string{}
	used := map[string]int{}
	take := func(c claim, n string) bool {
		if used[n]+len(c.open) > capacity(t, n) {
			return false
		}
		used[n] += len(c.open)
		for _, ip := range c.open {
			out[ip] = n
		}
		return true
	}
	var homeless []claim
	for _, c := range claimsOf(t, sorted, holderOf) {
		// The addresses that stay take their room first, so that no other address displaces them.
		stays := sticky(t) && len(c.nodes) > 0 && ranked(t, c, nil)[0] == c.holder && take(c, c.holder)
		if !stays {
			homeless = append(homeless, c)
		}
	}
	for _, c := range homeless {
		for _, ip := range c.open {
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

// sticky reports whether an address stays with a holder that is as good as any other node.
func sticky(t *state.View) bool { return t.Cfg.NoFailback && !t.Members().HashOnly }

// claimsOf returns the claims of some Egresses, in their order.
func claimsOf(t *state.View, sorted []*v1beta1.Egress, holderOf func(netip.Addr) string) (claims []claim) {
	services := map[string][]string{} // by address, the oldest first
	for _, e := range sorted {
		if serviceip.IsService(e) {
			services[e.Spec.EgressIP] = append(services[e.Spec.EgressIP], e.Name)
		}
	}
	claimed := map[netip.Addr]bool{}
	for _, whole := range sorted {
		for _, e := range partsOf(t, whole) {
			c := claim{egress: e, ips: poolIPs(t, e)}
			c.open = slices.DeleteFunc(slices.Clone(c.ips), func(ip netip.Addr) bool { return claimed[ip] })
			if len(c.open) == 0 {
				continue
			}
			for _, ip := range c.open {
				claimed[ip] = true
				c.holder = cmp.Or(c.holder, holderOf(ip))
			}
			nodes := eligible(t, e)
			if serviceip.IsService(e) {
				nodes = balancing(t, services[e.Spec.EgressIP], nodes)
			}
			c.nodes = preference(c.ips[0], mayHold(t, c.open, nodes))
			claims = append(claims, c)
		}
	}
	return claims
}

// balancing returns those of some nodes that may hold the one address of some Services. Each Service narrows them down
// by its traffic policy, the oldest first. One that would leave no node has no say: it must not take the address from
// the others.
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

// mayHold returns those of some nodes that may hold addresses: what is another node's own, or that of Pods and
// Services, would be lost for them.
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
	return slices.SortedFunc(maps.Values(t.Egresses.All()), older)
}

func older(a, b *v1beta1.Egress) int {
	if c := a.CreationTimestamp.Time.Compare(b.CreationTimestamp.Time); c != 0 {
		return c
	}
	return cmp.Compare(a.Name, b.Name)
}

// eligible returns the members of an Egress's pools, without those that cannot forward.
func eligible(t *state.View, e *v1beta1.Egress) []string {
	return slices.DeleteFunc(membersOf(t, e), func(n string) bool { return unable(t, n) })
}

func unable(t *state.View, node string) bool { return t.Members().Readiness[node] == boundary.Unable }

// membersOf returns the alive nodes that the selectors of all pools pick from which an Egress has addresses, sorted. An
// unset selector picks every node, as the empty one does.
func membersOf(t *state.View, e *v1beta1.Egress) []string {
	names := slices.DeleteFunc(slices.Clone(t.Members().Alive),
		func(n string) bool { return t.NodeTraits.Get(n) == nil || t.NodeTraits.Get(n).Windows() })
	return selectedOf(t, e, names)
}

// selectedOf returns those of some nodes that the selectors of all these pools pick.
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

// preference orders nodes for an address, the most preferred first.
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

// capacity returns how many Egress IPs a node takes. An annotation that is not a number from 0 to config.MaxMarks
// is ignored.
func capacity(t *state.View, name string) int {
	if i, err := strconv.Atoi(t.NodeTraits.Get(name).MaxEgressIPs); err == nil && i >= 0 && i <= config.MaxMarks {
		return i
	}
	return t.Cfg.MaxEgressIPsPerNode
}
