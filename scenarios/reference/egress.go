package reference

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"towtank/agent/apis/crd/v1beta1"
)

// Leaving says how new connections of a Pod may leave the cluster.
type Leaving struct {
	// IPs are the Egress IPs that they may carry; more than one if the Egress has several of the family, or if it is
	// Undecided which Egress is effective.
	IPs       []netip.Addr
	Undecided bool
	// Plain is set if they may carry the address of the Pod's node.
	Plain bool
	// Egress names what decides, "" if nothing does.
	Egress string
	// Awaited is set if an Egress picks the Pod and its group does not have it yet, or if a strict Egress lacks an
	// address: connections may wait.
	Awaited bool
}

// LeavesFor is Leaves for a destination, to which no Egress may apply.
func (v *View) LeavesFor(pod string, to netip.Addr) Leaving {
	if inPrefixes(v.Options.ExceptCIDRs, to) || to.IsLinkLocalUnicast() {
		return Leaving{Plain: true}
	}
	matching := slices.DeleteFunc(v.egressesByAge(), func(e *v1beta1.Egress) bool { return matchLength(e, to) < 0 })
	slices.SortStableFunc(matching, func(a, b *v1beta1.Egress) int { return matchLength(b, to) - matchLength(a, to) })
	return v.leavingByFirstMatch(matching, pod, to.Is6())
}

// matchLength returns the length of the longest network of an Egress that has an address, or -1 if none has it.
func matchLength(e *v1beta1.Egress, to netip.Addr) int {
	if len(e.Spec.To) == 0 {
		return 0
	}
	has := func(cidr string) bool {
		p, err := netip.ParsePrefix(cidr)
		return err == nil && p.Contains(to)
	}
	longest := -1
	for _, d := range e.Spec.To {
		if has(d.CIDR) && !slices.ContainsFunc(d.Except, has) {
			longest = max(longest, netip.MustParsePrefix(d.CIDR).Bits())
		}
	}
	return longest
}

// Leaves says how new connections of a Pod of this node may leave the cluster, to any destination: with the address of
// the oldest Egress that selects it and has one, or with the node's own if there is none. The addresses of Egresses for
// some destinations are possible as well.
func (v *View) Leaves(pod string, v6 bool) Leaving {
	all := v.egressesByAge()
	limited := func(e *v1beta1.Egress) bool { return len(e.Spec.To) > 0 }
	out := v.leavingByFirstMatch(slices.DeleteFunc(slices.Clone(all), limited), pod, v6)
	for i, e := range all {
		if limited(e) {
			some := v.leavingByFirstMatch(all[i:i+1], pod, v6)
			out.IPs, out.Egress = append(out.IPs, some.IPs...), cmp.Or(out.Egress, some.Egress)
			out.Awaited = out.Awaited || some.Awaited
			out.Undecided = out.Undecided || len(some.IPs) > 0
		}
	}
	return out
}

// leavingByFirstMatch has the first of some Egresses decide that selects a Pod and has an address.
func (v *View) leavingByFirstMatch(egresses []*v1beta1.Egress, pod string, v6 bool) Leaving {
	var out Leaving
	var fates map[netip.Addr]Place // of addresses from pools, once one is in question
	for _, e := range egresses {
		selected := v.selects(e, pod)
		if !selected && (v.Groups == nil || !v.Picks(e, pod)) {
			continue
		}
		ips := slices.DeleteFunc(v.AddressesOf(e), func(ip netip.Addr) bool { return ip.Is6() != v6 })
		unallocated := slices.ContainsFunc(requestedIPs(e), func(w requestedIP) bool { return w.ip == "" && w.pool != "" })
		if v.Options.StrictEgress && unallocated && len(ips) == 0 {
			return Leaving{Egress: e.Name, Awaited: true}
		}
		if !selected {
			out.Awaited = out.Awaited || len(ips) > 0
			continue
		}
		anyPlaced := false
		for _, ip := range ips {
			fate := Placed
			if HasFromPool(e, ip) && !v.Options.StrictEgress {
				if fates == nil {
					fates = v.Schedule()
				}
				fate = fates[ip].Fate
			}
			if fate == Unplaced && !v.waitsForUnableNode(e) {
				continue
			}
			if out.Egress == "" {
				out.Egress = e.Name
			}
			out.Undecided = out.Undecided || out.Egress != e.Name
			out.IPs = append(out.IPs, ip)
			anyPlaced = anyPlaced || fate == Placed
		}
		if anyPlaced {
			return out
		}
	}
	out.Plain = true
	return out
}

// waitsForUnableNode reports whether a pool of an Egress selects a node that cannot forward. Pods wait for such a node, even if
// the node has no room for the address.
func (v *View) waitsForUnableNode(e *v1beta1.Egress) bool {
	return slices.ContainsFunc(v.Unable, func(name string) bool {
		n := v.Nodes[name]
		selects := func(w requestedIP) bool { return v.allPoolsSelect([]string{w.pool}, n) }
		return n != nil && slices.ContainsFunc(requestedIPs(e), selects)
	})
}

func (v *View) egressesByAge() []*v1beta1.Egress {
	return slices.SortedFunc(maps.Values(v.Egresses), func(a, b *v1beta1.Egress) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
	})
}

// AddressesOf returns the addresses that an Egress has: given by the user, or filled in from its pools. One of a family
// that Pods do not have is for nobody.
func (v *View) AddressesOf(e *v1beta1.Egress) []netip.Addr {
	var out []netip.Addr
	for _, a := range requestedIPs(e) {
		if ip, err := netip.ParseAddr(a.ip); err == nil && v.podsHaveFamily(ip.Is6()) {
			out = append(out, ip)
		}
	}
	return out
}

// Picks reports whether the selectors of an Egress pick a Pod of the View, whatever groups there are.
func (v *View) Picks(e *v1beta1.Egress, key string) bool {
	plain := *v
	plain.Groups = nil
	return plain.selects(e, key)
}

// selects reports whether an Egress applies to a Pod of this node. Pods that ended, and those that use
// their node's network, are not selected; neither is anything by an Egress without selectors.
func (v *View) selects(e *v1beta1.Egress, key string) bool {
	pod := v.Pods[key]
	to := e.Spec.AppliedTo
	if pod == nil || pod.Spec.HostNetwork || pod.Status.Phase == corev1.PodSucceeded ||
		pod.Status.Phase == corev1.PodFailed {
		return false
	}
	if v.Groups != nil {
		g := v.Groups[e.Name]
		return g != nil &&
			slices.ContainsFunc(g.OwnerReferences, func(r metav1.OwnerReference) bool { return r.UID == e.UID }) &&
			slices.Contains(g.GroupMembers,
				v1beta1.GroupMember{Pod: v1beta1.PodReference{Namespace: pod.Namespace, Name: pod.Name}})
	}
	if to.PodSelector == nil && to.NamespaceSelector == nil {
		return false
	}
	if to.PodSelector != nil && !matches(to.PodSelector, pod.Labels) {
		return false
	}
	if to.NamespaceSelector == nil {
		return true
	}
	ns, _, _ := strings.Cut(key, "/")
	return v.Namespaces[ns] != nil && matches(to.NamespaceSelector, v.Namespaces[ns].Labels)
}

func matches(s *metav1.LabelSelector, l map[string]string) bool {
	if len(s.MatchExpressions) == 0 { // most have none, and this is asked for each event that a node is told
		for k, v := range s.MatchLabels {
			if have, ok := l[k]; !ok || have != v {
				return false
			}
		}
		return true
	}
	sel, err := metav1.LabelSelectorAsSelector(s)
	return err == nil && sel.Matches(labels.Set(l))
}

// Fate says whether an address from a pool is on a node.
type Fate int

// The fates. Which node takes which address is not decided here, so that of several pools that share
// nodes without room for all it may be open who gets none.
const (
	Unplaced Fate = iota
	Placed
	Open
)

// Place is what is known of where an address from a pool is.
type Place struct {
	Fate  Fate
	Nodes []string // that may hold it, sorted
}

// maxIPsAnnotation sets how many Egress IPs one node takes (Antrea's name).
const maxIPsAnnotation = "node.antrea.io/max-egress-ips"

// placementRequest is the addresses from pools that an Egress or a Service has.
type placementRequest struct {
	ips     []netip.Addr
	pools   []string // where each is from
	created metav1.Time
	name    string
	service *corev1.Service // nil: an Egress
}

// placementRequests returns the addresses from pools, those of the oldest objects first.
func (v *View) placementRequests() []placementRequest {
	var out []placementRequest
	for _, e := range v.Egresses { //determinism:ignore the claims are sorted below
		c := placementRequest{created: e.CreationTimestamp, name: e.Name}
		for _, a := range requestedIPs(e) {
			if ip, err := netip.ParseAddr(a.ip); err == nil && a.pool != "" && v.podsHaveFamily(ip.Is6()) {
				c.ips = append(c.ips, ip)
				c.pools = append(c.pools, a.pool)
			}
		}
		if v.poolsShareNode(c.pools) {
			out = append(out, c)
			continue
		}
		for i := range c.ips {
			out = append(out, placementRequest{ips: c.ips[i : i+1], pools: c.pools[i : i+1], created: c.created, name: c.name})
		}
	}
	for key, s := range v.Services {
		if ip, pool := BalancerOf(s); ip.IsValid() && v.podsHaveFamily(ip.Is6()) {
			out = append(out, placementRequest{[]netip.Addr{ip}, []string{pool}, s.CreationTimestamp, key, s})
		}
	}
	slices.SortStableFunc(out, func(a, b placementRequest) int {
		return cmp.Or(a.created.Compare(b.created.Time), strings.Compare(a.name, b.name))
	})
	return out
}

// poolsShareNode reports whether some pools all select one Node, be it alive or not.
func (v *View) poolsShareNode(pools []string) bool {
	for _, n := range v.Nodes { //determinism:ignore it is an or
		if len(pools) < 2 || v.allPoolsSelect(pools, n) {
			return true
		}
	}
	return false
}

func (v *View) allPoolsSelect(pools []string, n *corev1.Node) bool {
	return !slices.ContainsFunc(pools, func(pool string) bool {
		p := v.Pools[pool]
		return p == nil || !matches(&p.Spec.NodeSelector, n.Labels)
	})
}

// IsSplit reports whether each address of an Egress has a holder of its own.
func (v *View) IsSplit(e *v1beta1.Egress) bool {
	var pools []string
	for _, w := range requestedIPs(e) {
		if ip, err := netip.ParseAddr(w.ip); err == nil && w.pool != "" && v.podsHaveFamily(ip.Is6()) {
			pools = append(pools, w.pool)
		}
	}
	return !v.poolsShareNode(slices.Compact(pools))
}

// BalancerOf returns the address that the nodes are to hold for a Service, and its pool; an invalid one if there is none.
// Without the condition, the address is another balancer's.
func BalancerOf(s *corev1.Service) (ip netip.Addr, pool string) {
	pool = s.Annotations["service.antrea.io/external-ip-pool"]
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer || pool == "" || len(s.Status.LoadBalancer.Ingress) == 0 ||
		!slices.ContainsFunc(s.Status.Conditions, func(c metav1.Condition) bool {
			return c.Type == string(v1beta1.IPAllocated) && c.Status == metav1.ConditionTrue
		}) {
		return netip.Addr{}, ""
	}
	ip, _ = netip.ParseAddr(s.Status.LoadBalancer.Ingress[0].IP)
	return ip, pool
}

// nodesWithEndpoints returns those of some nodes that may hold the address of a claim: for a Service with externalTrafficPolicy Local
// those with an endpoint that is used.
func (v *View) nodesWithEndpoints(c placementRequest, nodes []string) []string {
	if c.service == nil || c.service.Spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal {
		return nodes
	}
	var ready, terminating []string
	for _, slice := range v.Slices[c.name] {
		for _, e := range slice.Endpoints {
			switch {
			case e.NodeName == nil || !slices.Contains(nodes, *e.NodeName):
			case ptr.Deref(e.Conditions.Ready, true):
				ready = append(ready, *e.NodeName)
			case ptr.Deref(e.Conditions.Serving, true) && ptr.Deref(e.Conditions.Terminating, false):
				terminating = append(terminating, *e.NodeName)
			}
		}
	}
	slices.Sort(ready)
	slices.Sort(terminating)
	if len(ready) == 0 {
		ready = terminating
	}
	return slices.Compact(ready)
}

// nodesForSharedIP is with for an address that Services may share: it is where the oldest that can be served is served, and the
// younger ones as far as that allows.
func (v *View) nodesForSharedIP(c placementRequest, all []placementRequest, nodes []string) []string {
	if c.service == nil {
		return nodes
	}
	served := false
	for _, o := range all {
		if o.service == nil || o.ips[0] != c.ips[0] {
			continue
		}
		if fewer := v.nodesWithEndpoints(o, nodes); len(fewer) > 0 {
			nodes = fewer
			served = true
		}
	}
	if !served {
		return nil
	}
	return nodes
}

// Schedule says for every address from a pool whether a node holds it: the oldest objects get a place
// first, on any alive node that their pools select and that has room for all of theirs. An address counts once.
func (v *View) Schedule() map[netip.Addr]Place {
	out := map[netip.Addr]Place{}
	// older are the node sets of the addresses that were placed, or may have been, in order.
	type placement struct {
		nodes   []string
		certain bool
	}
	var older []placement
	all := v.placementRequests()
	total := 0
	for _, c := range all {
		total += len(c.ips)
	}
	for _, c := range all {
		ips := slices.DeleteFunc(slices.Clone(c.ips), func(ip netip.Addr) bool { _, done := out[ip]; return done })
		if len(ips) == 0 {
			continue
		}
		nodes := slices.DeleteFunc(v.nodesForSharedIP(c, all, v.eligibleNodes(c.pools)), func(node string) bool {
			return slices.ContainsFunc(ips, func(ip netip.Addr) bool { return v.Belongs(ip, node) })
		})
		// filled is how many addresses of others it takes at least until no node has room for all of these.
		room := 0
		neededToFill := 0
		minUsed := 0
		maxUsed := 0
		for _, n := range nodes {
			room += v.Capacity(n)
			neededToFill += max(v.Capacity(n)-len(ips)+1, 0)
		}
		for _, t := range older {
			if slices.ContainsFunc(t.nodes, func(n string) bool { return slices.Contains(nodes, n) }) {
				maxUsed++
			}
			if t.certain && !slices.ContainsFunc(t.nodes, func(n string) bool { return !slices.Contains(nodes, n) }) {
				minUsed++
			}
		}
		if v.Options.NoFailback || v.Unready { // younger addresses may have been there first
			minUsed = 0
			maxUsed = total - len(c.ips)
		}
		p := Place{Fate: Open, Nodes: nodes}
		switch {
		case neededToFill > maxUsed:
			p.Fate = Placed
		case neededToFill == 0 || room-minUsed < len(ips):
			p.Fate = Unplaced
			p.Nodes = nil
		}
		for _, ip := range ips {
			out[ip] = p
			if p.Fate != Unplaced {
				older = append(older, placement{nodes, p.Fate == Placed})
			}
		}
	}
	return out
}

// Belongs reports whether an address is the cluster's own, so that a node may not hold it for anybody: another node
// is reached by it, or it is in a Pod network or in that of the Services.
func (v *View) Belongs(ip netip.Addr, node string) bool {
	other := false
	for name, n := range v.Nodes { //determinism:ignore it is an or
		if transport(n, ip.Is6()) == ip {
			if name == node {
				return false
			}
			other = true
		}
	}
	return other || v.nodeOfPodAddress(ip) != "" || inPrefixes(v.Options.ServiceCIDRs, ip)
}

// eligibleNodes returns the alive nodes that all of some pools select and that take any address, sorted.
func (v *View) eligibleNodes(pools []string) []string {
	var out []string
	for _, name := range v.Alive {
		n := v.Nodes[name]
		if n == nil || n.Labels[corev1.LabelOSStable] == "windows" || v.Capacity(name) == 0 {
			continue
		}
		if v.allPoolsSelect(pools, n) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// Capacity is how many Egress IPs from pools a node takes; an annotation that is no number from 0 to 8191
// does not count.
func (v *View) Capacity(node string) int {
	if n := v.Nodes[node]; n != nil {
		if i, err := strconv.Atoi(n.Annotations[maxIPsAnnotation]); err == nil && i >= 0 && i <= 8191 {
			return i
		}
	}
	return v.Options.MaxEgressIPsPerNode
}
