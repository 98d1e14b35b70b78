package paths

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/services/serviceproxy"
	"towtank/datapath"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

// A client looks up a name at the cluster's DNS, with simulated packets, just before it dials that name. The agent's
// limit on resolved addresses per Pod therefore never evicts the address that is being tested.

// longTTL is the TTL of simulated DNS answers. It is longer than any test.
const longTTL = 24 * time.Hour

// publish adds a DNS record for domain d to the simulation, so that probes in a scenario can use the name. Further
// calls for the same Domain do nothing.
func (c *Dialler) publish(d *names.Domain) {
	if r := c.resolver(); !r.published[d] && len(d.Addrs) > 0 {
		r.published[d] = true
		step := lang.DNS{Name: d.Host, TTL: new(longTTL)}
		for _, a := range d.Addrs {
			step.Addresses = append(step.Addresses, lang.Address{Kind: lang.AddrIP, IP: a})
		}
		c.Do(step)
	}
}

// queryOf returns the UDP flow of a DNS query from Pod p to the cluster's DNS Service. It reports false if there is no
// such Service in an IP family of the Pod.
func (c *Dialler) queryOf(p *model.Pod) (sim.Flow, bool) {
	r := c.resolver()
	if r.service != nil {
		for _, a := range model.Addresses(r.service.Spec.ClusterIPs) {
			if p.HasFamily(a) {
				return sim.Flow{From: c.sourceOf(p), To: a, Port: dns.Port, Proto: packet.ProtoUDP}, true
			}
		}
	}
	return sim.Flow{}, false
}

// query simulates DNS queries from Pod p to all endpoints of the cluster's DNS, and returns their outcome. The outcome
// is cached. If the queries cannot be simulated, the outcome has Tried == 0, and its Doubts field gives the reason.
func (c *Dialler) query(p *model.Pod) *facts.Outcome {
	r := c.resolver()
	if r.queries[p] != nil {
		return r.queries[p]
	}
	o := &facts.Outcome{}
	r.queries[p] = o
	f, ok := c.queryOf(p)
	switch {
	case c.usesOtherResolver(p):
		o.Doubts = []*facts.Cause{otherResolverDoubt()}
	case !ok:
		o.Doubts = []*facts.Cause{facts.Because(facts.Unknown,
			"The simulation has no DNS Service, so lookups are not simulated")}
	case serviceproxy.Decide(c.Facts.AgentConfig, r.service).Proxy != serviceproxy.Agent:
		o.Doubts = []*facts.Cause{facts.Because(facts.Unknown, "Service %s %s, so lookups are not simulated",
			model.Key(r.service), serviceproxy.Decide(c.Facts.AgentConfig, r.service))}
	case c.blockedCacheDoubt(p) != nil:
		o.Doubts = []*facts.Cause{c.blockedCacheDoubt(p)}
	case c.lacksTCP(p):
		o.Doubts = []*facts.Cause{facts.Because(facts.Unknown,
			"The client's dnsConfig has the option use-vc, and policies block DNS "+
				"over TCP. With glibc or Go it cannot look up names")}
	default:
		for _, b := range c.dial(f) {
			a := attempt{from: p, flow: f, Branch: b, to: c.arrival(b, corev1.ProtocolUDP)}
			if b.Verdict != sim.OK {
				a.cause = c.dropCause(f, b)
			}
			if b.Verdict != sim.OK && (a.cause == nil || r.trustsOtherServers() || c.SeenOtherDNS) {
				o.Doubts = lists.Union(o.Doubts,
					facts.Because(facts.Unknown, "The client gets no answer from Service %s in the "+
						"simulation, but it may use a DNS server that is not simulated", model.Key(r.service)))
			}
			c.Record(o, a)
		}
	}
	return o
}

// lookUp simulates Pod p looking up the domain d in DNS, and lets the node's agent process the answer.
func (c *Dialler) lookUp(p *model.Pod, d *names.Domain) {
	r := c.resolver()
	f, _ := c.queryOf(p)
	var name dns.Name
	for _, a := range d.Addrs {
		name.Addresses = append(name.Addresses, dns.Address{Addr: a, TTL: longTTL})
	}
	const buffer = 512 // enough for one address
	for _, own := range p.Addresses {
		x, err := dns.Zone{d.Host: name}.Ask(d.Host, own.Is6(), false, buffer)
		var result sim.Result
		if err == nil {
			result, err = c.World.Ask(f, x)
		}
		c.Err = cmp.Or(c.Err, err)
		for _, a := range x.Addresses {
			if result.Verdict == sim.OK {
				r.received.Add(own, a.Addr, d.Host)
			}
		}
	}
	c.Err = cmp.Or(c.Err, c.World.Settle(lang.DefaultSettle))
	applyDifferences(c.World, c.differences, nil) // time has passed, so an agent may have undone them
}

// dialDomain tests a connection from Pod p to the given port of domain d, including the DNS lookup before it. It
// connects to each address of the domain whose IP family the Pod has, and returns the combined outcome.
func (c *Dialler) dialDomain(p *model.Pod, d *names.Domain, port policy.PortRange) *facts.Outcome {
	r := c.resolver()
	return c.WithLookup(p, d, port, func(o *facts.Outcome, answered bool) {
		if answered && r.lastLookup[p] != d && c.hasNameRules(p) {
			r.lastLookup[p] = d
			c.lookUp(p, d)
		}
		for _, a := range d.Addrs {
			if p.HasFamily(a) {
				destination := model.Destination{End: model.End{Addr: a}, Port: port.First, Protocol: port.Protocol}
				c.DialOutside(o, p, destination, false)
			}
		}
		if query := r.queries[p]; query.Level() == facts.AllPass && c.Cluster.HostAliases(p, d.Host) == nil &&
			model.Key(r.service) == model.DNSService && o.Got != "" {
			if o.Probe.To.IP.Is6() && p.Network.V4 {
				o.Probe.Flow.Family = "v6"
			}
			o.Probe.To.Address = lang.Address{Kind: lang.AddrExternal, Name: d.Host}
		}
	})
}

// WithLookup returns the outcome of a connection from Pod p to the given port of domain d, taking into account whether
// the Pod can look up the name in DNS.
//
// The function connect must test the connection itself, and add the result to its argument o. Its argument
// hasTrustedAnswer is true if the Pod gets a DNS answer from a server that Towtank trusts. Egress rules with domain
// names allow only the addresses in such answers.
func (c *Dialler) WithLookup(p *model.Pod, d *names.Domain, port policy.PortRange,
	connect func(o *facts.Outcome, hasTrustedAnswer bool)) *facts.Outcome {
	r := c.resolver()
	o := &facts.Outcome{}
	query := &facts.Outcome{}
	hasRule := c.hasRuleFor(p, d, port)
	// No policy applies to a hostNetwork Pod, and it uses the DNS servers of its node.
	if !p.Network.HostNetwork && c.Cluster.HostAliases(p, d.Host) == nil {
		query = c.query(p)
	}
	answered := query.Level() == facts.AllPass
	connect(o, answered && r.trusts(r.service))
	needsAnswer := func(a netip.Addr) bool { return p.HasFamily(a) && !p.Allows(a, port) }
	switch open := o.Passed; {
	case !open && !hasRule: // no answer would allow the connection
	case query.Tried == 0 && !hasRule && !c.Cluster.Restricted.Has(p.Index) && !c.lacksTCP(p): // no query is blocked
	case len(query.Doubts) > 0:
		o.Doubts = lists.Union(o.Doubts, query.Doubts...)
		o.Certain = false
	case answered && hasRule && c.untrustedDoubt(p) != nil && slices.ContainsFunc(d.Addrs, needsAnswer):
		o.Doubts = lists.Union(o.Doubts, c.untrustedDoubt(p))
		o.Certain = false
	case answered && open && r.upstreamDoubt != nil:
		o.Doubts = lists.Union(o.Doubts, r.upstreamDoubt)
		o.Certain = false
	case answered || query.Tried == 0:
	case open:
		o.Doubts = lists.Union(o.Doubts,
			facts.Because(facts.Unknown, "The client cannot look up names, because its queries to the "+
				"cluster's DNS are blocked. No policy keeps it from the address itself"))
	case query.Passed:
		o.Doubts = lists.Union(o.Doubts,
			facts.Because(facts.Unknown, "The client reaches only some Pods of the cluster's DNS"))
		o.Certain = false
	default:
		o.Causes = []*facts.Cause{c.withoutAnswer(p, query)}
	}
	return o
}

func (c *Dialler) hasNameRules(p *model.Pod) bool {
	return slices.ContainsFunc(c.Cluster.ToDomains, func(x *model.EgressRule) bool { return x.Subjects.Has(p.Index) })
}

// hasRuleFor reports whether Pod p has an egress rule for the domain d and the given port. It is false if the Pod
// resolves the name through hostAliases instead of DNS.
func (c *Dialler) hasRuleFor(p *model.Pod, d *names.Domain, port policy.PortRange) bool {
	if c.Cluster.HostAliases(p, d.Host) != nil {
		return false
	}
	return slices.ContainsFunc(c.Cluster.ToDomains, func(x *model.EgressRule) bool {
		return x.Subjects.Has(p.Index) && x.HasPort(port.First, port.Protocol, nil) && x.HasDomain(d.Host)
	})
}

// mayUseName reports whether Pod p has an egress rule for the domain d and the given port, and the Pod's DNS queries
// may succeed.
func (c *Dialler) mayUseName(p *model.Pod, d *names.Domain, port policy.PortRange) bool {
	return c.hasRuleFor(p, d, port) && (c.query(p).Passed || len(c.query(p).Doubts) > 0)
}

// withoutAnswer returns the explanation for a connection from Pod p that fails because the Pod gets no DNS answer. The
// Pod has an egress rule for the domain name, but such a rule allows only addresses that the Pod has received from DNS.
// The argument query is the outcome of the Pod's failed DNS query.
func (c *Dialler) withoutAnswer(p *model.Pod, query *facts.Outcome) *facts.Cause {
	first := query.Causes[0]
	if first.Of != nil {
		first = cmp.Or(first.Of(p), first)
	}
	why := facts.Because(first.Verdict, "The client cannot look up names, and a rule with domainNames allows only the "+
		"addresses that it has received. %s", first.Text())
	why.Policies = first.Policies
	return why
}

// Lookup is the result of the simulated DNS lookup that precedes the trace of a single connection to a domain name.
type Lookup struct {
	// Address is the address that the name resolves to.
	Address netip.Addr
	// Setup are the scenario steps that the lookup has already run. Files are the manifests that they apply.
	Setup []lang.Step
	Files []lang.Manifest
	// Notes lists the assumptions that were made. Unknown, if set, is why a real connection may get a different
	// verdict.
	Notes   []string
	Unknown string
	// Server is the DNS Service that the client queried, if any. Failed is set if the query did not get through.
	Server string
	Failed bool
	// Pinned is set if the address is from the client's hostAliases.
	Pinned bool

	// doubtAddress is set if Address is made up. It adds any doubt about the real address to an outcome.
	doubtAddress func(*facts.Outcome, policy.PortRange)
}

// Doubt returns the reason why a real cluster may give the connection f a different verdict than the simulation. The
// simulation may have invented an address for the looked-up name, and policies may treat the name's real address
// differently. Doubt returns "" if there is no such reason, or if the address was not invented.
func (l Lookup) Doubt(f sim.Flow) string {
	o := &facts.Outcome{}
	if l.doubtAddress != nil {
		l.doubtAddress(o, policy.PortRange{Protocol: netpol.Protocol(f.Proto), First: f.Port, Last: f.Port})
	}
	if len(o.Doubts) == 0 {
		return ""
	}
	return o.Doubts[0].Text()
}

// LookUp simulates a Pod looking up the given domain name in DNS. The argument client is the Pod's "namespace/name".
// The simulation live must have been built from plan p. No query is sent if the client is not a Pod, or uses
// hostNetwork.
//
// If fixedAddr is valid, the name resolves to fixedAddr. If not, the name resolves to an entry of the Pod's
// hostAliases, or else to an invented address. The argument v6 selects the IP family of that entry or invented address.
func LookUp(live *runner.Live, p *plan.Plan, client, name string, fixedAddr netip.Addr, v6 bool) (Lookup, error) {
	c := New(live, Options{Plan: p})
	out := Lookup{Address: fixedAddr}
	rules := [2][]*policy.Rule{policy.Egress: c.Cluster.Rules(policy.Egress)}
	if !fixedAddr.IsValid() {
		out.Address = names.NewAddressPool([]*model.Cluster{c.Cluster}, rules[policy.Egress],
			nil).Take(map[bool]int{true: 1}[v6])
	}
	from := c.Cluster.Pods[client]
	if from == nil || from.Network.HostNetwork || c.sourceOf(from) == nil || !out.Address.IsValid() {
		return out, nil
	}
	for _, a := range c.Cluster.HostAliases(from, name) {
		if a.Is6() == v6 && (!fixedAddr.IsValid() || fixedAddr == a) {
			return Lookup{Address: a, Pinned: true}, nil
		}
	}
	if n := c.Cluster.AssumedDNS(); n != nil && c.nodesAreUniform() {
		c.StartPods(n)
		from = c.Cluster.Pods[client]
	}
	c.publish(&names.Domain{Host: name, Addrs: []netip.Addr{out.Address}})
	query := c.query(from)
	if len(query.Doubts) > 0 && (c.Cluster.Restricted.Has(from.Index) || c.lacksTCP(from)) {
		out.Unknown = query.Doubts[0].Text()
	}
	if query.Tried > 0 && len(query.Doubts) == 0 {
		out.Server = model.Key(c.dns.service)
		out.Failed = query.Stopped
		if query.Stopped && query.Passed {
			out.Unknown = "the client reaches only some Pods of the cluster's DNS"
		} else if !query.Stopped && c.dns.upstreamDoubt != nil {
			out.Unknown = c.dns.upstreamDoubt.Text()
		}
	}
	if why := c.untrustedDoubt(from); why != nil && !out.Failed && c.Zones.PodsWithRuleFor(name).Has(from.Index) {
		out.Unknown = why.Text()
	}
	if !fixedAddr.IsValid() && !out.Failed {
		d := c.Zones.NewDomain(name)
		c.Zones.FindPlaces(d, model.FindRegions([]*model.Cluster{c.Cluster}, rules), nil, false)
		d.Addrs = []netip.Addr{out.Address}
		out.doubtAddress = func(o *facts.Outcome, port policy.PortRange) {
			c.Judge.AddAddressDoubt(o, from, d, port, c.mayUseName(from, d, port))
		}
	}
	if out.Server != "" && !out.Failed {
		server := lang.Address{Kind: lang.AddrService, Namespace: c.dns.service.Namespace, Name: c.dns.service.Name}
		c.Do(lang.Lookup{From: from.Address, Name: name, Server: server})
		// Unlike settle, this waits for no audit, which would undo the differences of real nodes.
		c.Do(lang.Advance{Duration: 100 * time.Millisecond})
		for _, d := range c.differences {
			if d.Object().Kind() == datapath.KindFlow { // the agent may have written it for the answer
				step := lang.Host{Node: Ref(c.World.Node(d.Node)), Text: d.Command()}
				c.Err = cmp.Or(c.Err, live.Do(lang.Line{Step: step}))
				c.Facts.Setup = append(c.Facts.Setup, step)
			}
		}
	}
	out.Setup = c.Facts.Setup
	out.Files = c.Facts.Files
	out.Notes = c.Facts.Assumptions
	return out, c.Err
}

// IsOutsideName reports whether the given name refers to a host outside the cluster, rather than to a Service or Pod
// (see names.Zones.IsOutsideName). It is false for a name that starts with a wildcard. The cluster is the simulation
// live, which must have been built from plan p.
func IsOutsideName(live *runner.Live, p *plan.Plan, name string) bool {
	return !strings.HasPrefix(name, "*") && New(live, Options{Plan: p}).Zones.IsOutsideName(name)
}

// AliasName returns the fully qualified name that clients look up for the ExternalName Service svc. It returns ""
// unless svc leads to a host outside the cluster. The cluster is the simulation live, which must have been built from
// plan p.
func AliasName(live *runner.Live, p *plan.Plan, svc *corev1.Service) string {
	if c := New(live, Options{Plan: p}); c.Zones.IsAlias(svc) {
		return c.Zones.FullName(svc)
	}
	return ""
}

// findLookups records in c.Facts.Lookups the DNS problems that can break egress rules with domain names. There are
// three such problems:
//   - A workload with such rules may use a DNS server whose answers Towtank does not trust.
//   - A workload with such rules can query DNS over UDP, but not over TCP.
//   - Policies may keep the cluster's DNS from reaching its upstream servers.
func (c *Dialler) findLookups() {
	if c.dns == nil {
		return
	}
	c.Facts.Lookups = facts.Lookups{Untrusted: map[*model.Workload]*facts.Cause{}, UpstreamDoubt: c.dns.upstreamDoubt}
	for _, w := range c.Cluster.Dialling {
		if p := w.Clients[0]; w.Rank() == 0 && c.hasNameRules(p) {
			c.Facts.Lookups.Untrusted[w] = c.untrustedDoubt(p)
			if c.query(p).Passed && c.tcpIsBlocked(p) {
				c.Facts.Lookups.OnlyUDP = append(c.Facts.Lookups.OnlyUDP, w)
			}
		}
	}
}
