package model

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// The addresses outside the cluster are divided into regions by the networks that policies name. All addresses of a
// region match the same rules, so one address represents the region, both as a target and as a client.

// Region is a range of addresses outside the cluster that all policy rules treat alike. It is a network that a rule
// names, minus the narrower networks that rules also name. One address, Addr, is tested for the whole region.
type Region struct {
	// Network is 0.0.0.0/0 or ::/0 for the region of the addresses that are in no named network.
	Network netip.Prefix
	Addr    netip.Addr
	// IsTaken is set if the simulation already uses Addr for something else, so that a substitute address is tested.
	IsTaken bool
	// IsNode is set if Addr is the address of a node. Such a region is not used as a client outside the cluster.
	IsNode bool
	// Alike are further networks that this region represents, because exactly the same rules name them.
	Alike []netip.Prefix
	// Ports are the port ranges that egress rules name for the region. Other is one port that they do not name.
	Ports []policy.PortRange
	Other policy.PortRange
}

func (r *Region) String() string {
	if len(r.Alike) > 0 {
		return fmt.Sprintf("%s (and %d more networks of the same rules)", r.Network, len(r.Alike))
	}
	return r.Network.String()
}

// maxAlikeNetworks limits how many networks are tested separately when exactly the same policy rules name them. If
// there are more, one Region represents all of them.
const maxAlikeNetworks = 20

// unroutable lists the networks that cannot contain a host outside the cluster, such as the loopback, multicast and
// IPv6 link-local ranges.
var unroutable = policy.Prefixes("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8")

// byStart orders prefixes by their first address, the wider one first.
func byStart(a, b netip.Prefix) int { return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits()) }

// kubeadmDNS is the ClusterIP that kubeadm gives to the cluster's DNS.
var kubeadmDNS = netip.MustParsePrefix("10.96.0.10/32")

// internalPrefixes returns the addresses that cannot belong to a host outside the cluster:
//   - the Pod CIDRs of the input manifests, and the Pod IPs that lie outside their node's Pod CIDRs;
//   - the known addresses of Services and Egresses, and kubeadm's default ClusterIP for DNS;
//   - unroutable networks such as loopback.
func (c *Cluster) internalPrefixes() []netip.Prefix {
	out := slices.Concat(unroutable, c.Plan.PodNetworks, []netip.Prefix{kubeadmDNS})
	for _, a := range c.APIServiceIPs() {
		out = append(out, policy.Host(a))
	}
	for _, p := range c.EveryPod {
		for _, ip := range p.Addresses {
			if p.Network.Pooled {
				out = append(out, policy.Host(ip))
			}
		}
	}
	for _, svc := range List[*corev1.Service](c, kube.KindService) {
		given := c.Plan.Objects["Service "+Key(svc)].Map("spec")
		texts := slices.Concat(svc.Spec.ExternalIPs, given.Texts("clusterIPs"), []string{given.Text("clusterIP")})
		for _, in := range svc.Status.LoadBalancer.Ingress {
			texts = append(texts, in.IP)
		}
		for _, ip := range Addresses(texts) {
			out = append(out, policy.Host(ip))
		}
	}
	for _, e := range c.Egresses {
		for _, a := range e.Spec.Addresses() {
			for _, ip := range Addresses([]string{a.IP}) {
				out = append(out, policy.Host(ip))
			}
		}
	}
	return out
}

// InsideAddresses returns the addresses that are known to lead to a Pod, a Service or an Egress IP.
func (c *Cluster) InsideAddresses() []netip.Prefix {
	out := slices.Concat(c.internalPrefixes(), c.ServiceNetworks)
	for _, p := range c.EveryPod {
		for _, ip := range p.InputAddresses {
			if !p.Network.HostNetwork {
				out = append(out, policy.Host(ip))
			}
		}
	}
	return out
}

// UsedAddresses returns the addresses that the simulation must not give to the outside hosts which it invents. These
// are the addresses of Pods, Services, Egresses, nodes and the existing external host, and unroutable networks.
func (c *Cluster) UsedAddresses() []netip.Prefix {
	out := slices.Concat(c.internalPrefixes(), c.ServiceNetworks)
	hosts := slices.Clone(c.OutsideAddrs[:])
	for _, n := range c.Machines {
		out = append(out, n.PodNetworks...)
		hosts = append(hosts, n.Addrs[:]...)
	}
	for _, a := range hosts {
		if a.IsValid() {
			out = append(out, policy.Host(a))
		}
	}
	return out
}

// FindRegions divides the addresses outside the given clusters into regions, so that the given rules treat all
// addresses of a region alike. The array of rules is indexed by policy.Direction.
func FindRegions(clusters []*Cluster, rules [2][]*policy.Rule) (out []*Region) {
	var inside, taken, machines policy.AddrSet
	var families [2]bool
	for _, c := range clusters {
		var given []netip.Prefix
		for _, addrs := range c.Plan.NodeAddresses { // a large simulation leaves some nodes out
			for _, a := range addrs {
				given = append(given, policy.Host(a))
			}
		}
		inside = inside.Union(policy.AddrsOf(c.internalPrefixes()...))
		taken = taken.Union(policy.AddrsOf(c.UsedAddresses()...))
		machines = machines.Union(policy.AddrsOf(given...))
		families[0], families[1] = families[0] || c.Families[0], families[1] || c.Families[1]
	}
	// regionOf prefers an address that the simulation does not use. It picks the address of a node only if the network
	// has no other.
	regionOf := func(p netip.Prefix, start netip.Addr, narrower []netip.Prefix) *Region {
		own := policy.AddrsOf(p).Subtract(policy.AddrsOf(narrower...)).Subtract(inside)
		outside := own.Subtract(machines)
		r := &Region{Network: p, Addr: cmp.Or(outside.Subtract(taken).Pick(start), outside.Pick(start),
			own.Pick(start))}
		r.IsNode = machines.Contains(r.Addr)
		r.IsTaken = !r.IsNode && taken.Contains(r.Addr)
		return r
	}
	uses := map[netip.Prefix]string{}
	for i, r := range slices.Concat(rules[:]...) {
		for _, p := range r.Networks.Prefixes() {
			if families[policy.Family(p.Addr())] {
				uses[p] += fmt.Sprint(i, r.Networks.Contains(p.Addr()), " ")
			}
		}
	}
	var named []netip.Prefix
	for p := range uses {
		named = append(named, p)
	}
	slices.SortFunc(named, byStart)
	for family, start := range DocumentationAddrs {
		if r := regionOf(policy.Everywhere[family], start, named); families[family] && r.Addr.IsValid() {
			out = append(out, r)
		}
	}
	var parents []netip.Prefix
	signatures := make([]string, len(named))
	count := map[string]int{}
	for i, p := range named {
		for len(parents) > 0 && !policy.Within(p, parents[len(parents)-1]) {
			parents = parents[:len(parents)-1]
		}
		signatures[i] = fmt.Sprint(parents, p.Addr().Is6(), uses[p])
		parents = append(parents, p)
		count[signatures[i]]++
	}
	found := map[string]*Region{}
	for i, p := range named {
		if r := found[signatures[i]]; count[signatures[i]] > maxAlikeNetworks && r != nil {
			r.Alike = append(r.Alike, p)
			continue
		}
		end := i + 1
		for end < len(named) && policy.Within(named[end], p) {
			end++
		}
		if r := regionOf(p, p.Addr().Next(), named[i+1:end]); r.Addr.IsValid() {
			out = append(out, r)
			found[signatures[i]] = r
		}
	}
	for _, r := range out {
		var at []policy.PortRange
		has := func(b policy.Block) bool { return b.CIDR.Contains(r.Addr) }
		for _, x := range rules[policy.Egress] {
			if x.Everybody || x.MayMatch > policy.Nobody || slices.ContainsFunc(x.Networks.Blocks, has) {
				at = append(at, x.Ports...)
			}
		}
		r.Ports, r.Other = policy.Partition(at)
	}
	return out
}
