package names

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/model"
	"towtank/internal/try/plan/needs"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// Domain is a domain name outside the cluster to which connections are tested. The simulation invents addresses for the
// name.
type Domain struct {
	// Entry is the name as it was given, possibly with a wildcard. Host is the concrete name that clients look up.
	Entry, Host string
	Addrs       []netip.Addr
	// Region is used only for its Ports and Other fields: the port ranges that rules distinguish for this name.
	Region *model.Region
	// Named are the ports that are mentioned together with the name. Each of these ports gets a row in the result
	// table. If AnyPort is set, the name gets one row for all ports instead.
	Named   []policy.PortRange
	AnyPort bool
	// Places are the networks that may contain the real addresses of the name.
	Places []Place
	// Alias is the ExternalName Service that has this name, if any. ServedBy is the ID of the Ingress, route or load
	// balancer that serves the name, if any.
	Alias    *corev1.Service
	ServedBy string
	// Chain is the chain of ExternalName Services that starts at Alias.
	Chain AliasChain
	// NeedsDot is set if a file of expectations must end the name with a dot.
	NeedsDot bool
}

// SeenName is a domain name together with an address that the name had in a recording of real traffic.
type SeenName struct {
	Name string
	Addr netip.Addr
}

// NewDomain returns a Domain for the given name, which may start with a wildcard. The caller must still fill in the
// addresses, and call FindPlaces and FindPorts.
func (c *Zones) NewDomain(entry string) *Domain {
	d := &Domain{Entry: entry, Host: HostFor(entry), Region: &model.Region{}, Alias: c.AliasNamed(entry)}
	d.Chain = c.ChainOf(d.Alias)
	d.NeedsDot = d.Alias == nil && !(c.looksOutside(entry) && c.IsOutsideName(entry))
	for name, object := range c.Plan.ServedNames {
		if policy.DomainMatches(name, d.Host) {
			d.ServedBy = max(d.ServedBy, object)
		}
	}
	return d
}

// MayMatch reports whether rule r may match a connection to the domain because of the destination IP, regardless of the
// rule's domain names. It considers the addresses that the simulation invented for the domain, and the addresses that
// the domain may really have.
func (d *Domain) MayMatch(r *policy.Rule) bool {
	return r.Everybody || r.MayMatch >= policy.NonPods || slices.ContainsFunc(d.Addrs, r.Networks.Contains) ||
		slices.ContainsFunc(d.Places, func(at Place) bool { return r.Networks.Contains(at.Addr) })
}

// FindPorts determines which ports of the domain must be tested, and stores them in d.Named, d.AnyPort and d.Region. It
// takes the ports from the given egress rules, but only from rules that may match the domain by its name or its
// address.
func (d *Domain) FindPorts(rules []*policy.Rule) {
	var all, elsewhere []policy.PortRange
	everyPort := false
	for _, r := range rules {
		switch {
		case r.HasDomain(d.Host):
			d.Named = append(d.Named, r.Ports...)
			d.AnyPort = d.AnyPort || (len(r.Ports) == 0 && r.Policy != nil)
			everyPort = everyPort || len(r.Ports) == 0
		case r.Everybody || r.MayMatch >= policy.NonPods || slices.ContainsFunc(d.Addrs, r.Networks.Contains):
			all = append(all, r.Ports...)
		case d.MayMatch(r):
			elsewhere = append(elsewhere, r.Ports...)
		}
	}
	// The ports of rules for other networks matter only if they overlap ports that are mentioned with the name.
	for _, p := range elsewhere {
		overlaps := func(q policy.PortRange) bool {
			return p.Protocol == q.Protocol && p.First <= q.Last && q.First <= p.Last
		}
		if everyPort || slices.ContainsFunc(d.Named, overlaps) {
			all = append(all, p)
		}
	}
	d.AnyPort = d.AnyPort || len(d.Named) == 0
	d.Region.Ports, d.Region.Other = policy.Partition(append(all, d.Named...))
}

// addressPool hands out addresses that nothing in the simulation uses.
type addressPool struct {
	families    [2]bool
	free, named policy.AddrSet
}

// NewAddressPool returns a pool of unused addresses, from which the simulation invents the addresses of hosts outside
// the cluster. The pool excludes the addresses that the given clusters use. It also excludes the one address that is
// tested for each of the given regions (ranges of outside addresses). Where possible, the pool avoids the CIDRs in the
// given rules.
func NewAddressPool(clusters []*model.Cluster, rules []*policy.Rule, regions []*model.Region) *addressPool {
	s := &addressPool{}
	var taken, named []netip.Prefix
	for _, c := range clusters {
		taken = append(taken, c.UsedAddresses()...)
		for _, at := range c.Plan.APIServer {
			taken = append(taken, policy.Host(at.Addr()))
		}
		s.families[0], s.families[1] = s.families[0] || c.Families[0], s.families[1] || c.Families[1]
	}
	for _, r := range regions {
		taken = append(taken, policy.Host(r.Addr))
	}
	for _, r := range rules {
		named = append(named, r.Networks.Prefixes()...)
	}
	s.free, s.named = policy.AddrsOf(policy.Everywhere...).Subtract(policy.AddrsOf(taken...)), policy.AddrsOf(named...)
	return s
}

// Take removes an address of the given family (0 for IPv4, 1 for IPv6) from the pool and returns it. Take prefers an
// address that no rule names. It returns the zero Addr if no cluster has that family.
func (s *addressPool) Take(family int) netip.Addr {
	if !s.families[family] {
		return netip.Addr{}
	}
	free := s.free.Intersect(policy.AddrsOf(policy.Everywhere[family]))
	preferred := model.DocumentationAddrs[family]
	a := cmp.Or(free.Subtract(s.named).Pick(preferred), free.Pick(preferred))
	s.free = s.free.Subtract(policy.Exactly(a).In)
	return a
}

// Place describes where the real address of a domain name may be. It is either a network that may contain the address,
// or a single address that the name is known to have.
type Place struct {
	network netip.Prefix
	// Addr represents the whole place: policies treat all its addresses alike.
	Addr  netip.Addr
	known bool
	// Unlikely is set for a private network and a public name. Such a place matters only if a rule allows the
	// connection there.
	Unlikely bool
}

func (p Place) String() string {
	switch {
	case p.known:
		return "has the address " + p.Addr.String()
	case p.network.Bits() == 0:
		return "may have an address that no rule names"
	}
	return "may have an address in " + p.network.String()
}

// KnownPlaces returns one Place for each address that a name is known to have.
func KnownPlaces(addrs []netip.Addr) (out []Place) {
	for _, a := range addrs {
		out = append(out, Place{network: policy.Host(a), Addr: a, known: true})
	}
	return out
}

var (
	// No host with a domain name is expected to have an address in reservedNetworks. localNetworks are the private
	// networks; the names of their hosts usually end in one of localTLDs.
	reservedNetworks = policy.Prefixes("169.254.0.0/16", "192.0.0.0/24", "198.18.0.0/15")
	localNetworks    = slices.Concat(model.Private[0], model.Private[1], policy.Prefixes("100.64.0.0/10"))
	localTLDs        = []string{"internal", "local", "corp", "lan"}
)

// FindPlaces determines which addresses domain d may have in reality, and stores them in d.Places. It handles each IP
// family separately:
//   - If addresses of the name are known, it stores only those. They come from the argument recorded, which lists the
//     names seen in real traffic, or from a diagnostic bundle of the real cluster.
//   - Otherwise it stores each of the given regions (ranges of outside addresses) that may contain a host with a domain
//     name.
//
// For a public name, it stores private ranges only if isDenied is true, which means that the user expects connections
// to the name to be denied. A public name may have a private address, as a cloud database often does.
func (c *Zones) FindPlaces(d *Domain, regions []*model.Region, recorded []SeenName, isDenied bool) {
	var known []netip.Addr
	for _, s := range recorded {
		if s.Name == d.Entry {
			known = lists.Union(known, s.Addr)
		}
	}
	for _, a := range c.Plan.Real.Answers {
		if a.Name == d.Entry {
			known = lists.Union(known, a.Server)
		}
	}
	d.Places = KnownPlaces(known)
	excluded := slices.Clone(reservedNetworks)
	ending := lastLabel(d.Entry)
	if d.Alias != nil {
		ending = lastLabel(d.Chain.host())
	}
	isLocal := slices.Contains(localTLDs, ending)
	for _, at := range c.Plan.APIServer {
		excluded = append(excluded, policy.Host(at.Addr()))
	}
	isPossible := func(network netip.Prefix) bool {
		return !slices.ContainsFunc(excluded, func(e netip.Prefix) bool { return policy.Within(network, e) })
	}
	isLikely := func(network netip.Prefix) bool {
		isPrivate := slices.ContainsFunc(localNetworks, func(e netip.Prefix) bool { return policy.Within(network, e) })
		return isPossible(network) && (isLocal || !isPrivate)
	}
	for _, r := range regions {
		all := append([]netip.Prefix{r.Network}, r.Alike...)
		isKnown := slices.ContainsFunc(known, func(a netip.Addr) bool { return a.Is6() == r.Addr.Is6() })
		if isKnown || r.IsNode {
			continue
		}
		if i := slices.IndexFunc(all, isLikely); i >= 0 {
			d.Places = append(d.Places, Place{network: all[i], Addr: r.Addr})
		} else if i := slices.IndexFunc(all, isPossible); i >= 0 && isDenied {
			d.Places = append(d.Places, Place{network: all[i], Addr: r.Addr, Unlikely: true})
		}
	}
}

// hostNeed is an outside host that a workload is configured to connect to.
type hostNeed struct {
	needs.Need
	From *model.Workload
}

// HostNeeds returns the hosts outside the cluster that containers are configured to connect to, each with its workload.
// It considers only workloads that have egress rules with domain names. The policies of other workloads match only
// addresses, and the addresses of these hosts are unknown.
func (c *Zones) HostNeeds() (out []hostNeed) {
	of := map[string]*model.Workload{}
	for _, x := range c.ToDomains {
		for i := range x.Subjects.All() {
			if p := c.EveryPod[i]; p.Of.Rank() == 0 && len(p.Of.Clients) > 0 {
				of[p.Object()], of["Pod "+p.Key] = p.Of, p.Of
			}
		}
	}
	for _, need := range c.Plan.Hosts {
		if w := of[need.WorkloadID]; w != nil && c.IsOutsideName(need.Host) {
			out = append(out, hostNeed{need, w})
		}
	}
	for _, need := range c.Plan.Needs {
		if of[need.WorkloadID] == nil {
			continue
		}
		if svc := c.ServiceNamed(need.Service + "." + need.Namespace); c.IsAlias(svc) {
			need.Host = c.FullName(svc)
			out = append(out, hostNeed{need, of[need.WorkloadID]})
		}
	}
	return out
}
