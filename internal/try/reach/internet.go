package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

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
	// ofMachine is set if it is the address of a node, which is no client outside.
	ofMachine bool
	// alike are more networks that it stands for, which the same rules name.
	alike []netip.Prefix
	// ports are those that egress rules name for it, and other is one that they do not.
	ports []ports
	other ports
}

func (r *region) String() string {
	if len(r.alike) > 0 {
		return fmt.Sprintf("%s (and %d more networks of the same rules)", r.network, len(r.alike))
	}
	return r.network.String()
}

// manyNetworks is how many networks of the same rules get a region each. Beyond that, one stands for all.
const manyNetworks = 20

// farAway is where the search for an address begins that no policy names. These are meant for documentation.
var farAway = [2]netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")}

// unroutable are networks that no packet of a Pod leaves for.
var unroutable = prefixes("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8")

func lastOf(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	last, _ := netip.AddrFromSlice(b) // b is an address
	return last
}

func alone(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// byStart orders prefixes by their first address, the wider one first.
func byStart(a, b netip.Prefix) int { return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits()) }

// free returns the first address of a network from a start on that is in none of some sorted prefixes. Prefixes that
// have the whole network count only if they are in the first list.
func free(network netip.Prefix, start netip.Addr, taken, narrower []netip.Prefix) netip.Addr {
	for a := start; network.Contains(a); {
		before := a
		for _, p := range taken {
			if p.Contains(a) {
				a = lastOf(p).Next()
			}
		}
		for _, p := range narrower {
			if p.Bits() > network.Bits() && p.Contains(a) {
				a = lastOf(p).Next()
			}
		}
		if a == before {
			return a
		}
	}
	return netip.Addr{}
}

// taken returns the addresses that the simulation has given a meaning, other than those of nodes.
func (c *cluster) taken() []netip.Prefix {
	out := slices.Concat(unroutable, c.world.Options().ServiceCIDRs, c.Plan.PodNetworks)
	for _, n := range c.world.Nodes() {
		out = append(out, n.PodCIDRs()...)
	}
	for _, p := range c.everyPod {
		for _, ip := range p.addresses {
			if p.kind.pooled {
				out = append(out, alone(ip))
			}
		}
	}
	for _, svc := range list[*corev1.Service](c, kube.KindService) {
		texts := slices.Clone(svc.Spec.ExternalIPs)
		for _, in := range svc.Status.LoadBalancer.Ingress {
			texts = append(texts, in.IP)
		}
		for _, ip := range addresses(texts) {
			out = append(out, alone(ip))
		}
	}
	for _, e := range c.exits {
		for _, a := range e.Spec.Addresses() {
			for _, ip := range addresses([]string{a.IP}) {
				out = append(out, alone(ip))
			}
		}
	}
	return out
}

// machines returns the addresses of the nodes and of the host beside them.
func (c *cluster) machines() (out []netip.Prefix) {
	for a := range c.nodeAt {
		out = append(out, alone(a))
	}
	for _, v6 := range []bool{false, true} {
		if a := c.outside.Addr(v6); a.IsValid() {
			out = append(out, alone(a))
		}
	}
	return out
}

// findRegions cuts the world outside into regions, by the rules of all clusters.
func findRegions(clusters []*cluster, rules [2][]*rule) (out []*region) {
	var taken, machines []netip.Prefix
	var families [2]bool
	for _, c := range clusters {
		taken, machines = append(taken, c.taken()...), append(machines, c.machines()...)
		for id, given := range c.Plan.Addresses {
			for _, a := range given {
				if strings.HasPrefix(id, "Node ") { // it may be left out of a large simulation
					machines = append(machines, alone(a))
				}
			}
		}
		families[0], families[1] = families[0] || c.world.Options().V4, families[1] || c.world.Options().V6
	}
	slices.SortFunc(taken, byStart)
	avoided := slices.SortedFunc(slices.Values(slices.Concat(taken, machines)), byStart)
	uses := map[netip.Prefix]string{}
	for i, r := range slices.Concat(rules[:]...) {
		for _, p := range r.networks.prefixes() {
			if families[familyOf(p.Addr())] {
				uses[p] += fmt.Sprint(i, r.networks.contains(p.Addr()), " ")
			}
		}
	}
	var named []netip.Prefix
	for p := range uses {
		named = append(named, p)
	}
	slices.SortFunc(named, byStart)
	for family, start := range farAway {
		all := netip.PrefixFrom(start, 0).Masked()
		if a := cmp.Or(free(all, start, avoided, named), free(all, all.Addr(), avoided, named)); families[family] &&
			a.IsValid() {
			out = append(out, &region{network: all, addr: a})
		}
	}
	var parents []netip.Prefix
	signatures, count := make([]string, len(named)), map[string]int{}
	for i, p := range named {
		for len(parents) > 0 && !within(p, parents[len(parents)-1]) {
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
		for end < len(named) && within(named[end], p) {
			end++
		}
		// A node's address will do only if the network has no other.
		r := &region{network: p, addr: cmp.Or(free(p, p.Addr().Next(), avoided, named[i+1:end]),
			free(p, p.Addr(), taken, named[i+1:end]))}
		if r.ofMachine = slices.Contains(machines, p); r.addr.IsValid() {
			out, found[signatures[i]] = append(out, r), r
		}
	}
	for _, r := range out {
		var at []ports
		for _, x := range rules[egress] {
			if x.everybody || slices.ContainsFunc(x.networks, func(b block) bool { return b.cidr.Contains(r.addr) }) {
				at = append(at, x.ports...)
			}
		}
		r.ports, r.other = pieces(at)
	}
	return out
}

// connectInternet adds the host that has an address in each region, and those of the API server.
func (c *cluster) connectInternet(regions []*region) {
	c.regions = regions
	var own []netip.Addr
	serve := []ports{single(443, corev1.ProtocolTCP), single(6443, corev1.ProtocolTCP)}
	has, serves := map[netip.Addr]bool{}, map[ports]bool{}
	for _, p := range c.machines() {
		has[p.Addr()] = true
	}
	add := func(a netip.Addr) {
		if !has[a] && c.outside.Addr(a.Is6()).IsValid() {
			own, has[a] = append(own, a), true
		}
	}
	for _, r := range regions {
		add(r.addr)
		serve = append(append(serve, r.ports...), r.other)
	}
	for _, d := range c.asked.domains {
		for _, a := range d.addrs {
			add(a)
		}
		serve = append(append(serve, d.region.ports...), d.region.other)
	}
	for _, a := range c.asked.seenAddresses {
		add(a)
	}
	for _, at := range c.Plan.APIServer {
		if c.podAt[at.Addr()] == nil {
			add(at.Addr())
			serve = append(serve, single(at.Port(), corev1.ProtocolTCP))
		}
	}
	host := lang.External{Name: "internet", IPs: own}
	for c.world.Node(host.Name) != nil {
		host.Name += "-host"
	}
	for _, p := range serve {
		if p = single(p.first, p.protocol); p.protocol != "" && !serves[p] {
			serves[p] = true
			host.Serve = append(host.Serve, lang.PortProto{Port: p.first, Proto: protoName(p.protocol)})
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
			if n.Up() && slices.ContainsFunc(host.IPs, func(a netip.Addr) bool { return familyOf(a) == family }) {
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
	// bind is invalid where the host's own address is used.
	bind [2]netip.Addr
}

// flow returns a connection from the outsider, and how a probe names its client. It reports whether there is one.
func (o outsider) flow(c *cluster, to netip.Addr) (f sim.Flow, from lang.Address, ok bool) {
	f = sim.Flow{From: c.world.ExternalSource(o.host), To: to, Bind: o.bind[familyOf(to)]}
	if f.Bind.IsValid() {
		return f, lang.Address{Kind: lang.AddrIP, IP: f.Bind}, true
	}
	return f, lang.Address{Kind: lang.AddrExternal, Name: o.host.Name()},
		o.host == c.outside && o.host.Addr(to.Is6()).IsValid()
}

// outsiders returns the clients outside that the ingress rules of some workloads tell apart. The first one stands for
// everybody else.
func (c *cluster) outsiders(named []netip.Prefix) []outsider {
	if c.outside == nil {
		return nil
	}
	out := []outsider{{client: c.anybody, host: c.outside}}
	if c.internet == nil {
		return out
	}
	// The host beside the nodes has a made-up address, which a rule may name by chance.
	chance := slices.ContainsFunc(named,
		func(p netip.Prefix) bool { return p.Contains(c.outside.Addr(p.Addr().Is6())) })
	for _, r := range c.regions {
		switch {
		case r.network.Bits() == 0 && chance:
			out[0].host, out[0].bind[familyOf(r.addr)] = c.internet, r.addr
		case len(named) == 0:
			return out
		case r.ofMachine, !c.internet.Netns().HasAddress(r.addr):
		case slices.ContainsFunc(named, func(p netip.Prefix) bool {
			return p == r.network || within(r.network, p) && !c.hasRegion(p)
		}):
			o := outsider{client: c.clientOf(r), host: c.internet}
			o.bind[familyOf(r.addr)] = r.addr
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
