package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// The world outside is cut into regions by the networks that policies name. All addresses of a region match the same
// rules, so one of them is dialled, and one dials.

// region is a network without the narrower ones that are named, too.
type region struct {
	// network has no bits for the addresses that are in no named network.
	network netip.Prefix
	addr    netip.Addr
	// isTaken is set if the simulation uses the address for something else, so that another one is dialled for it.
	isTaken bool
	// ofMachine is set if it is the address of a node, which is no client outside.
	ofMachine bool
	// alike are more networks that it stands for, which the same rules name.
	alike []netip.Prefix
	// ports are those that egress rules name for it, and other is one that they do not.
	ports []policy.PortRange
	other policy.PortRange
}

func (r *region) String() string {
	if len(r.alike) > 0 {
		return fmt.Sprintf("%s (and %d more networks of the same rules)", r.network, len(r.alike))
	}
	return r.network.String()
}

// manyNetworks is how many networks of the same rules get a region each. Beyond that, one stands for all.
const manyNetworks = 20

// unroutable are networks that no packet of a Pod leaves for.
var unroutable = policy.Prefixes("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8")

// byStart orders prefixes by their first address, the wider one first.
func byStart(a, b netip.Prefix) int { return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits()) }

// usualDNS is the ClusterIP that kubeadm gives to the cluster's DNS.
var usualDNS = netip.MustParsePrefix("10.96.0.10/32")

// inside returns the addresses that the input gives to Pods, Services and Egresses, and those that no packet is for.
func (c *cluster) inside() []netip.Prefix {
	out := slices.Concat(unroutable, c.Plan.PodNetworks, []netip.Prefix{usualDNS})
	for _, a := range c.apiServiceIPs() {
		out = append(out, policy.Host(a))
	}
	for _, p := range c.everyPod {
		for _, ip := range p.addresses {
			if p.kind.pooled {
				out = append(out, policy.Host(ip))
			}
		}
	}
	for _, svc := range list[*corev1.Service](c, kube.KindService) {
		given := c.Plan.Objects["Service "+key(svc)].Map("spec")
		texts := slices.Concat(svc.Spec.ExternalIPs, given.Texts("clusterIPs"), []string{given.Text("clusterIP")})
		for _, in := range svc.Status.LoadBalancer.Ingress {
			texts = append(texts, in.IP)
		}
		for _, ip := range addresses(texts) {
			out = append(out, policy.Host(ip))
		}
	}
	for _, e := range c.exits {
		for _, a := range e.Spec.Addresses() {
			for _, ip := range addresses([]string{a.IP}) {
				out = append(out, policy.Host(ip))
			}
		}
	}
	return out
}

// taken returns all addresses that the simulation uses.
func (c *cluster) taken() []netip.Prefix {
	out := slices.Concat(c.inside(), c.serviceNetworks, c.machines())
	for _, n := range c.world.Nodes() {
		out = append(out, n.PodCIDRs()...)
	}
	return out
}

// machines returns the addresses of the nodes and of the host beside them.
func (c *cluster) machines() (out []netip.Prefix) {
	for a := range c.nodeAt {
		out = append(out, policy.Host(a))
	}
	for _, v6 := range []bool{false, true} {
		if a := c.outside.Addr(v6); a.IsValid() {
			out = append(out, policy.Host(a))
		}
	}
	return out
}

// findRegions cuts the world outside into regions, by the rules of all clusters.
func findRegions(clusters []*cluster, rules [2][]*policy.Rule) (out []*region) {
	var inside, taken, machines policy.AddrSet
	var families [2]bool
	for _, c := range clusters {
		var given []netip.Prefix
		for id, addrs := range c.Plan.Addresses {
			for _, a := range addrs {
				if strings.HasPrefix(id, "Node ") { // it may be left out of a large simulation
					given = append(given, policy.Host(a))
				}
			}
		}
		inside, taken = inside.Union(policy.AddrsOf(c.inside()...)), taken.Union(policy.AddrsOf(c.taken()...))
		machines = machines.Union(policy.AddrsOf(given...))
		families[0], families[1] = families[0] || c.world.Options().V4, families[1] || c.world.Options().V6
	}
	// regionOf prefers an address that can be dialled. That of a node will do only if the network has no other.
	regionOf := func(p netip.Prefix, start netip.Addr, narrower []netip.Prefix) *region {
		own := policy.AddrsOf(p).Subtract(policy.AddrsOf(narrower...)).Subtract(inside)
		outside := own.Subtract(machines)
		r := &region{network: p, addr: cmp.Or(outside.Subtract(taken).Pick(start), outside.Pick(start), own.Pick(start))}
		r.ofMachine = machines.Contains(r.addr)
		r.isTaken = !r.ofMachine && taken.Contains(r.addr)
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
	for family, start := range farAway {
		if r := regionOf(policy.Everywhere[family], start, named); families[family] && r.addr.IsValid() {
			out = append(out, r)
		}
	}
	var parents []netip.Prefix
	signatures, count := make([]string, len(named)), map[string]int{}
	for i, p := range named {
		for len(parents) > 0 && !policy.Within(p, parents[len(parents)-1]) {
			parents = parents[:len(parents)-1]
		}
		signatures[i] = fmt.Sprint(parents, p.Addr().Is6(), uses[p])
		parents = append(parents, p)
		count[signatures[i]]++
	}
	found := map[string]*region{}
	for i, p := range named {
		if r := found[signatures[i]]; count[signatures[i]] > manyNetworks && r != nil {
			r.alike = append(r.alike, p)
			continue
		}
		end := i + 1
		for end < len(named) && policy.Within(named[end], p) {
			end++
		}
		if r := regionOf(p, p.Addr().Next(), named[i+1:end]); r.addr.IsValid() {
			out, found[signatures[i]] = append(out, r), r
		}
	}
	for _, r := range out {
		var at []policy.PortRange
		has := func(b policy.Block) bool { return b.CIDR.Contains(r.addr) }
		for _, x := range rules[policy.Egress] {
			if x.Everybody || slices.ContainsFunc(x.Networks.Blocks, has) {
				at = append(at, x.Ports...)
			}
		}
		r.ports, r.other = policy.Partition(at)
	}
	return out
}

// connectInternet adds the host that has an address in each region, and those of the API server.
func (c *cluster) connectInternet(regions []*region) {
	c.regions = regions
	var own []netip.Addr
	serve := []policy.PortRange{policy.Port(443, corev1.ProtocolTCP), policy.Port(6443, corev1.ProtocolTCP)}
	has, serves := map[netip.Addr]bool{}, map[policy.PortRange]bool{}
	for _, p := range c.machines() {
		has[p.Addr()] = true
	}
	add := func(a netip.Addr) {
		if !has[a] && c.outside.Addr(a.Is6()).IsValid() {
			own, has[a] = append(own, a), true
		}
	}
	for _, r := range regions {
		if !r.isTaken {
			add(r.addr)
		}
		serve = append(append(serve, r.ports...), r.other)
	}
	for _, d := range c.asked.domains {
		for _, a := range d.addrs {
			add(a)
		}
		serve = append(append(serve, d.region.ports...), d.region.other)
	}
	for _, at := range c.Plan.APIServer {
		if c.podAt[at.Addr()] == nil {
			add(at.Addr())
			serve = append(serve, policy.Port(at.Port(), corev1.ProtocolTCP))
		}
	}
	host := lang.External{Name: "internet", IPs: own}
	for c.world.Node(host.Name) != nil {
		host.Name += "-host"
	}
	for _, p := range serve {
		if p = policy.Port(p.First, p.Protocol); p.Protocol != "" && !serves[p] {
			serves[p] = true
			host.Serve = append(host.Serve, lang.PortProto{Port: p.First, Proto: protoName(p.Protocol)})
		}
	}
	if len(own) == 0 {
		return
	}
	for _, step := range FarHost(c.live, host) {
		c.do(step)
	}
	hosts := c.world.Externals()
	c.internet = hosts[len(hosts)-1]
}

// FarHost returns the steps that add a host with any addresses to a simulation, and that give the nodes a route to it.
func FarHost(live *scenarios.Live, host lang.External) []lang.Step {
	steps := []lang.Step{host}
	for _, n := range live.World().Nodes() {
		for family, command := range []string{"ip route replace default", "ip -6 route replace default"} {
			if n.Up() && slices.ContainsFunc(host.IPs, func(a netip.Addr) bool { return policy.Family(a) == family }) {
				steps = append(steps, lang.Host{Node: ref(n), Text: command + " dev " + sim.Uplink})
			}
		}
	}
	return steps
}

// outsider is a client outside the cluster, with the address that it dials from in each family.
type outsider struct {
	*client
	host *sim.External
	// bind is invalid where the host's own address is used. real are the addresses that these stand for.
	bind, real [2]netip.Addr
}

// source returns the real address from which the outsider dials an address.
func (o outsider) source(to netip.Addr) netip.Addr {
	return cmp.Or(o.real[policy.Family(to)], o.host.Addr(to.Is6()))
}

// standIn returns an address outside the cluster as an end in the simulation. If no host there has the address, the
// end is at one that no rule names, or else at the host beside the nodes.
func (c *cluster) standIn(a netip.Addr) end {
	has := func(a netip.Addr) bool { return c.internet != nil && c.internet.Netns().HasAddress(a) }
	if c.nodeNameAt[a] != "" && slices.Contains(c.Plan.Addresses["Node "+c.nodeNameAt[a]], a) {
		return end{addr: a}
	}
	for _, at := range []netip.Addr{a, c.unnamed(policy.Family(a))} {
		if has(at) {
			return end{addr: at, standsFor: a}
		}
	}
	return end{addr: cmp.Or(c.outside.Addr(a.Is6()), c.outside.Addr(!a.Is6())), standsFor: a}
}

// unnamed returns an address of a family that no rule names. It is invalid if there is none, or no rule names any.
func (c *cluster) unnamed(family int) netip.Addr {
	for _, r := range c.regions[:min(len(c.regions), len(farAway))] {
		if r.network == policy.Everywhere[family] {
			return r.addr
		}
	}
	return netip.Addr{}
}

// outsiderAt returns a client outside the cluster that has one address.
func (c *cluster) outsiderAt(a netip.Addr) outsider {
	at := c.standIn(a).addr
	o := outsider{host: c.outside}
	if o.real[policy.Family(at)] = a; c.internet != nil && c.internet.Netns().HasAddress(at) {
		o.host, o.bind[policy.Family(at)] = c.internet, at
	}
	return o
}

// flow returns a connection from the outsider, and how a probe names its client. It reports whether there is one.
func (o outsider) flow(c *cluster, to netip.Addr) (f sim.Flow, from lang.Address, ok bool) {
	f = sim.Flow{From: c.world.ExternalSource(o.host), To: to, Bind: o.bind[policy.Family(to)]}
	if f.Bind.IsValid() {
		return f, lang.Address{Kind: lang.AddrIP, IP: f.Bind}, true
	}
	return f, lang.Address{Kind: lang.AddrExternal, Name: o.host.Name()},
		o.host == c.outside && o.host.Addr(to.Is6()).IsValid() &&
			(o.client == c.anybody || o.real[policy.Family(to)].IsValid())
}

// outsiders returns the clients outside that the ingress rules of some workloads tell apart. The first one stands for
// everybody else.
func (c *cluster) outsiders(named []netip.Prefix) []outsider {
	if c.outside == nil {
		return nil
	}
	out := []outsider{{client: c.anybody, host: c.outside, real: [2]netip.Addr{c.unnamed(0), c.unnamed(1)}}}
	// The host beside the nodes has a made-up address, which a rule may name by chance.
	chance := slices.ContainsFunc(named,
		func(p netip.Prefix) bool { return p.Contains(c.outside.Addr(p.Addr().Is6())) })
	for _, r := range c.regions {
		switch {
		case r.network.Bits() == 0 && chance && c.internet != nil:
			out[0].host, out[0].bind[policy.Family(r.addr)] = c.internet, r.addr
		case len(named) == 0:
			return out
		case r.ofMachine, !c.outside.Addr(r.addr.Is6()).IsValid():
		case slices.ContainsFunc(named, func(p netip.Prefix) bool {
			return p == r.network || policy.Within(r.network, p) && !c.hasRegion(p)
		}):
			o := c.outsiderAt(r.addr)
			o.client = c.clientOf(r)
			out = append(out, o)
		}
	}
	return out
}

func (c *cluster) hasRegion(p netip.Prefix) bool {
	return slices.ContainsFunc(c.regions, func(r *region) bool { return r.network == p })
}

func (c *cluster) clientOf(r *region) *client {
	if known := c.clientByID[r.network.String()]; known != nil {
		return known
	}
	return c.addClient(&client{kind: fromNetwork, id: r.network.String(), title: r.String(), region: r})
}
