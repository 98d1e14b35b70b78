package reach

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/config"
	"towtank/datapath"
	"towtank/internal/netpol"
	"towtank/internal/try/plan"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// A client asks the cluster's DNS for a name just before it dials the name, with real packets. The limit on a Pod's
// addresses therefore never evicts the one that is tested.

// longTTL outlasts any test.
const longTTL = 24 * time.Hour

// resolver is the Service that Pods ask for names.
type resolver struct {
	// service is nil if the simulation has none that the agents trust.
	service *corev1.Service
	// hasRivals is set if the agents trust other servers too, which Pods may use instead.
	hasRivals bool
	// splits and byNode are as in dialling.
	splits []set
	byNode bool

	queries   map[*pod]*outcome
	latest    map[*pod]*domain
	published map[*domain]bool
	received  netpol.Answers
}

// resolver finds the cluster's DNS, and adds its Service if the input lacks it.
func (c *cluster) resolver() *resolver {
	if c.dns != nil {
		return c.dns
	}
	r := &resolver{queries: map[*pod]*outcome{}, latest: map[*pod]*domain{}, published: map[*domain]bool{}}
	c.dns = r
	c.policies.WithNames(r.received.Sure)
	trusted := (&config.Config{Resolvers: c.world.Options().Resolvers}).TrustedResolvers()
	r.service, r.hasRivals = c.trustedService(trusted), len(trusted) > 1
	var servers []*pod
	for i := range c.members(newSelection(dnsNamespace, nil, dnsLabels.AsSelector())).all() {
		if p := c.everyPod[i]; len(p.addresses) > 0 {
			servers = append(servers, p)
		}
	}
	switch {
	case r.service != nil:
		c.t.Assumed = append(c.t.Assumed, "Pods look up domain names at Service "+key(r.service))
		r.byNode = ptr.Deref(r.service.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
	case slices.Contains(trusted, dnsService) && len(servers) > 0 && c.alike():
		c.assumeDNSService(servers)
		r.service = c.trustedService(trusted)
	}
	var to []destination
	for _, p := range servers {
		for _, a := range p.addresses {
			to = append(to, destination{at: netip.AddrPortFrom(a, dns.Port), protocol: corev1.ProtocolUDP})
		}
	}
	if r.service != nil && c.serviceAt[key(r.service)] != nil {
		for _, sp := range c.serviceAt[key(r.service)].ports {
			to = append(to, sp.destinations()...)
		}
	}
	for _, d := range to {
		r.splits = append(r.splits, c.accessTo(d).splits...)
		if server := c.podAt[d.at.Addr()]; server != nil {
			r.splits = append(r.splits, setOf(server.index))
		}
	}
	var others set
	for _, p := range c.senders {
		if c.usesOtherResolver(p) {
			others.add(p.index)
		}
	}
	r.splits = append(r.splits, others, c.index.restricted)
	return r
}

// trustedService returns the cluster's DNS if the agents trust it, or else another Service that they trust, or nil.
func (c *cluster) trustedService(trusted []string) (found *corev1.Service) {
	for _, o := range c.world.Kube.List(kube.KindService) {
		svc := o.(*corev1.Service)
		names := func(text string) bool { return text == key(svc) || slices.Contains(svc.Spec.ClusterIPs, text) }
		if slices.ContainsFunc(trusted, names) && len(addresses(svc.Spec.ClusterIPs)) > 0 &&
			(found == nil || key(svc) == dnsService) {
			found = svc
		}
	}
	return found
}

// assumeDNSService adds the Service of the cluster's DNS. It gets no row. It has an EndpointSlice of its own, because
// selectors do not take assumed Pods.
func (c *cluster) assumeDNSService(servers []*pod) {
	c.List(kube.KindService) // the cluster's lists stay without the new objects
	c.List(kube.KindEndpointSlice)
	type object = map[string]any
	family := []string{"IPv4", "IPv6"}[familyOf(servers[0].addresses[0])]
	var endpoints []object
	for _, p := range servers {
		endpoints = append(endpoints, object{"addresses": p.addresses[:1], "nodeName": p.node})
	}
	served := []object{{"name": "dns", "port": dns.Port, "protocol": "UDP"},
		{"name": "dns-tcp", "port": dns.Port, "protocol": "TCP"}}
	_, name, _ := strings.Cut(dnsService, "/")
	file := lang.Manifest{Name: "assumed-dns.yaml"}
	for _, o := range []object{
		{"apiVersion": "v1", "kind": "Service", "metadata": object{"namespace": dnsNamespace, "name": name},
			"spec": object{"ipFamilies": []string{family}, "ports": served}},
		{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": family, "ports": served,
			"endpoints": endpoints, "metadata": object{"namespace": dnsNamespace, "name": dnsName,
				"labels": object{"kubernetes.io/service-name": name}}},
	} {
		text, _ := json.Marshal(o) // it is plain data
		file.Data = append(append(append(file.Data, "---\n"...), text...), '\n')
	}
	c.t.files = append(c.t.files, file)
	c.do(lang.Apply{File: file.Name}, file)
	c.do(lang.Settle{})
	c.t.Assumed = append(c.t.Assumed, "Pods look up domain names at Service "+dnsService+", which is not in the input")
}

// usesOtherResolver reports whether the dnsPolicy of a Pod leads to other servers than the cluster's DNS.
func (c *cluster) usesOtherResolver(p *pod) bool {
	if p.Pod == nil {
		return false
	}
	servers, own := c.Plan.Resolvers["Pod "+p.name]
	if !own {
		servers, own = c.Plan.Resolvers[p.object()]
	}
	svc := c.dns.service
	return own && (svc == nil || len(servers) == 0 || !slices.Contains(svc.Spec.ClusterIPs, servers[0].String()))
}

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
		o.doubts = []*cause{because(Unknown, "The client does not use the cluster's DNS (dnsPolicy), so its lookups "+
			"are not simulated. Rules with domainNames count only the answers of the agents' resolvers")}
	case !ok:
		o.doubts = []*cause{because(Unknown, "The simulation has no DNS Service that is among the agents' resolvers, "+
			"so lookups are not simulated")}
	default:
		for _, b := range c.dial(f) {
			a := attempt{from: p, flow: f, protocol: corev1.ProtocolUDP, Branch: b}
			if b.Verdict != sim.OK {
				a.why = c.stopped(f, b)
			}
			if b.Verdict != sim.OK && (a.why == nil || r.hasRivals || c.seenOtherDNS) {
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

// dialDomain has a Pod look up a name, and then calls dial for each address that the Pod can use.
func (c *cluster) dialDomain(p *pod, d *domain, dial func(*outcome, netip.Addr)) *outcome {
	r, o := c.resolver(), &outcome{}
	query, hasRule := &outcome{}, c.allowedName(d.host).has(p.index)
	if !p.kind.hostNetwork { // no policy applies to such a Pod, and it asks the servers of its node
		query = c.query(p)
	}
	answered := query.level() == allWays
	isSubject := func(x *exitRule) bool { return x.subjects.has(p.index) } // the agent reads no other Pod's answers
	if answered && r.latest[p] != d && slices.ContainsFunc(c.index.toDomains, isSubject) {
		r.latest[p] = d
		c.lookUp(p, d)
	}
	for _, a := range d.addrs {
		if p.hasFamily(a) {
			dial(o, a)
		}
	}
	if answered && key(r.service) == dnsService && r.published[d] && o.got != "" {
		if o.probe.To.IP.Is6() && p.kind.v4 {
			o.probe.Flow.Family = "v6"
		}
		o.probe.To.Address = lang.Address{Kind: lang.AddrExternal, Name: d.host}
	}
	switch open := o.passed; {
	case !open && !hasRule: // no answer would allow the connection
	case query.tried == 0 && !hasRule && !c.index.restricted.has(p.index): // nothing can block its queries
	case len(query.doubts) > 0:
		o.doubts, o.certain = union(o.doubts, query.doubts...), false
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
}

// LookUp has a client look up a name, if it is a Pod. Unless an address is given, it makes one up.
func LookUp(live *scenarios.Live, p *plan.Plan, client, name string, at netip.Addr, v6 bool) (Lookup, error) {
	c := newCluster(live, Options{Plan: p})
	c.asked = &asked{}
	out := Lookup{Address: at}
	if !at.IsValid() {
		var rules []*rule
		for _, policy := range c.index.all {
			rules = append(rules, policy.rules[egress]...)
		}
		out.Address = newSpares([]*cluster{c}, rules, nil).anywhere(map[bool]int{true: 1}[v6])
	}
	from := c.pods[client]
	if from == nil || from.kind.hostNetwork || from.source == nil || !out.Address.IsValid() {
		return out, nil
	}
	if c.members(newSelection(dnsNamespace, nil, dnsLabels.AsSelector())).empty() && c.alike() {
		h := &neighbourhood{clusters: []*cluster{c}, alike: map[string]*neighbour{}, names: map[string]bool{}}
		h.add(dnsNamespace, dnsLabels, dnsName)
		c.moveIn(h)
		from = c.pods[client]
	}
	c.publish(&domain{host: name, addrs: []netip.Addr{out.Address}})
	query := c.query(from)
	if len(query.doubts) > 0 && c.index.restricted.has(from.index) {
		out.Unknown = query.doubts[0].text()
	}
	if query.tried > 0 && len(query.doubts) == 0 {
		out.Server, out.Failed = key(c.dns.service), query.stopped
		if query.stopped && query.passed {
			out.Unknown = "the client reaches only some Pods of the cluster's DNS"
		}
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
