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
	"towtank/agent/config"
	"towtank/agent/internal/state"
	"towtank/agent/serviceip"
)

// schedule places the IPs of all Egresses with a pool on the alive nodes, "" for those that no node can take. Every
// agent computes the same from the same input: Egresses in order of creation take the first node of their preference
// that still has room for all their addresses. The preference is a rendezvous hash (highest random weight: Thaler and
// Ravishankar 1998), so that a node's death moves only what it held.
func schedule(t *state.View, sorted []*v1beta1.Egress) map[netip.Addr]string {
	out := map[netip.Addr]string{}
	used := map[string]int{}
	services := map[string][]string{} // by address, the oldest first
	for _, e := range sorted {
		if serviceip.IsService(e) {
			services[e.Spec.EgressIP] = append(services[e.Spec.EgressIP], e.Name)
		}
	}
	for _, e := range sorted {
		ips := poolIPs(t, e)
		placed := func(ip netip.Addr) bool { _, done := out[ip]; return done }
		open := slices.DeleteFunc(slices.Clone(ips), placed) // the others are an older Egress', too
		if len(open) == 0 {
			continue
		}
		node := ""
		nodes := eligible(t, e)
		if serviceip.IsService(e) {
			nodes = balancing(t, services[e.Spec.EgressIP], nodes)
		}
		nodes = preference(ips[0], mayHold(t, open, nodes))
		for _, ip := range ips { // a node that has one of them for an older Egress comes first
			if i := slices.Index(nodes, out[ip]); i > 0 {
				nodes = slices.Insert(slices.Delete(nodes, i, i+1), 0, out[ip])
			}
		}
		for _, n := range byStanding(t, e, ips, nodes) {
			if used[n]+len(open) <= capacity(t, n) {
				node = n
				used[n] += len(open)
				break
			}
		}
		for _, ip := range open {
			out[ip] = node
		}
	}
	return out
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
			nodes, out = left, left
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

// eligible returns the alive nodes that the selectors of all pools pick from which an Egress has addresses, sorted. An
// unset selector picks every node, as the empty one does.
func eligible(t *state.View, e *v1beta1.Egress) []string {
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
