package egress

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/serviceip"
	"towtank/agent/tables"
)

// maxIPsAnnotation overrides maxEgressIPsPerNode on one node; the name is Antrea's.
const maxIPsAnnotation = "node.antrea.io/max-egress-ips"

// schedule places the IPs of all Egresses with a pool on the alive nodes, "" for those that no node can take. Every
// agent computes the same from the same input: Egresses in order of creation take the first node of their preference
// that still has room for all their addresses. The preference is a rendezvous hash (highest random weight: Thaler and
// Ravishankar 1998), so that a node's death moves only what it held.
func schedule(t *tables.Tables) map[netip.Addr]string {
	out := map[netip.Addr]string{}
	used := map[string]int{}
	sorted := sortedEgresses(t)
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
func balancing(t *tables.Tables, services, nodes []string) []string {
	if t.EarlierRelease {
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
func mayHold(t *tables.Tables, ips []netip.Addr, nodes []string) []string {
	for _, ip := range ips {
		if t.OwnAddress(ip, "") != "" {
			nodes = slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return t.OwnAddress(ip, n) != "" })
		}
	}
	return nodes
}

// source is an address of an Egress.
type source struct {
	ip   netip.Addr
	pool string // "" if it is static
}

// sourcesOf returns the addresses that an Egress has: given by the user, or filled in from their pools. Those of a
// family that Pods have no addresses of are on no node, and do not keep the others from being used.
func sourcesOf(t *tables.Tables, e *v1beta1.Egress) []source {
	return slices.DeleteFunc(allSourcesOf(e), func(s source) bool {
		_, family := t.Cfg.Gateway(s.ip.Is6())
		return !family
	})
}

func allSourcesOf(e *v1beta1.Egress) []source {
	var out []source
	for _, a := range e.Spec.Addresses() {
		ip, err := boundary.ParseAddr(a.IP)
		if err == nil && !slices.ContainsFunc(out, func(s source) bool { return s.ip == ip }) {
			out = append(out, source{ip, a.Pool})
		}
	}
	return out
}

// notUsed says which addresses of an Egress are of a family that Pods have no addresses of, "" if there are none.
func notUsed(t *tables.Tables, e *v1beta1.Egress) string {
	var out []netip.Addr
	for _, s := range allSourcesOf(e) {
		if _, family := t.Cfg.Gateway(s.ip.Is6()); !family {
			out = append(out, s.ip)
		}
	}
	switch {
	case len(out) == 0:
		return ""
	case out[0].Is6():
		return join(out) + ": Pods have no IPv6 addresses"
	}
	return join(out) + ": Pods have no IPv4 addresses"
}

// poolIPs returns the addresses of an Egress that are placed by the schedule.
func poolIPs(t *tables.Tables, e *v1beta1.Egress) []netip.Addr {
	var out []netip.Addr
	for _, s := range sourcesOf(t, e) {
		if s.pool != "" {
			out = append(out, s.ip)
		}
	}
	return out
}

// sortedEgresses returns all Egresses, the oldest first, then by name.
func sortedEgresses(t *tables.Tables) []*v1beta1.Egress {
	list := make([]*v1beta1.Egress, 0, len(t.Egresses))
	for _, e := range t.Egresses {
		list = append(list, e)
	}
	slices.SortFunc(list, older)
	return list
}

func older(a, b *v1beta1.Egress) int {
	if c := a.CreationTimestamp.Time.Compare(b.CreationTimestamp.Time); c != 0 {
		return c
	}
	return cmp.Compare(a.Name, b.Name)
}

// eligible returns the alive nodes that the selectors of all pools pick from which an Egress has addresses, sorted. An
// unset selector picks every node, as the empty one does.
func eligible(t *tables.Tables, e *v1beta1.Egress) []string {
	names := slices.DeleteFunc(slices.Clone(t.Alive),
		func(n string) bool { return t.Nodes[n] == nil || isWindows(t.Nodes[n]) })
	return selectedOf(t, e, names)
}

// selectedOf returns those of some nodes that the selectors of all these pools pick.
func selectedOf(t *tables.Tables, e *v1beta1.Egress, names []string) []string {
	names = slices.Clone(names)
	for _, s := range sourcesOf(t, e) {
		if s.pool == "" {
			continue
		}
		pool := t.Pools[s.pool]
		if pool == nil {
			return nil
		}
		sel, err := metav1.LabelSelectorAsSelector(&pool.Spec.NodeSelector)
		if err != nil {
			return nil
		}
		names = slices.DeleteFunc(names, func(n string) bool { return !sel.Matches(labels.Set(t.Nodes[n].Labels)) })
	}
	return names
}

func isWindows(n *corev1.Node) bool { return n.Labels[corev1.LabelOSStable] == "windows" }

// preference orders nodes for an address, the most preferred first.
func preference(ip netip.Addr, nodes []string) []string {
	out := slices.Clone(nodes)
	weights := make(map[string]uint64, len(out))
	for _, n := range out {
		weights[n] = tables.Weight(ip.String(), n)
	}
	slices.SortFunc(out, func(a, b string) int {
		if c := cmp.Compare(weights[b], weights[a]); c != 0 {
			return c
		}
		return cmp.Compare(a, b)
	})
	return out
}

// nodeCondition begins the type of the conditions by which nodes influence the schedule: in its condition Node/NAME of
// an Egress, a node says that it should be preferred for the address, or passed over.
const nodeCondition = v1beta1.NodeCondition

// How the schedule ranks nodes for an address, the best first.
const (
	rankPresent = iota // the address is on the node already: somebody put it there by hand
	rankNeutral
	rankCordoned // the node is to be emptied: `kubectl drain` marks it as unschedulable first
	rankRefused  // the node tried to hold the address and could not
)

// standing returns the rank of a node for the addresses of an Egress, and for rankRefused when the node said so last.
func standing(conditions []v1beta1.EgressCondition, ips []netip.Addr, node string) (rank int, refused time.Time) {
	for _, c := range conditions {
		of := func(ip netip.Addr) bool { return strings.HasPrefix(c.Message, ip.String()+" ") }
		if c.Type != nodeCondition+v1beta1.EgressConditionType(node) || !slices.ContainsFunc(ips, of) {
			continue // of an address that it had
		}
		if c.Status == corev1.ConditionTrue {
			return rankPresent, time.Time{}
		}
		return rankRefused, c.LastTransitionTime.Time
	}
	return rankNeutral, time.Time{}
}

// byStanding puts nodes that have an address by hand first, then those that are not cordoned, and those that could not
// hold it last: of these first the one that said so longest ago, which may be able to by now.
func byStanding(t *tables.Tables, e *v1beta1.Egress, ips []netip.Addr, nodes []string) []string {
	if t.FirstRelease {
		return nodes
	}
	rank := func(node string) (int, time.Time) {
		rank, refused := standing(e.Status.Conditions, ips, node)
		if rank == rankNeutral && t.Nodes[node].Spec.Unschedulable {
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

func sameStandings(a, b *v1beta1.Egress) bool {
	ofNodes := func(e *v1beta1.Egress) []v1beta1.EgressCondition {
		return slices.DeleteFunc(slices.Clone(e.Status.Conditions),
			func(c v1beta1.EgressCondition) bool { return !strings.HasPrefix(string(c.Type), nodeCondition) })
	}
	return slices.Equal(ofNodes(a), ofNodes(b))
}

// capacity returns how many Egress IPs a node takes. An annotation that is not a number from 0 to config.MaxMarks
// is ignored.
func capacity(t *tables.Tables, name string) int {
	limit := t.Cfg.MaxEgressIPsPerNode
	if n := t.Nodes[name]; n != nil {
		if v, ok := n.Annotations[maxIPsAnnotation]; ok {
			if i, err := strconv.Atoi(v); err == nil && i >= 0 && i <= config.MaxMarks {
				limit = i
			}
		}
	}
	return limit
}
