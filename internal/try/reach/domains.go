package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
	"towtank/internal/try/plan"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// Each domain name that a rule, an expectation or a container mentions gets an outside host. No two names share an
// address, so the answer for one name allows nothing else. lookup.go has the clients ask for it.

// domain is a name outside the cluster, with its made-up addresses.
type domain struct {
	// entry may have a wildcard. host is the name that clients look up.
	entry, host string
	addrs       []netip.Addr
	// region has only the ports that rules tell apart.
	region *region
	// named are the ports that are mentioned together with the name. They get a row each, unless anyPort is set.
	named   []ports
	anyPort bool
}

// seenName is an address that a recording has with a name.
type seenName struct {
	name string
	addr netip.Addr
}

var domainSyntax = regexp.MustCompile(
	`^(\*\.)?([a-z0-9]([-\w]{0,61}[a-z0-9])?\.)+[a-z]([-\w]{0,61}[a-z0-9])?$`)

// wildcardLabel replaces a wildcard in the name that clients look up.
const wildcardLabel = "any-name"

// isDomain reports whether a text in lower case is a domain name, which may start with a wildcard.
func isDomain(text string) bool {
	const longest = 253 - len(wildcardLabel)
	return len(text) <= longest && domainSyntax.MatchString(text)
}

func hostFor(entry string) string { return strings.Replace(entry, "*", wildcardLabel, 1) }

func (r *rule) hasDomain(host string) bool {
	return slices.ContainsFunc(r.domains, func(entry string) bool { return netpol.DomainMatches(entry, host) })
}

// allowedName returns the Pods that have a rule for a name, on any port.
func (c *cluster) allowedName(host string) (out set) {
	for _, x := range c.index.toDomains {
		if x.hasDomain(host) {
			out = out.or(x.subjects)
		}
	}
	return out
}

// isClusterName reports whether the cluster's DNS may answer a name with the address of a Service or a Pod.
func (c *cluster) isClusterName(entry string) bool {
	service, rest, _ := strings.Cut(entry, ".")
	namespace, suffix, _ := strings.Cut(rest, ".")
	inCluster := strings.Contains(entry+".", ".svc.") || strings.HasSuffix("."+entry, ".cluster.local") ||
		entry == "*.local"
	o, _ := c.world.Kube.Get(kube.KindService, namespace, service)
	if svc, ok := o.(*corev1.Service); ok && (inCluster || suffix == "") {
		return svc.Spec.Type != corev1.ServiceTypeExternalName
	}
	return inCluster
}

// findClusterNames notes the Pods that have a rule for a name of the cluster itself.
func (c *cluster) findClusterNames() {
	for _, x := range c.index.toDomains {
		if slices.ContainsFunc(x.domains, c.isClusterName) {
			c.underClusterNames = c.underClusterNames.or(x.subjects)
		}
	}
	c.byClusterName = because(Unknown, "A rule with domainNames has a name of the cluster itself. It allows the Pods "+
		"whose addresses the client receives for that name, and such answers are not simulated")
}

// IsOutsideName reports whether a host is taken to be outside the cluster: a rule has its name, or it ends in a common
// top-level domain. Other names, such as db.prod, are more likely those of Services.
func IsOutsideName(policies *netpol.State, host string) bool {
	if !isDomain(host) || host[0] == '*' || strings.Contains(host+".", ".svc.") {
		return false
	}
	common := strings.Fields("com net org edu gov info biz cloud goog aws internal example")
	if last := host[strings.LastIndexByte(host, '.')+1:]; len(last) == 2 || slices.Contains(common, last) {
		return true
	}
	if policies != nil {
		for _, p := range policies.ClusterPolicies {
			rules := readClusterPolicy(p).rules[egress]
			if slices.ContainsFunc(rules, func(r *rule) bool { return r.hasDomain(host) }) {
				return true
			}
		}
	}
	return false
}

// hostNeed is an outside host that a workload is configured to dial.
type hostNeed struct {
	plan.Need
	of *workload
}

// hostNeeds returns the hosts of the workloads that have rules with domain names. Of other workloads nothing can be
// said, because the addresses of the hosts are not known.
func (c *cluster) hostNeeds() (out []hostNeed) {
	of := map[string]*workload{}
	for _, x := range c.index.toDomains {
		for i := range x.subjects.all() {
			if p := c.everyPod[i]; p.of.rank() == 0 && len(p.of.clients) > 0 {
				of[p.object()], of["Pod "+p.name] = p.of, p.of
			}
		}
	}
	for _, need := range c.Plan.Hosts {
		if w := of[need.Of]; w != nil && IsOutsideName(c.policies, need.Host) {
			out = append(out, hostNeed{need, w})
		}
	}
	return out
}

// findDomains gives addresses to the names of some rules and containers, and to those of a recording.
func findDomains(q *asked, clusters []*cluster, rules []*rule, regions []*region) {
	rules = slices.Clone(rules)
	for _, c := range clusters {
		for _, need := range c.hostNeeds() {
			r := &rule{domains: []string{need.Host}}
			if need.Port != 0 {
				r.ports = []ports{single(uint16(need.Port), corev1.ProtocolTCP)}
			}
			rules = append(rules, r)
		}
	}
	entries := map[string]bool{}
	for _, r := range rules {
		for _, entry := range r.domains {
			entries[entry] = isDomain(entry) && !clusters[0].isClusterName(entry)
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
		d := &domain{entry: entry, host: hostFor(entry), region: &region{}}
		for family := range farAway {
			if a := spare.anywhere(family); a.IsValid() {
				d.addrs = append(d.addrs, a)
			}
		}
		d.findPorts(rules)
		q.domains = append(q.domains, d)
	}
	q.seenDomains = map[seenName]*domain{}
	alike := map[string]*domain{}
	for _, s := range clusters[0].seenNames {
		key := fmt.Sprint(s.name, " ", spare.networkOf(s.addr))
		if alike[key] == nil && !clusters[0].allowedName(s.name).empty() {
			if a := spare.like(s.addr); a.IsValid() {
				alike[key] = &domain{entry: s.name, host: s.name, addrs: []netip.Addr{a}}
				q.seenAddresses = append(q.seenAddresses, a)
			}
		}
		q.seenDomains[s] = alike[key]
	}
}

func (d *domain) findPorts(rules []*rule) {
	var all []ports
	for _, r := range rules {
		if r.hasDomain(d.host) {
			d.named = append(d.named, r.ports...)
			d.anyPort = d.anyPort || len(r.ports) == 0 && r.of != nil
		} else if r.everybody || slices.ContainsFunc(d.addrs, r.networks.contains) {
			all = append(all, r.ports...)
		}
	}
	d.anyPort = d.anyPort || len(d.named) == 0
	d.region.ports, d.region.other = pieces(append(all, d.named...))
}

// spares hands out addresses that nothing in the simulation has.
type spares struct {
	families     [2]bool
	taken, named []netip.Prefix
	last         map[netip.Prefix]netip.Addr // where the search in a network goes on
}

func newSpares(clusters []*cluster, rules []*rule, regions []*region) *spares {
	s := &spares{last: map[netip.Prefix]netip.Addr{}}
	for _, c := range clusters {
		s.taken = slices.Concat(s.taken, c.taken(), c.machines())
		for _, at := range c.Plan.APIServer {
			s.taken = append(s.taken, alone(at.Addr()))
		}
		s.families[0], s.families[1] = s.families[0] || c.world.Options().V4, s.families[1] || c.world.Options().V6
	}
	for _, r := range regions {
		s.taken = append(s.taken, alone(r.addr))
	}
	for _, r := range rules {
		s.named = append(s.named, r.networks.prefixes()...)
	}
	slices.SortFunc(s.taken, byStart)
	slices.SortFunc(s.named, byStart)
	return s
}

// networkOf returns the narrowest network of a rule that has an address, or else that of all addresses.
func (s *spares) networkOf(a netip.Addr) netip.Prefix {
	network := netip.PrefixFrom(a, 0).Masked()
	for _, p := range s.named {
		if p.Contains(a) && p.Bits() > network.Bits() {
			network = p
		}
	}
	return network
}

// like returns an address that all rules treat like the given one. It is invalid if there is none.
func (s *spares) like(a netip.Addr) netip.Addr {
	if family := familyOf(a); !s.families[family] { // then no rule names that family either
		return s.anywhere(1 - family)
	}
	network := s.networkOf(a)
	start := network.Addr().Next()
	if network.Bits() == 0 {
		start = farAway[familyOf(a)]
	}
	return s.take(network, start)
}

// anywhere returns an address that no rule names or, if rules name them all, a public one. It is invalid if the cluster
// lacks the family.
func (s *spares) anywhere(family int) netip.Addr {
	if !s.families[family] {
		return netip.Addr{}
	}
	start := farAway[family]
	if a := s.take(netip.PrefixFrom(start, 0).Masked(), start); a.IsValid() {
		return a
	}
	return s.take(s.networkOf(start), start)
}

func (s *spares) take(network netip.Prefix, start netip.Addr) netip.Addr {
	a := free(network, cmp.Or(s.last[network], start), s.taken, s.named)
	if a.IsValid() {
		s.last[network], s.taken = a, append(s.taken, alone(a))
	}
	return a
}

// domains adds the lines of the names: one for each port that is named, and one for the others.
func (c *cluster) domains() {
	if len(c.asked.domains) == 0 || c.internet == nil {
		return
	}
	c.t.Assumed = append(c.t.Assumed, "each domain name has an address of its own outside the cluster, which is in "+
		"no network that a rule names")
	for _, d := range c.asked.domains {
		for _, piece := range d.region.ports {
			c.domainLine(&line{domain: d, port: piece, dialled: single(piece.first, piece.protocol)})
		}
		if d.region.other.protocol != "" {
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
		q.to = append(q.to, destination{at: netip.AddrPortFrom(a, l.dialled.first), protocol: l.dialled.protocol})
	}
	for _, x := range c.index.toDomains {
		if x.hasDomain(d.host) {
			q.splits = append(q.splits, x.subjects)
		}
	}
	for _, e := range c.exits {
		q.splits = append(q.splits, e.pods)
	}
	c.publish(d)
	q.dial = func(p *pod) *outcome {
		o := c.dialDomain(p, d, func(o *outcome, a netip.Addr) {
			c.leave(o, p, destination{at: netip.AddrPortFrom(a, l.dialled.first), protocol: l.dialled.protocol}, false)
		})
		o.as, o.seen = nil, nil // the lines of the outside have them
		return o
	}
	c.fromInside(l, q)
}

// domainHeading names the row of a name's line. It is "" for a port that nothing mentions together with the name.
func (l *line) domainHeading() string {
	isNamed := func(p ports) bool { return p.has(l.port.first, l.port.protocol) }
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

// ruleByAddress returns a rule that would let a workload reach the target of a line if the name had an address in one
// of the rule's networks, or nil.
func (c *cluster) ruleByAddress(w *workload, l *line) *exitRule {
	narrow := func(b block) bool {
		isAPI := func(at netip.AddrPort) bool { return alone(at.Addr()) == b.cidr }
		return b.cidr.Bits() > 0 && !slices.ContainsFunc(c.Plan.APIServer, isAPI)
	}
	for _, x := range c.index.toAddresses {
		if !x.denies && x.at(l.dialled.first, l.dialled.protocol, nil) && slices.ContainsFunc(x.networks, narrow) &&
			slices.ContainsFunc(w.clients, func(p *pod) bool { return x.subjects.has(p.index) }) {
			return x
		}
	}
	return nil
}

// mayReachByAddress describes the clients of which it is not known whether they are kept from a name.
func (c *cluster) mayReachByAddress(clients set, l *line) (out []string) {
	for i := range clients.all() {
		if w := c.clients[i].workload; w != nil {
			if x := c.ruleByAddress(w, l); x != nil {
				out = append(out, fmt.Sprintf("%s allows %s some networks, and it is not known whether %s has an "+
					"address in them.", x.of.id, w.name, l.target))
			}
		}
	}
	return out
}

// warnOfHosts warns where a container is configured to dial an outside host, and policies block that.
func (c *cluster) warnOfHosts() {
	if c.Plan == nil {
		return
	}
	for _, need := range c.hostNeeds() {
		var blocking []string
		open := false
		for _, l := range c.lines {
			if l.domain == nil || l.domain.entry != need.Host ||
				need.Port != 0 && !l.port.has(uint16(need.Port), corev1.ProtocolTCP) {
				continue
			}
			if need.Port != 0 {
				l.needing.add(need.of.client.index)
			}
			o := l.of(need.of.client)
			// Without a port, any port that a rule has for the name will do.
			open = open || o.verdict() != Blocked && l.domainHeading() != "" ||
				need.Port != 0 && c.ruleByAddress(need.of, l) != nil
			for _, why := range o.why(need.of.client) {
				blocking = union(blocking, why.policies...)
			}
		}
		if open || len(blocking) == 0 {
			continue
		}
		dialled := need.Host
		if need.Port != 0 {
			dialled += fmt.Sprint(":", need.Port)
		}
		c.warn(need.Of, need.Field, "%s is configured to dial %s (%s), which is blocked by %s", need.of.id, dialled,
			need.Source, strings.Join(blocking, " and "))
	}
}

// name returns the name by which a use has dialled an outside host, or "".
func (u *use) name() string {
	name := dns.Key(u.Server.Name)
	if u.to != nil || u.Server.IsNode() || !isDomain(name) || name[0] == '*' {
		return ""
	}
	return name
}
