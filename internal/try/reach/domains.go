package reach

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
)

// Each domain name that a rule, an expectation or a container mentions gets an outside host. No two names share an
// address, so the answer for one name allows nothing else. lookup.go has the clients ask for it, and nameaddress.go
// considers its real address.

// domain is a name outside the cluster, with its made-up addresses.
type domain struct {
	// entry may have a wildcard. host is the name that clients look up.
	entry, host string
	addrs       []netip.Addr
	// region has only the ports that rules tell apart.
	region *region
	// named are the ports that are mentioned together with the name. They get a row each, unless anyPort is set.
	named   []policy.PortRange
	anyPort bool
	// places are where its real addresses may be.
	places []place
	// alias is the ExternalName Service that has the name, and servedBy the Ingress, route or load balancer.
	alias    *corev1.Service
	servedBy string
	// chain starts with alias.
	chain aliasChain
	// needsDot is set if a file of expectations must end the name with a dot.
	needsDot bool
}

// seenName is an address that a recording has with a name.
type seenName struct {
	name string
	addr netip.Addr
}

// findDomains gives addresses to the names of some rules and containers.
func findDomains(q *asked, clusters []*cluster, rules []*policy.Rule, regions []*region) {
	rules = slices.Clone(rules)
	for _, c := range clusters {
		for _, need := range c.hostNeeds() {
			r := &policy.Rule{Domains: []string{need.Host}}
			if need.Port != 0 {
				r.Ports = []policy.PortRange{policy.Port(uint16(need.Port), corev1.ProtocolTCP)}
			}
			rules = append(rules, r)
		}
		rules = append(rules, c.aliasRules()...)
	}
	first := clusters[0]
	entries := map[string]bool{}
	for _, r := range rules {
		for _, entry := range r.Domains {
			entries[entry] = isDomain(entry) && !first.isClusterName(entry)
		}
	}
	if len(entries) == 0 {
		return
	}
	spare := newSpares(clusters, rules, regions)
	for _, entry := range sorted(entries) {
		if !entries[entry] {
			continue
		}
		d := first.newDomain(entry, regions)
		for family := range farAway {
			if a := spare.take(family); a.IsValid() {
				d.addrs = append(d.addrs, a)
			}
		}
		d.findPorts(rules)
		q.domains = append(q.domains, d)
	}
}

// newDomain returns a name with the places of its real addresses. It has no made-up addresses and no ports yet.
func (c *cluster) newDomain(entry string, regions []*region) *domain {
	d := &domain{entry: entry, host: hostFor(entry), region: &region{}, alias: c.aliasNamed(entry)}
	d.chain = c.chainOf(d.alias)
	d.needsDot = d.alias == nil && !(c.looksOutside(entry) && c.isOutsideName(entry))
	for name, object := range c.Plan.ServedNames {
		if policy.DomainMatches(name, d.host) {
			d.servedBy = max(d.servedBy, object)
		}
	}
	c.findPlaces(d, regions)
	return d
}

// aliasRules returns the full names of the ExternalName Services as rules, so that they are dialled. Without rules for
// domain names, nothing tells these hosts from the rest of the outside, so only those that an expectation names are.
func (c *cluster) aliasRules() (out []*policy.Rule) {
	hasRules := len(c.index.toDomains) > 0
	for _, svc := range c.aliases() {
		names, chain := c.fullNames(svc), c.chainOf(svc)
		isAllowed := slices.ContainsFunc(names, func(name string) bool { return !c.allowedName(name).empty() })
		isTested := isAllowed || hasRules && c.tried(svc.Namespace)
		for _, e := range cmp.Or(c.Expect, &Expectations{}).lines {
			matches := hasRules && e.to.isBehind(chain) || e.to.isService(svc) && c.tried(svc.Namespace)
			isTested = isTested || matches
			if matches && e.to.port.Protocol != "" {
				out = append(out, &policy.Rule{Domains: names, Ports: []policy.PortRange{e.to.port}})
			}
		}
		if isTested {
			out = append(out, &policy.Rule{Domains: names, Ports: portsOf(svc)})
		}
	}
	return out
}

// mayMatch reports whether the networks of a rule have any of the addresses that a name has, or may have.
func (d *domain) mayMatch(r *policy.Rule) bool {
	return r.Everybody || slices.ContainsFunc(d.addrs, r.Networks.Contains) ||
		slices.ContainsFunc(d.places, func(at place) bool { return r.Networks.Contains(at.addr) })
}

func (d *domain) findPorts(rules []*policy.Rule) {
	var all, elsewhere []policy.PortRange
	everyPort := false
	for _, r := range rules {
		switch {
		case r.HasDomain(d.host):
			d.named = append(d.named, r.Ports...)
			d.anyPort = d.anyPort || len(r.Ports) == 0 && r.Policy != nil
			everyPort = everyPort || len(r.Ports) == 0
		case r.Everybody || slices.ContainsFunc(d.addrs, r.Networks.Contains):
			all = append(all, r.Ports...)
		case d.mayMatch(r):
			elsewhere = append(elsewhere, r.Ports...)
		}
	}
	// The ports of rules for other networks matter only where something asks about them together with the name.
	for _, p := range elsewhere {
		overlaps := func(q policy.PortRange) bool {
			return p.Protocol == q.Protocol && p.First <= q.Last && q.First <= p.Last
		}
		if everyPort || slices.ContainsFunc(d.named, overlaps) {
			all = append(all, p)
		}
	}
	d.anyPort = d.anyPort || len(d.named) == 0
	d.region.ports, d.region.other = policy.Partition(append(all, d.named...))
}

// spares hands out addresses that nothing in the simulation has.
type spares struct {
	families    [2]bool
	free, named policy.AddrSet
}

func newSpares(clusters []*cluster, rules []*policy.Rule, regions []*region) *spares {
	s := &spares{}
	var taken, named []netip.Prefix
	for _, c := range clusters {
		taken = append(taken, c.taken()...)
		for _, at := range c.Plan.APIServer {
			taken = append(taken, policy.Host(at.Addr()))
		}
		s.families[0], s.families[1] = s.families[0] || c.world.Options().V4, s.families[1] || c.world.Options().V6
	}
	for _, r := range regions {
		taken = append(taken, policy.Host(r.addr))
	}
	for _, r := range rules {
		named = append(named, r.Networks.Prefixes()...)
	}
	s.free, s.named = policy.AddrsOf(policy.Everywhere...).Subtract(policy.AddrsOf(taken...)), policy.AddrsOf(named...)
	return s
}

// take returns an address that no rule names or, if rules name them all, a public one. It is invalid if the cluster
// lacks the family.
func (s *spares) take(family int) netip.Addr {
	if !s.families[family] {
		return netip.Addr{}
	}
	free := s.free.Intersect(policy.AddrsOf(policy.Everywhere[family]))
	a := cmp.Or(free.Subtract(s.named).Pick(farAway[family]), free.Pick(farAway[family]))
	s.free = s.free.Subtract(policy.Exactly(a).In)
	return a
}

// domains adds the lines of the names: one for each port that is named, and one for the others.
func (c *cluster) domains() {
	if len(c.asked.domains) == 0 || c.internet == nil {
		return
	}
	c.t.Assumed = append(c.t.Assumed, "no two domain names share an address, and no public name has an address in a "+
		"link-local network or in the cluster, or in a private network unless a deny line has the name")
	for _, d := range c.asked.domains {
		for _, piece := range d.region.ports {
			c.domainLine(&line{domain: d, port: piece, dialled: policy.Port(piece.First, piece.Protocol)})
		}
		if d.region.other.Protocol != "" {
			c.domainLine(&line{domain: d, dialled: d.region.other})
		}
	}
}

func (c *cluster) domainLine(l *line) {
	d := l.domain
	l.kind, l.region, l.target, l.id = toOutside, d.region, d.entry, "name "+d.entry+" "+l.port.String()
	c.lines = append(c.lines, l)
	q := dialling{splits: slices.Clone(c.resolver().splits), byNode: c.resolver().byNode}
	for _, a := range d.addrs {
		q.to = append(q.to, destination{end{addr: a}, l.dialled.First, l.dialled.Protocol})
	}
	for _, x := range c.index.toDomains {
		if x.HasDomain(d.host) {
			q.splits = append(q.splits, x.subjects)
		}
	}
	for _, x := range c.index.toAddresses {
		if x.HasPort(l.dialled.First, l.dialled.Protocol, nil) && d.mayMatch(x.Rule) {
			q.splits = append(q.splits, x.subjects)
		}
	}
	for _, w := range c.dialling {
		var pinning set
		for _, p := range w.clients {
			if c.pinned(p, d.host) != nil {
				pinning.add(p.index)
			}
		}
		if !pinning.empty() {
			q.splits = append(q.splits, pinning)
		}
	}
	for _, e := range c.exits {
		q.splits = append(q.splits, e.pods)
	}
	c.publish(d)
	q.dial = func(p *pod) *outcome {
		o := c.dialDomain(p, d, l.dialled)
		c.doubtAddress(o, p, d, l.dialled, c.mayUseName(p, d, l.dialled))
		o.as, o.seen = nil, nil // the lines of the outside have them
		return o
	}
	c.fromInside(l, q)
}

// domainHeading names the row of a name's line. It is "" for a port that nothing mentions together with the name.
func (l *line) domainHeading() string {
	isNamed := func(p policy.PortRange) bool { return p.Has(l.port.First, l.port.Protocol) }
	switch d := l.domain; {
	case d.anyPort:
		return d.entry
	case slices.ContainsFunc(d.named, isNamed):
		return d.entry + ":" + l.port.String()
	}
	return ""
}

// arrowsToDomains sums up the lines of each name, as arrowsOut does for the rest of the outside.
func (c *cluster) arrowsToDomains() (out []arrow) {
	of := map[*domain][]*line{}
	for _, l := range c.lines {
		of[l.domain] = append(of[l.domain], l)
	}
	for _, d := range c.asked.domains {
		arrows := c.arrowsOut(of[d])
		if len(arrows) > 1 && arrows[0].empty() {
			arrows = arrows[1:]
		}
		out = append(out, arrows...)
	}
	return out
}
