package check

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/reference"
	"towtank/sim/kube"
)

// holders returns which nodes hold an address of an Egress, by address. One that is the cluster's own may be on a node,
// and not for the Egress.
func (c *Common) holders() map[netip.Addr][]string {
	out := map[netip.Addr][]string{}
	told := c.Told(c.State()[0].Name)
	for _, o := range c.list(kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		for _, ip := range told.AddressesOf(eg) {
			h := slices.DeleteFunc(c.Holders(ip), func(node string) bool {
				if reference.HasFromPool(eg, ip) {
					return told.HasItself(node, ip) && !slices.Contains(told.Schedule()[ip].Nodes, node)
				}
				return told.Belongs(ip, node)
			})
			if out[ip] == nil && len(h) > 0 {
				out[ip] = h
			}
		}
	}
	for _, o := range c.list(kube.KindService) {
		if ip, _ := reference.BalancerOf(o.(*corev1.Service)); ip.IsValid() && out[ip] == nil {
			if h := c.Holders(ip); len(h) > 0 {
				out[ip] = h
			}
		}
	}
	return out
}

// Quiet reports whether every node is quiet, and knows who is alive.
func (c *Common) Quiet() bool {
	return c.MembersSettled() && !slices.ContainsFunc(c.State(), func(n NodeState) bool { return n.Unquiet != "" })
}

// egressHolders checks who holds the Egress IPs of pools (invariant 3): of nodes that are quiet, at most one; if all
// are, exactly one if it has a place, which the status names.
func (c *Common) egressHolders() []Result {
	nodes := c.State()
	if !c.MembersSettled() || len(nodes) == 0 {
		return nil
	}
	allQuiet := c.Quiet()
	survivorsQuiet := !nodes[0].Off &&
		!slices.ContainsFunc(nodes, func(n NodeState) bool { return n.Unquiet != "" && !n.Off })
	told := c.Told(nodes[0].Name)
	places := told.Schedule()
	holders := c.holders()
	var out []Result
	fail := func(format string, args ...any) {
		out = append(out, Result{ID: 3, Detail: fmt.Sprintf(format, args...)})
	}
	for _, ip := range slices.SortedFunc(maps.Keys(places), netip.Addr.Compare) {
		c.count++
		held := holders[ip]
		running := slices.DeleteFunc(slices.Clone(held), func(name string) bool {
			return slices.ContainsFunc(nodes, func(n NodeState) bool { return n.Name == name && n.UnquietHost != "" })
		})
		if len(running) > 1 {
			fail("Egress IP %s is on %s", ip, strings.Join(running, " and "))
			continue
		}
		if !allQuiet {
			if survivorsQuiet && places[ip].Fate == reference.Placed && len(held) == 0 {
				fail("Egress IP %s is on no node, though only nodes that are off are not quiet", ip)
			}
			continue
		}
		switch p := places[ip]; {
		case p.Fate == reference.Placed && len(held) == 0:
			fail("Egress IP %s is on no node; %s could hold it", ip, strings.Join(p.Nodes, ", "))
		case p.Fate == reference.Unplaced && len(held) > 0:
			fail("Egress IP %s is on %s, where it has no place", ip, held[0])
		case len(held) == 1 && !slices.Contains(p.Nodes, held[0]):
			fail("Egress IP %s is on %s; its pool selects %s", ip, held[0], strings.Join(p.Nodes, ", "))
		}
	}
	if allQuiet {
		c.cordoned(told, places, holders, fail)
		if !told.Options.NoFailback {
			evenlySpread(told, places, holders, fail)
		}
		c.statuses(holders, fail)
		c.groups(fail)
	}
	return out
}

// cordoned checks that no node that is cordoned holds the address of an Egress while another one has room for it. If
// nodes have said that they cannot hold it, nothing is checked.
func (c *Common) cordoned(told *reference.View, places map[netip.Addr]reference.Place, holders map[netip.Addr][]string,
	fail func(string, ...any)) {
	held := map[string]int{}
	for _, names := range holders {
		for _, n := range names {
			held[n]++
		}
	}
	for _, o := range c.list(kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		ips := told.AddressesOf(eg)
		if len(ips) == 0 || len(holders[ips[0]]) != 1 || slices.ContainsFunc(eg.Status.Conditions, isOfNode) {
			continue
		}
		if n := told.Nodes[holders[ips[0]][0]]; n == nil || !n.Spec.Unschedulable {
			continue
		}
		for _, n := range places[ips[0]].Nodes {
			if !told.Nodes[n].Spec.Unschedulable && held[n]+len(ips) <= told.Capacity(n) {
				fail("Egress IP %s is on %s, which is cordoned; %s has room", ips[0], holders[ips[0]][0], n)
				break
			}
		}
	}
}

// isOfNode reports whether a condition is what a node says of itself as the holder of an address.
func isOfNode(c v1beta1.EgressCondition) bool {
	return strings.HasPrefix(string(c.Type), v1beta1.NodeCondition)
}

// enoughForAll is how many addresses there are for each node when one without any is no accident.
const enoughForAll = 10

// evenlySpread checks that addresses spread over the nodes that may hold them. One that is cordoned has none while
// others have room.
func evenlySpread(told *reference.View, places map[netip.Addr]reference.Place, holders map[netip.Addr][]string,
	fail func(string, ...any)) {
	held, addresses := map[string]int{}, map[string]int{}
	for ip, p := range places {
		if p.Fate == reference.Placed && len(holders[ip]) == 1 {
			held[holders[ip][0]]++
			addresses[strings.Join(p.Nodes, ", ")]++
		}
	}
	for _, nodes := range slices.Sorted(maps.Keys(addresses)) {
		names := strings.Split(nodes, ", ")
		spread := slices.DeleteFunc(slices.Clone(names),
			func(n string) bool { return told.Nodes[n].Spec.Unschedulable })
		if len(spread) == 0 {
			spread = names
		}
		for _, n := range spread {
			if addresses[nodes] >= enoughForAll*len(names) && held[n] == 0 {
				fail("%s has none of the %d Egress IPs that are to spread over %s", n, addresses[nodes], nodes)
			}
		}
	}
}

// groups checks that every EgressGroup has the Pods that its Egress picks, and no others.
func (c *Common) groups(fail func(string, ...any)) {
	if !c.GroupsKept() {
		return
	}
	all := &reference.View{Pods: map[string]*corev1.Pod{}, Namespaces: map[string]*corev1.Namespace{}}
	for _, o := range c.list(kube.KindPod) {
		if pod := o.(*corev1.Pod); pod.Spec.NodeName != "" {
			all.Pods[pod.Namespace+"/"+pod.Name] = pod
		}
	}
	for _, o := range c.list(kube.KindNamespace) {
		ns := o.(*corev1.Namespace)
		all.Namespaces[ns.Name] = ns
	}
	for _, o := range c.list(kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		var want, got []string
		for _, key := range slices.Sorted(maps.Keys(all.Pods)) {
			if all.Picks(eg, key) {
				want = append(want, key)
			}
		}
		if g, _ := c.get(kube.KindEgressGroup, "", eg.Name).(*v1beta1.EgressGroup); g != nil {
			for _, m := range g.GroupMembers {
				got = append(got, m.Pod.Namespace+"/"+m.Pod.Name)
			}
		}
		c.count++
		if slices.Sort(got); !slices.Equal(got, want) {
			fail("Egress %s picks %v; its EgressGroup has %v", eg.Name, want, got)
		}
	}
}

// statuses checks that the status of every Egress names the node that holds its addresses, and them.
func (c *Common) statuses(holders map[netip.Addr][]string, fail func(string, ...any)) {
	told := c.Told(c.State()[0].Name)
	for _, o := range c.list(kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		ips := told.AddressesOf(eg)
		if len(ips) == 0 || slices.ContainsFunc(ips, func(ip netip.Addr) bool { return len(holders[ip]) > 1 }) {
			continue
		}
		c.count++
		if told.IsSplit(eg) {
			addressConditions(eg, ips, holders, fail)
			continue
		}
		want := strings.Join(holders[ips[0]], "")
		var names []string
		for _, ip := range ips {
			names = append(names, ip.String())
			if !slices.Equal(holders[ip], holders[ips[0]]) {
				want = "" // they are not together: no node holds all
			}
		}
		got := []string{eg.Status.EgressIP}
		if len(ips) > 1 {
			got = eg.Status.EgressIPs
		}
		if eg.Status.EgressNode != want {
			fail("the status of Egress %s names node %q; %s is on %q", eg.Name, eg.Status.EgressNode,
				strings.Join(names, " and "), want)
		} else if want != "" && !slices.Equal(got, names) {
			fail("the status of Egress %s names address %q; it has %q", eg.Name, got, names)
		}
	}
	for _, o := range c.list(kube.KindService) {
		svc := o.(*corev1.Service)
		ip, _ := reference.BalancerOf(svc)
		if !ip.IsValid() || len(holders[ip]) > 1 {
			continue
		}
		c.count++
		if named, on := svc.Status.LoadBalancer.Ingress[0].Hostname, strings.Join(holders[ip], ""); named != on &&
			named != "node-"+on { // the API server takes no IP address, which the name of a node may be
			fail("the status of Service %s/%s names node %q; %s is on %q", svc.Namespace, svc.Name, named, ip, on)
		}
	}
}

// addressConditions checks that an Egress whose pools share no node has a condition with the holder of each address.
func addressConditions(eg *v1beta1.Egress, ips []netip.Addr, holders map[netip.Addr][]string,
	fail func(string, ...any)) {
	for _, ip := range ips {
		named := ""
		for _, c := range eg.Status.Conditions {
			if string(c.Type) == "Address/"+ip.String() && c.Status == corev1.ConditionTrue {
				named = c.Node
			}
		}
		if on := strings.Join(holders[ip], ""); named != on {
			fail("the status of Egress %s names node %q for %s, which is on %q", eg.Name, named, ip, on)
		}
	}
}
