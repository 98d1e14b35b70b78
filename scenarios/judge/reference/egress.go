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
	"towtank/scenarios/judge/reference/egressips"
)

// Leaving describes the source addresses with which new connections of a Pod may leave the cluster.
type Leaving struct {
	// IPs are the Egress IPs that the connections may have as their source. There are several if the Egress has several
	// addresses of the IP family, or if Undecided is set.
	IPs []netip.Addr
	// Undecided is set if the model cannot tell which Egress is effective for a connection.
	Undecided bool
	// Plain is set if the connections may leave without an Egress, with the address of the Pod's node, or with
	// the Pod's own address under Options.NoSNAT.
	Plain bool
	// Egress is the name of the first Egress that may be effective, or "" if there is none.
	Egress string
	// Awaited is set if the connections may be held back for now. That happens if the selectors of an Egress match the
	// Pod but its EgressGroup does not list the Pod yet, or with strictEgress if the Egress has no address yet.
	Awaited bool
}

// LeavesFor returns the source addresses with which a Pod's new connections to the given destination may leave the
// cluster. The Pod is given as namespace/name. Among the Egresses that select the Pod and have a usable address, the
// one with the longest prefix that matches the destination applies. The oldest Egress wins a tie. No Egress applies to
// ExceptCIDRs or to link-local destinations.
func (v *View) LeavesFor(pod string, to netip.Addr) Leaving {
	if inPrefixes(v.Options.ExceptCIDRs, to) || to.IsLinkLocalUnicast() {
		return Leaving{Plain: true}
	}
	matching := slices.DeleteFunc(v.egressesByAge(), func(e *v1beta1.Egress) bool { return matchLength(e, to) < 0 })
	slices.SortStableFunc(matching, func(a, b *v1beta1.Egress) int { return matchLength(b, to) - matchLength(a, to) })
	return v.leavingByFirstMatch(matching, pod, to.Is6())
}

// matchLength returns the prefix length of the most specific CIDR in the Egress's spec.to that matches the destination
// address. A CIDR does not match the addresses in its except list. The result is -1 if no CIDR matches. It is 0 if the
// Egress has no spec.to, and so applies to all destinations.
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

// Leaves returns the source addresses with which a Pod's new connections may leave the cluster, when their destination
// is unknown. The Pod runs on this node, and is given as namespace/name. Its connections use the oldest Egress that
// selects the Pod and has a usable address, or else the node's address. The result also includes the addresses of
// Egresses that apply only to some destinations.
func (v *View) Leaves(pod string, v6 bool) Leaving {
	all := v.egressesByAge()
	limited := func(e *v1beta1.Egress) bool { return len(e.Spec.To) > 0 }
	out := v.leavingByFirstMatch(slices.DeleteFunc(slices.Clone(all), limited), pod, v6)
	for i, e := range all {
		if limited(e) {
			some := v.leavingByFirstMatch(all[i:i+1], pod, v6)
			out.IPs = append(out.IPs, some.IPs...)
			out.Egress = cmp.Or(out.Egress, some.Egress)
			out.Awaited = out.Awaited || some.Awaited
			out.Undecided = out.Undecided || len(some.IPs) > 0
		}
	}
	return out
}

// leavingByFirstMatch returns the source addresses with which a Pod may leave the cluster. It uses the first of the
// given Egresses that selects the Pod and has a usable address. If it is uncertain whether any node has that address,
// the result also includes the later Egresses or the node's own address.
func (v *View) leavingByFirstMatch(egresses []*v1beta1.Egress, pod string, v6 bool) Leaving {
	var out Leaving
	var fates map[netip.Addr]Place // the result of Schedule, computed on first use
	for _, e := range egresses {
		selected := v.selects(e, pod)
		if !selected && (v.Groups == nil || !v.Picks(e, pod)) {
			continue
		}
		ips := slices.DeleteFunc(v.AddressesOf(e), func(ip netip.Addr) bool { return ip.Is6() != v6 })
		awaitsAllocation := func(w v1beta1.EgressAddress) bool { return w.IP == "" && w.Pool != "" }
		unallocated := slices.ContainsFunc(egressips.Requested(e), awaitsAllocation)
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
			if fate == Unplaced && !slices.Contains(v.Claimed, ip) && !v.waitsForUnableNode(e) {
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

// waitsForUnableNode reports whether an ExternalIPPool of Egress e selects a node whose agent runs but cannot forward
// traffic (see View.Unable). The Egress's Pods wait for such a node, even if the node has no capacity for the Egress
// IP.
func (v *View) waitsForUnableNode(e *v1beta1.Egress) bool {
	return slices.ContainsFunc(v.Unable, func(name string) bool {
		n := v.Nodes[name]
		selects := func(w v1beta1.EgressAddress) bool { return v.allPoolsSelect([]string{w.Pool}, n) }
		return n != nil && slices.ContainsFunc(egressips.Requested(e), selects)
	})
}

// egressesByAge returns all Egresses, oldest first. Ties are ordered by name.
func (v *View) egressesByAge() []*v1beta1.Egress {
	return slices.SortedFunc(maps.Values(v.Egresses), func(a, b *v1beta1.Egress) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
	})
}

// AddressesOf returns the Egress IPs in the spec of Egress e, whether static or allocated from a pool. It omits
// addresses of an IP family that Pods do not have, because no Pod can use them.
func (v *View) AddressesOf(e *v1beta1.Egress) []netip.Addr {
	var out []netip.Addr
	for _, a := range egressips.Requested(e) {
		if ip, err := netip.ParseAddr(a.IP); err == nil && v.podsHaveFamily(ip.Is6()) {
			out = append(out, ip)
		}
	}
	return out
}

// Picks reports whether the selectors of Egress e match the Pod whose namespace/name is key. It ignores EgressGroups.
// Only Pods of this node match, and never finished or hostNetwork Pods.
func (v *View) Picks(e *v1beta1.Egress, key string) bool {
	plain := *v
	plain.Groups = nil
	return plain.selects(e, key)
}

// selects reports whether Egress e applies to the Pod of this node whose namespace/name is key. If v.Groups is set, the
// member list of the Egress's EgressGroup decides. Otherwise the Egress's selectors decide, and an Egress without
// selectors selects no Pod. Finished Pods and hostNetwork Pods are never selected.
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
	if len(s.MatchExpressions) == 0 { // fast path: this runs for each event that a node receives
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

// Fate is the reference model's prediction of whether an address from an ExternalIPPool is assigned to any node.
type Fate int

// The values of Fate. The model does not predict which node takes which address. So if several pools share nodes that
// cannot take all addresses, the model may not know which address is left without a node.
const (
	// Unplaced means that no node may hold the address.
	Unplaced Fate = iota
	// Placed means that some node must hold the address.
	Placed
	// Open means that either outcome is correct.
	Open
)

// Place is the reference model's prediction for one address from an ExternalIPPool: whether the address is assigned to
// a node, and which nodes may have it.
type Place struct {
	Fate  Fate
	Nodes []string // the nodes that may hold the address, sorted
}

// maxIPsAnnotation is the Node annotation that limits how many Egress IPs the node holds. The name is Antrea's.
const maxIPsAnnotation = "node.antrea.io/max-egress-ips"

// placementRequest is a set of pool addresses of one Egress or Service that must be placed on the same node.
type placementRequest struct {
	ips     []netip.Addr
	pools   []string // pools[i] is the ExternalIPPool of ips[i]
	created metav1.Time
	name    string
	service *corev1.Service // nil for an Egress
}

// placementRequests returns the ExternalIPPool addresses of all Egresses and Services, grouped into sets that must go
// to the same node. The oldest object comes first. The addresses of an Egress form one set if their pools select a
// common node. Otherwise each address is a set of its own.
func (v *View) placementRequests() []placementRequest {
	var out []placementRequest
	for _, e := range v.Egresses { //determinism:ignore the claims are sorted below
		c := placementRequest{created: e.CreationTimestamp, name: e.Name}
		for _, a := range egressips.Requested(e) {
			if ip, err := netip.ParseAddr(a.IP); err == nil && a.Pool != "" && v.podsHaveFamily(ip.Is6()) {
				c.ips = append(c.ips, ip)
				c.pools = append(c.pools, a.Pool)
			}
		}
		if v.poolsShareNode(c.pools) {
			out = append(out, c)
			continue
		}
		for i := range c.ips {
			single := placementRequest{ips: c.ips[i : i+1], pools: c.pools[i : i+1], created: c.created, name: c.name}
			out = append(out, single)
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

// poolsShareNode reports whether all of the named ExternalIPPools select some common Node, alive or not. With fewer
// than two pools, it only checks that a Node exists.
func (v *View) poolsShareNode(pools []string) bool {
	for _, n := range v.Nodes { //determinism:ignore it is an or
		if len(pools) < 2 || v.allPoolsSelect(pools, n) {
			return true
		}
	}
	return false
}

// allPoolsSelect reports whether each of the named ExternalIPPools exists and has a node selector that matches node n.
func (v *View) allPoolsSelect(pools []string, n *corev1.Node) bool {
	return !slices.ContainsFunc(pools, func(pool string) bool {
		p := v.Pools[pool]
		return p == nil || !matches(&p.Spec.NodeSelector, n.Labels)
	})
}

// IsSplit reports whether Egress e has addresses from several ExternalIPPools that select no common node. Each address
// of such an Egress is assigned to a node separately.
func (v *View) IsSplit(e *v1beta1.Egress) bool {
	var pools []string
	for _, w := range egressips.Requested(e) {
		if ip, err := netip.ParseAddr(w.IP); err == nil && w.Pool != "" && v.podsHaveFamily(ip.Is6()) {
			pools = append(pools, w.Pool)
		}
	}
	return !v.poolsShareNode(slices.Compact(pools))
}

// BalancerOf returns the load balancer IP that a node should hold for Service s, and the name of its ExternalIPPool. It
// returns the zero Addr if there is none. The Service must have the condition IPAllocated; without it, the address
// belongs to another load balancer implementation.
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

// nodesWithEndpoints narrows the given nodes to those that may be assigned the address of request c. For a Service with
// externalTrafficPolicy Local, it keeps the nodes with a ready endpoint. If there are none, it keeps the nodes with a
// terminating endpoint that still serves. For any other Service or an Egress, it keeps all nodes.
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

// nodesForSharedIP narrows the given nodes to those that may be assigned the address of request c, which several
// Services may share. Each of these Services, oldest first, narrows the list with nodesWithEndpoints. A Service that
// would leave no node is ignored, and the result is nil if that is true of all of them. For an Egress, the nodes are
// returned unchanged.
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

// Schedule predicts, for the ExternalIPPool addresses of Egresses and Services, whether each address is assigned to a
// node, and which nodes may have it. The addresses of the oldest objects are placed first. An address can go only to a
// live node that its pool selects and that has enough capacity. An address that several objects share is counted once.
func (v *View) Schedule() map[netip.Addr]Place {
	out := map[netip.Addr]Place{}
	// A placement records the candidate nodes of an older address that was placed (certain), or may have been.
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
		// neededToFill is the least number of other addresses that could leave no node with room for all of ips.
		// minUsed and maxUsed bound how many other addresses the nodes hold.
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
		if !v.Options.Failback || v.Unready { // younger addresses may have been placed first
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

// Belongs reports whether the cluster already uses the address ip, so that the named node must not take it for an
// Egress or a Service. That is so if ip is another node's transport address or first InternalIP, or lies in a Pod
// CIDR or a Service CIDR. It returns false for the named node's own transport address.
func (v *View) Belongs(ip netip.Addr, node string) bool {
	other := false
	for name, n := range v.Nodes { //determinism:ignore it is an or
		if transport(n, ip.Is6()) == ip || internalIP(n, ip.Is6()) == ip {
			if name == node {
				return false
			}
			other = true
		}
	}
	return other || v.nodeOfPodAddress(ip) != "" || inPrefixes(v.Options.ServiceCIDRs, ip)
}

// eligibleNodes returns the sorted names of the live nodes that all of the named ExternalIPPools select. It omits
// Windows nodes, and nodes whose limit for pool addresses is zero.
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

// Capacity returns the maximum number of ExternalIPPool addresses that the named node may be assigned. That is the
// value of the node's max-egress-ips annotation if it is a number from 0 to 8191, and otherwise
// Options.MaxEgressIPsPerNode.
func (v *View) Capacity(node string) int {
	if n := v.Nodes[node]; n != nil {
		if i, err := strconv.Atoi(n.Annotations[maxIPsAnnotation]); err == nil && i >= 0 && i <= 8191 {
			return i
		}
	}
	return v.Options.MaxEgressIPsPerNode
}
