package paths

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// Each domain name that a rule, an expectation or a container mentions gets a made-up outside address. No two names
// share an address, so the DNS answer for one name allows nothing else. lookup.go simulates the lookups, and package
// judge considers the real address of the name.

// findDomains collects the domain names outside the cluster that must be tested, and appends them to scope.domains. The
// names come from the given egress rules, from the configuration of containers, and from ExternalName Services. Each
// name gets invented addresses that nothing else uses.
//
// The argument regions lists the address ranges outside the cluster that policy rules distinguish. findDomains records
// which of these ranges may contain the real addresses of each name.
func findDomains(scope *surveyScope, clusters []*Dialler, rules []*policy.Rule, regions []*model.Region) {
	rules = slices.Clone(rules)
	for _, c := range clusters {
		for _, need := range c.Zones.HostNeeds() {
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
			entries[entry] = names.IsDomain(entry) && !first.Zones.IsClusterName(entry)
		}
	}
	if len(entries) == 0 {
		return
	}
	spare := names.NewAddressPool(modelsOf(clusters), rules, regions)
	for _, entry := range lists.SortedKeys(entries) {
		if !entries[entry] {
			continue
		}
		d := first.Zones.NewDomain(entry)
		first.Zones.FindPlaces(d, regions, first.SeenNames, first.Expect.DeniesName(d))
		for family := range model.DocumentationAddrs {
			if a := spare.Take(family); a.IsValid() {
				d.Addrs = append(d.Addrs, a)
			}
		}
		d.FindPorts(rules)
		scope.domains = append(scope.domains, d)
	}
}

// aliasRules returns dummy egress rules for the ExternalName Services that point to hosts outside the cluster. Each
// rule lists the fully qualified names of one Service, and ports. The rules enforce nothing; they only cause those
// names to be tested.
//
// If no policy has domain names, policies treat such a host like any other outside address. A Service then gets a rule
// only if the user's expectations (c.Expect) refer to that Service.
func (c *Dialler) aliasRules() (out []*policy.Rule) {
	hasRules := len(c.Cluster.ToDomains) > 0
	for _, svc := range c.Zones.Aliases() {
		full := c.Zones.FullNames(svc)
		chain := c.Zones.ChainOf(svc)
		isAllowed := slices.ContainsFunc(full, func(name string) bool { return !c.Zones.PodsWithRuleFor(name).Empty() })
		isTested := isAllowed || (hasRules && c.Cluster.TestsNamespace(svc.Namespace))
		for _, e := range cmp.Or(c.Expect, &expect.Expectations{}).Lines {
			matches := (hasRules && e.To.IsBehind(chain)) ||
				(e.To.MatchesService(svc) && c.Cluster.TestsNamespace(svc.Namespace))
			isTested = isTested || (matches && e.Verb != expect.Keep)
			if matches && e.To.Port.Protocol != "" {
				out = append(out, &policy.Rule{Domains: full, Ports: []policy.PortRange{e.To.Port}})
			}
		}
		if isTested {
			out = append(out, &policy.Rule{Domains: full, Ports: names.PortsOf(svc)})
		}
	}
	return out
}

// dialDomains tests the connections to each domain name in c.Facts.Domains. For each name, it adds one Line of results
// for each port range that rules or expectations mention, and one Line for all other ports.
func (c *Dialler) dialDomains() {
	if len(c.Facts.Domains) == 0 || c.internet == nil {
		return
	}
	c.Facts.Assumptions = append(c.Facts.Assumptions,
		"no two domain names share an address, and no public name has an address in a "+
			"link-local network or in the cluster, or in a private network unless a deny line has the name")
	for _, d := range c.Facts.Domains {
		for _, piece := range d.Region.Ports {
			c.addDomainLine(&facts.Line{Domain: d, Port: piece, Dialled: policy.Port(piece.First, piece.Protocol)})
		}
		if d.Region.Other.Protocol != "" {
			c.addDomainLine(&facts.Line{Domain: d, Dialled: d.Region.Other})
		}
	}
}

// addDomainLine tests the DNS lookup and the connection from every client Pod to one port of a domain name. The caller
// sets the name in l.Domain, and the port in l.Port and l.Dialled. addDomainLine stores the outcomes in l, and adds l
// to c.Facts.
func (c *Dialler) addDomainLine(l *facts.Line) {
	d := l.Domain
	l.Kind = facts.ToOutside
	l.Region = d.Region
	l.Target = d.Entry
	l.ID = "name " + d.Entry + " " + l.Port.String()
	c.Facts.AddLine(l)
	spec := dialSpec{splits: slices.Clone(c.resolver().splits), byNode: c.resolver().byNode}
	for _, a := range d.Addrs {
		spec.to = append(spec.to, model.Destination{End: model.End{Addr: a}, Port: l.Dialled.First,
			Protocol: l.Dialled.Protocol})
	}
	for _, x := range c.Cluster.ToDomains {
		if x.HasDomain(d.Host) {
			spec.splits = append(spec.splits, x.Subjects)
		}
	}
	for _, x := range c.Cluster.ToAddresses {
		if x.HasPort(l.Dialled.First, l.Dialled.Protocol, nil) && d.MayMatch(x.Rule) {
			spec.splits = append(spec.splits, x.Subjects)
		}
	}
	for _, w := range c.Cluster.Dialling {
		var pinning bitset.Set
		for _, p := range w.Clients {
			if c.Cluster.HostAliases(p, d.Host) != nil {
				pinning.Add(p.Index)
			}
		}
		if !pinning.Empty() {
			spec.splits = append(spec.splits, pinning)
		}
	}
	for _, e := range c.Cluster.Egresses {
		spec.splits = append(spec.splits, e.Pods)
	}
	c.publish(d)
	spec.dial = func(p *model.Pod) *facts.Outcome {
		o := c.dialDomain(p, d, l.Dialled)
		c.Judge.AddAddressDoubt(o, p, d, l.Dialled, c.mayUseName(p, d, l.Dialled))
		// The Lines of the outside regions report the source addresses.
		o.As = nil
		o.Seen = nil
		o.Sources = nil
		return o
	}
	c.dialFromPods(l, spec)
}
