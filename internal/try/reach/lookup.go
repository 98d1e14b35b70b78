package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/datapath"
	"towtank/internal/netpol"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/packet"
)

// A client asks the cluster's DNS for a name just before it dials the name, with real packets. The limit on a Pod's
// addresses therefore never evicts the one that is tested.

// longTTL outlasts any test.
const longTTL = 24 * time.Hour

// publish adds a name to the scenario, so that probes can use it.
func (c *cluster) publish(d *domain) {
	if r := c.resolver(); !r.published[d] && len(d.addrs) > 0 {
		r.published[d] = true
		step := lang.DNS{Name: d.host, TTL: new(longTTL)}
		for _, a := range d.addrs {
			step.Addresses = append(step.Addresses, lang.Address{Kind: lang.AddrIP, IP: a})
		}
		c.do(step)
	}
}

// queryOf returns the flow of a Pod's queries, and reports whether it has a server to ask.
func (r *resolver) queryOf(p *pod) (sim.Flow, bool) {
	if r.service != nil {
		for _, a := range addresses(r.service.Spec.ClusterIPs) {
			if p.hasFamily(a) {
				return sim.Flow{From: p.source, To: a, Port: dns.Port, Proto: packet.ProtoUDP}, true
			}
		}
	}
	return sim.Flow{}, false
}

// query returns what becomes of a Pod's queries, at each endpoint of the cluster's DNS.
func (c *cluster) query(p *pod) *outcome {
	r := c.resolver()
	if r.queries[p] != nil {
		return r.queries[p]
	}
	o := &outcome{}
	r.queries[p] = o
	f, ok := r.queryOf(p)
	switch {
	case c.usesOtherResolver(p):
		o.doubts = []*cause{otherResolver()}
	case !ok:
		o.doubts = []*cause{because(Unknown, "The simulation has no DNS Service, so lookups are not simulated")}
	case c.cacheIsBlocked(p) != nil:
		o.doubts = []*cause{c.cacheIsBlocked(p)}
	case c.lacksTCP(p):
		o.doubts = []*cause{because(Unknown, "The client's dnsConfig has the option use-vc, and policies block DNS "+
			"over TCP. With glibc or Go it cannot look up names")}
	default:
		for _, b := range c.dial(f) {
			a := attempt{from: p, flow: f, Branch: b, to: c.arrival(b, corev1.ProtocolUDP)}
			if b.Verdict != sim.OK {
				a.why = c.stopped(f, b)
			}
			if b.Verdict != sim.OK && (a.why == nil || r.hasRivals() || c.seenOtherDNS) {
				o.doubts = union(o.doubts, because(Unknown, "The client gets no answer from Service %s in the "+
					"simulation, but it may use a DNS server that is not simulated", key(r.service)))
			}
			c.record(o, a)
		}
	}
	return o
}

// lookUp has a Pod look up a name, and lets the agent act on the answer.
func (c *cluster) lookUp(p *pod, d *domain) {
	r := c.resolver()
	f, _ := r.queryOf(p)
	var name dns.Name
	for _, a := range d.addrs {
		name.Addresses = append(name.Addresses, dns.Address{Addr: a, TTL: longTTL})
	}
	const buffer = 512 // enough for one address
	for _, own := range p.addresses {
		x, err := dns.Zone{d.host: name}.Ask(d.host, own.Is6(), false, buffer)
		var result sim.Result
		if err == nil {
			result, err = c.world.Ask(f, x)
		}
		c.err = cmp.Or(c.err, err)
		for _, a := range x.Addresses {
			if result.Verdict == sim.OK {
				r.received.Add(own, a.Addr, d.host)
			}
		}
	}
	c.err = cmp.Or(c.err, c.world.Settle(lang.DefaultSettle))
	repair(c.world, c.differences, nil) // time has passed, in which an agent may have undone them
}

// dialDomain has a Pod look up a name, and then dial each address that it can use.
func (c *cluster) dialDomain(p *pod, d *domain, port policy.PortRange) *outcome {
	r := c.resolver()
	return c.withLookup(p, d, port, func(o *outcome, answered bool) {
		if answered && r.latest[p] != d && c.hasNameRules(p) {
			r.latest[p] = d
			c.lookUp(p, d)
		}
		for _, a := range d.addrs {
			if p.hasFamily(a) {
				c.leave(o, p, destination{end{addr: a}, port.First, port.Protocol}, false)
			}
		}
		if query := r.queries[p]; query.level() == allWays && c.pinned(p, d.host) == nil &&
			key(r.service) == dnsService && o.got != "" {
			if o.probe.To.IP.Is6() && p.kind.v4 {
				o.probe.Flow.Family = "v6"
			}
			o.probe.To.Address = lang.Address{Kind: lang.AddrExternal, Name: d.host}
		}
	})
}

// withLookup returns what becomes of a connection to a name, including its lookup. It tells connect whether the Pod has
// received an answer that the agent trusts.
func (c *cluster) withLookup(p *pod, d *domain, port policy.PortRange, connect func(o *outcome, answered bool)) *outcome {
	r, o := c.resolver(), &outcome{}
	query, hasRule := &outcome{}, c.hasRuleFor(p, d, port)
	// No policy applies to a Pod on its node's network, and it asks the servers of its node.
	if !p.kind.hostNetwork && c.pinned(p, d.host) == nil {
		query = c.query(p)
	}
	answered := query.level() == allWays
	connect(o, answered && r.trusts(r.service))
	needsAnswer := func(a netip.Addr) bool { return p.hasFamily(a) && !c.allowedByAddress(p, a, port) }
	switch open := o.passed; {
	case !open && !hasRule: // no answer would allow the connection
	case query.tried == 0 && !hasRule && !c.index.restricted.has(p.index) && !c.lacksTCP(p): // no query is blocked
	case len(query.doubts) > 0:
		o.doubts, o.certain = union(o.doubts, query.doubts...), false
	case answered && hasRule && c.untrusted(p) != nil && slices.ContainsFunc(d.addrs, needsAnswer):
		o.doubts, o.certain = union(o.doubts, c.untrusted(p)), false
	case answered && open && r.cutOff != nil:
		o.doubts, o.certain = union(o.doubts, r.cutOff), false
	case answered || query.tried == 0:
	case open:
		o.doubts = union(o.doubts, because(Unknown, "The client cannot look up names, because its queries to the "+
			"cluster's DNS are blocked. No policy keeps it from the address itself"))
	case query.passed:
		o.doubts = union(o.doubts, because(Unknown, "The client reaches only some Pods of the cluster's DNS"))
		o.certain = false
	default:
		o.causes = []*cause{c.withoutAnswer(p, query)}
	}
	return o
}

func (c *cluster) hasNameRules(p *pod) bool {
	return slices.ContainsFunc(c.index.toDomains, func(x *exitRule) bool { return x.subjects.has(p.index) })
}

// hasRuleFor reports whether a Pod looks up a name, and has a rule for that name and a port.
func (c *cluster) hasRuleFor(p *pod, d *domain, port policy.PortRange) bool {
	return c.pinned(p, d.host) == nil && slices.ContainsFunc(c.index.toDomains, func(x *exitRule) bool {
		return x.subjects.has(p.index) && x.HasPort(port.First, port.Protocol, nil) && x.HasDomain(d.host)
	})
}

// mayUseName reports whether a Pod has a rule for a name and a port, and may get an answer for the name.
func (c *cluster) mayUseName(p *pod, d *domain, port policy.PortRange) bool {
	return c.hasRuleFor(p, d, port) && (c.query(p).passed || len(c.query(p).doubts) > 0)
}

// withoutAnswer is the cause where a rule would allow a name, but the Pod's queries get no answer.
func (c *cluster) withoutAnswer(p *pod, query *outcome) *cause {
	first := query.causes[0]
	if first.of != nil {
		first = cmp.Or(first.of(p), first)
	}
	why := because(first.verdict, "The client cannot look up names, and a rule with domainNames allows only the "+
		"addresses that it has received. %s", first.text())
	why.policies = first.policies
	return why
}

// Lookup is the question for a name that comes before a traced connection.
type Lookup struct {
	// Address is what the name leads to.
	Address netip.Addr
	// Setup has run already, and Files are those that it applies.
	Setup []lang.Step
	Files []lang.Manifest
	// Notes say what was assumed, and Unknown why a real connection may get another verdict.
	Notes   []string
	Unknown string
	// Server is the Service that the client has asked, if any. Failed is set if policies have blocked that.
	Server string
	Failed bool
	// Pinned is set if the address is from the client's hostAliases.
	Pinned bool

	// doubtAddress is set if the address is made up.
	doubtAddress func(*outcome, policy.PortRange)
}

// Doubt says why the name's real address may get another verdict than the made-up one in a flow, or returns "".
func (l Lookup) Doubt(f sim.Flow) string {
	o := &outcome{}
	if l.doubtAddress != nil {
		l.doubtAddress(o, policy.PortRange{Protocol: netpol.Protocol(f.Proto), First: f.Port, Last: f.Port})
	}
	if len(o.doubts) == 0 {
		return ""
	}
	return o.doubts[0].text()
}

// LookUp has a client look up a name, if it is a Pod. Unless an address is given, it makes one up.
func LookUp(live *scenarios.Live, p *plan.Plan, client, name string, at netip.Addr, v6 bool) (Lookup, error) {
	c := newCluster(live, Options{Plan: p})
	c.asked = &asked{}
	out := Lookup{Address: at}
	rules := [2][]*policy.Rule{policy.Egress: c.rules(policy.Egress)}
	if !at.IsValid() {
		out.Address = newSpares([]*cluster{c}, rules[policy.Egress], nil).take(map[bool]int{true: 1}[v6])
	}
	from := c.pods[client]
	if from == nil || from.kind.hostNetwork || from.source == nil || !out.Address.IsValid() {
		return out, nil
	}
	for _, a := range c.pinned(from, name) {
		if a.Is6() == v6 && (!at.IsValid() || at == a) {
			return Lookup{Address: a, Pinned: true}, nil
		}
	}
	if c.members(policy.NewSelector(dnsNamespace, nil, dnsLabels.AsSelector())).empty() && c.alike() {
		h := &neighbourhood{clusters: []*cluster{c}, alike: map[string]*neighbour{}, names: map[string]bool{}}
		h.add(dnsNamespace, dnsLabels, dnsName)
		c.moveIn(h)
		from = c.pods[client]
	}
	c.publish(&domain{host: name, addrs: []netip.Addr{out.Address}})
	query := c.query(from)
	if len(query.doubts) > 0 && (c.index.restricted.has(from.index) || c.lacksTCP(from)) {
		out.Unknown = query.doubts[0].text()
	}
	if query.tried > 0 && len(query.doubts) == 0 {
		out.Server, out.Failed = key(c.dns.service), query.stopped
		if query.stopped && query.passed {
			out.Unknown = "the client reaches only some Pods of the cluster's DNS"
		} else if !query.stopped && c.dns.cutOff != nil {
			out.Unknown = c.dns.cutOff.text()
		}
	}
	if why := c.untrusted(from); why != nil && !out.Failed && c.allowedName(name).has(from.index) {
		out.Unknown = why.text()
	}
	if !at.IsValid() && !out.Failed {
		d := c.newDomain(name, findRegions([]*cluster{c}, rules))
		d.addrs = []netip.Addr{out.Address}
		out.doubtAddress = func(o *outcome, port policy.PortRange) { c.doubtAddress(o, from, d, port, c.mayUseName(from, d, port)) }
	}
	if out.Server != "" && !out.Failed {
		server := lang.Address{Kind: lang.AddrService, Namespace: c.dns.service.Namespace, Name: c.dns.service.Name}
		c.do(lang.Lookup{From: c.address(from), Name: name, Server: server})
		// Unlike settle, this waits for no audit, which would undo the differences of real nodes.
		c.do(lang.Advance{Duration: 100 * time.Millisecond})
		for _, d := range c.differences {
			if d.Object().Kind() == datapath.KindFlow { // the agent may have written it for the answer
				step := lang.Host{Node: ref(c.world.Node(d.Node)), Text: d.Command()}
				c.err = cmp.Or(c.err, live.Do(lang.Line{Step: step}))
				c.t.setup = append(c.t.setup, step)
			}
		}
	}
	out.Setup, out.Files, out.Notes = c.t.setup, c.t.files, c.t.Assumed
	return out, c.err
}
