package paths

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// connectInternet adds one host to the simulation that stands in for the whole internet, and stores that host in
// c.internet. The argument regions lists the ranges of outside addresses that policy rules distinguish.
//
// The host gets one address from each range, the addresses of the tested domain names, and the addresses of the API
// server. Addresses that the simulation already uses are left out. If no address remains, no host is added.
func (c *Dialler) connectInternet(regions []*model.Region) {
	c.Facts.Regions = regions
	var own []netip.Addr
	serve := []policy.PortRange{policy.Port(443, corev1.ProtocolTCP), policy.Port(6443, corev1.ProtocolTCP)}
	has := map[netip.Addr]bool{}
	serves := map[policy.PortRange]bool{}
	add := func(a netip.Addr) {
		if !has[a] && c.Cluster.NodeNameAt[a] == "" && a != c.Outside.Addr(a.Is6()) &&
			c.Outside.Addr(a.Is6()).IsValid() {
			own = append(own, a)
			has[a] = true
		}
	}
	for _, r := range regions {
		if !r.IsTaken {
			add(r.Addr)
		}
		serve = append(append(serve, r.Ports...), r.Other)
	}
	for _, d := range c.Facts.Domains {
		for _, a := range d.Addrs {
			add(a)
		}
		serve = append(append(serve, d.Region.Ports...), d.Region.Other)
	}
	for _, at := range c.Plan.APIServer {
		if c.Cluster.PodAt[at.Addr()] == nil {
			add(at.Addr())
			serve = append(serve, policy.Port(at.Port(), corev1.ProtocolTCP))
		}
	}
	host := lang.External{Name: "internet", IPs: own}
	for c.World.Node(host.Name) != nil {
		host.Name += "-host"
	}
	for _, p := range serve {
		p = policy.Port(p.First, p.Protocol)
		if p.Protocol != "" && !serves[p] {
			serves[p] = true
			host.Serve = append(host.Serve, lang.PortProto{Port: p.First, Proto: protoName(p.Protocol)})
		}
	}
	if len(own) == 0 {
		return
	}
	for _, step := range RemoteHostSteps(c.live, host) {
		c.Do(step)
	}
	hosts := c.World.Externals()
	c.internet = hosts[len(hosts)-1]
}

// RemoteHostSteps returns the scenario steps that add the given external host to a running simulation. The host's
// addresses may be in any network, so the steps also give each running node a default route.
func RemoteHostSteps(live *runner.Live, host lang.External) []lang.Step {
	steps := []lang.Step{host}
	for _, n := range live.World().Nodes() {
		for family, command := range []string{"ip route replace default", "ip -6 route replace default"} {
			if n.Up() && slices.ContainsFunc(host.IPs, func(a netip.Addr) bool { return policy.Family(a) == family }) {
				steps = append(steps, lang.Host{Node: Ref(n), Text: command + " dev " + sim.Uplink})
			}
		}
	}
	return steps
}

// outsideClient is a client outside the cluster, with its simulated host and its source address in each IP family.
type outsideClient struct {
	*model.Client
	host *sim.External
	// bind has the source addresses in the simulation, and is invalid where the host's own address is used. real has
	// the real addresses that they represent.
	bind, real [2]netip.Addr
}

// source returns the real source address that the outside client represents, in the IP family of the given destination.
// If it represents no particular address, source returns the address of its simulated host.
func (o outsideClient) source(to netip.Addr) netip.Addr {
	return cmp.Or(o.real[policy.Family(to)], o.host.Addr(to.Is6()))
}

// StandIn returns the simulated address to use in place of a real address outside the cluster, the argument a. It picks
// the first of these addresses that is available:
//   - the real address itself, if the simulated internet host c.internet has it, or if it is the real address of a
//     simulated node;
//   - an address of c.internet that no policy rule names;
//   - the address of the simulated external host c.Outside.
//
// Except for a node's address, the result keeps the real address in its field StandsFor.
func (c *Dialler) StandIn(a netip.Addr) model.End {
	has := func(a netip.Addr) bool { return c.internet != nil && c.internet.Netns().HasAddress(a) }
	if c.Cluster.NodeNameAt[a] != "" && slices.Contains(c.Plan.NodeAddresses[c.Cluster.NodeNameAt[a]], a) {
		return model.End{Addr: a}
	}
	for _, at := range []netip.Addr{a, c.unnamedAddress(policy.Family(a))} {
		if has(at) {
			return model.End{Addr: at, StandsFor: a}
		}
	}
	return model.End{Addr: cmp.Or(c.Outside.Addr(a.Is6()), c.Outside.Addr(!a.Is6())), StandsFor: a}
}

// unnamedAddress returns an address outside the cluster that represents the hosts which no policy rule singles out with
// a CIDR. The argument family is 0 for IPv4 and 1 for IPv6. The result is the zero Addr if there is no such address, or
// if the outside addresses have not been divided into ranges (c.Facts.Regions is empty).
func (c *Dialler) unnamedAddress(family int) netip.Addr {
	for _, r := range c.Facts.Regions[:min(len(c.Facts.Regions), len(model.DocumentationAddrs))] {
		if r.Network == policy.Everywhere[family] {
			return r.Addr
		}
	}
	return netip.Addr{}
}

// outsideClientAt returns a simulated client that represents a host outside the cluster with the given real address.
func (c *Dialler) outsideClientAt(a netip.Addr) outsideClient {
	at := c.StandIn(a).Addr
	o := outsideClient{host: c.Outside}
	o.real[policy.Family(at)] = a
	if c.internet != nil && c.internet.Netns().HasAddress(at) {
		o.host, o.bind[policy.Family(at)] = c.internet, at
	}
	return o
}

// flow returns a flow from the outside client to the given destination address. The second result names the client as
// the source of a probe in a scenario. The last result is false if the client cannot connect in the destination's IP
// family.
func (o outsideClient) flow(c *Dialler, to netip.Addr) (f sim.Flow, from lang.Address, ok bool) {
	f = sim.Flow{From: c.World.ExternalSource(o.host), To: to, Bind: o.bind[policy.Family(to)]}
	if f.Bind.IsValid() {
		return f, lang.Address{Kind: lang.AddrIP, IP: f.Bind}, true
	}
	return f, lang.Address{Kind: lang.AddrExternal, Name: o.host.Name()},
		o.host == c.Outside && o.host.Addr(to.Is6()).IsValid() &&
			(o.Client == c.Facts.OutsideClient || o.real[policy.Family(to)].IsValid())
}

// outsideClients returns the clients outside the cluster from which to test a target. The argument networks lists the
// CIDRs that matter for the target, such as those in its ingress rules.
//
// The first client represents all hosts that no rule singles out. Each further client represents one of the CIDRs, or a
// part of one. The result is nil if the simulation has no external host.
func (c *Dialler) outsideClients(networks []netip.Prefix) []outsideClient {
	if c.Outside == nil {
		return nil
	}
	unnamed := [2]netip.Addr{c.unnamedAddress(0), c.unnamedAddress(1)}
	out := []outsideClient{{Client: c.Facts.OutsideClient, host: c.Outside, real: unnamed}}
	// The external host has a made-up address, which a rule may name by chance.
	chance := slices.ContainsFunc(networks,
		func(p netip.Prefix) bool { return p.Contains(c.Outside.Addr(p.Addr().Is6())) })
	for _, r := range c.Facts.Regions {
		switch {
		case r.Network.Bits() == 0 && chance && c.internet != nil:
			out[0].host, out[0].bind[policy.Family(r.Addr)] = c.internet, r.Addr
		case len(networks) == 0:
			return out
		case r.IsNode, !c.Outside.Addr(r.Addr.Is6()).IsValid():
		case slices.ContainsFunc(networks, func(p netip.Prefix) bool {
			return p == r.Network || (policy.Within(r.Network, p) && !c.hasRegion(p))
		}):
			o := c.outsideClientAt(r.Addr)
			o.Client = c.clientOf(r)
			out = append(out, o)
		}
	}
	return out
}

func (c *Dialler) hasRegion(p netip.Prefix) bool {
	return slices.ContainsFunc(c.Facts.Regions, func(r *model.Region) bool { return r.Network == p })
}

// clientOf returns the Client that represents the hosts in r, an address range outside the cluster. It creates the
// Client on first use.
func (c *Dialler) clientOf(r *model.Region) *model.Client {
	if known := c.Facts.ClientByID[r.Network.String()]; known != nil {
		return known
	}
	return c.Facts.AddClient(&model.Client{Kind: model.FromNetwork, ID: r.Network.String(), Title: r.String(),
		Region: r})
}
