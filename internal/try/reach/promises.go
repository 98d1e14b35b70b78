package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
)

// promise is a connection that must work because the expectations or the manifests say so. The promises are listed
// twice: in the cluster without the suggested policies to write them, and in the cluster with them to test them.
type promise struct {
	from *client
	part
	// expected is set if an expectation asks for it. The check of the expectations reports whether it is kept.
	expected bool
	// why is as in Need.
	why string
}

func (n *Needs) promises(r *replay) []promise {
	var out []promise
	clientsOf := r.clientsOf()
	for _, l := range r.lines {
		for _, p := range l.parts() {
			left := l.where((*outcome).judged)
			for _, e := range about(r.Expect.lines, p) {
				clients := clientsOf(e.from).and(left)
				left = left.without(clients)
				for i := range clients.all() {
					from := r.clients[i]
					if e.verb == allow && e.judges(l) && !from.workload.isReplica() && from.kind != fromAbsent {
						out = append(out, promise{from: from, part: p, expected: true})
					}
				}
			}
		}
	}
	if n.sources.Manifests {
		for _, p := range slices.Concat(n.configured(r), n.exposed(r)) {
			if !r.Expect.rejects(p) {
				out = append(out, p)
			}
		}
	}
	return out
}

// rejects reports whether the first expectation about some part of a promise is a deny or an ignore.
func (x *Expectations) rejects(p promise) bool {
	return slices.ContainsFunc(p.parts(), func(part part) bool {
		rules := about(x.lines, part)
		i := slices.IndexFunc(rules, func(e *expectation) bool { return e.from.isClient(p.from) })
		return i >= 0 && rules[i].verb != allow
	})
}

// touches reports whether a line leads to a namespace that gets policies.
func (n *Needs) touches(l *line) bool {
	namespace, _, _ := strings.Cut(l.name, "/")
	return n.isCovered(l.workload) || l.kind == toService && n.covers(namespace) ||
		slices.ContainsFunc(l.backends, func(b backend) bool { return n.isCovered(b.of) })
}

// configured returns the Services that containers name, and the connections among replicas behind a headless Service.
func (n *Needs) configured(r *replay) (out []promise) {
	add := func(w *workload, lines []*line, why string) {
		for _, l := range lines {
			if n.isCovered(w) || n.touches(l) {
				out = append(out, promise{from: w.client, part: part{line: l}, why: why})
			}
		}
	}
	of := map[string]*workload{}
	for _, w := range r.dialling {
		for _, p := range w.pods {
			of[p.object()], of["Pod "+p.name] = w, w
		}
	}
	for _, need := range r.Plan.Needs {
		w, svc := of[need.Of], r.serviceAt[need.Namespace+"/"+need.Service]
		if w == nil || svc == nil {
			continue
		}
		switch lines := svc.needed(need.Port); {
		case len(lines) > 1 && need.Port == 0:
			add(w, r.served(svc, lines), "its configuration names "+svc.id+" without a port")
		case len(lines) > 0:
			add(w, lines, "")
		case svc.isNameOnly():
			add(w, svc.lines, "")
		}
		if n.sources.DomainNames && r.isAlias(svc.Service) {
			e := expectation{to: pattern{name: servicePrefix + key(svc)}}
			add(w, slices.DeleteFunc(slices.Clone(r.lines), func(l *line) bool { return !e.touches(l) }), "")
		}
	}
	for _, name := range sorted(r.serviceAt) {
		if svc := r.serviceAt[name]; svc.isNameOnly() {
			for _, b := range svc.lines[0].backends {
				if b.of.client != nil && strings.HasPrefix(b.of.id, "StatefulSet ") &&
					(len(b.of.pods) > 1 || b.of.pods[0].weight > 1) {
					add(b.of, r.served(svc, b.of.lines), "these are the replicas behind the headless "+svc.id)
				}
			}
		}
	}
	return out
}

// served returns those lines of a Service or its Pods at which something listens, or all of them if there is none.
func (r *replay) served(svc *service, lines []*line) []*line {
	out := slices.DeleteFunc(slices.Clone(lines), func(l *line) bool {
		i := slices.Index(svc.lines, l)
		return l.undeclared || i >= 0 && r.leadsNowhere(svc.ports[i]) != nil
	})
	if len(out) == 0 {
		return lines
	}
	return out
}

// exposed returns the ways in from outside: load balancers, node ports, host ports, routes and webhooks.
func (n *Needs) exposed(r *replay) (out []promise) {
	for _, l := range r.lines {
		for _, from := range []*client{r.anybody, r.clientByID[apiServerID]} {
			if l.of(from) != nil && n.touches(l) {
				out = append(out, promise{from: from, part: part{line: l}})
			}
		}
	}
	return out
}

// addPromise adds the needs of a promise. Those to the outside and to the API server are added elsewhere.
func (n *Needs) addPromise(p promise) {
	r := n.before
	switch from := p.from; {
	case p.kind == toRoute:
		given := r.controllers(r.Plan.Routes[p.object])
		for _, controller := range given {
			peer, why := n.asClient(controller.of)
			n.toPart(peer, p.part, why)
		}
		if len(given) == 0 {
			n.toPart(Peer{}, p.part, p.object+" leads there, and its controller is not in the input")
		}
	case from.workload != nil:
		peer, why := n.asClient(from.workload)
		n.toPart(peer, p.part, cmp.Or(why, p.why))
	case from.kind == fromNetwork:
		n.toPart(Peer{Network: from.region.network}, p.part, "")
	case from.kind == fromAPIServer:
		n.toPart(Peer{}, p.part, "the API server calls it for "+p.object+", from an address that a node may replace")
	default:
		n.toPart(Peer{}, p.part, "it is open to clients outside the cluster, whose addresses a node may replace")
	}
}

func (n *Needs) toPart(from Peer, p part, why string) {
	svc := n.before.serviceAt[p.name]
	switch {
	case p.kind == toPods:
		n.toWorkload(from, p.workload, p.port, why)
	case p.backend != nil:
		n.toWorkload(from, p.backend.of, p.backend.port, why)
	case p.kind != toService:
		for _, b := range p.backends {
			n.toWorkload(from, b.of, b.port, why)
		}
	case !svc.isNameOnly():
		n.toService(from, svc.ports[slices.Index(svc.lines, p.line)], why)
	case n.sources.DomainNames && from.Workload != nil && n.before.isAlias(svc.Service):
		n.addAlias(from, svc.Service, policy.PortRange{})
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		for _, sp := range svc.ports {
			n.add(from, Peer{}, policy.Port(uint16(sp.port.Port), sp.port.Protocol),
				svc.id+" is an ExternalName, and only a rule of --domain-names can name a host")
		}
	default:
		for _, sp := range svc.ports {
			n.toService(from, sp, why)
		}
	}
}

// exits returns the networks outside the cluster that the target of an expectation stands for.
func (p pattern) exits() []netip.Prefix {
	switch {
	case p.network.IsValid():
		return []netip.Prefix{p.network}
	case p.name == outsideID || p.name == anything:
		return policy.Everywhere
	}
	return nil
}

// isWithin reports whether another target has all of a domain name and its ports.
func (p pattern) isWithin(other pattern) bool {
	return other.hasDomain(p.domain) && other.hasPort(p.port) && other.hasPort(policy.Port(p.port.Last, p.port.Protocol))
}

// hasDomain reports whether a target has all of a domain name, on some port.
func (p pattern) hasDomain(entry string) bool {
	return p.name == outsideID || p.name == anything || p.domain != "" && policy.DomainMatches(p.domain, hostFor(entry))
}

// addExpectedExits adds the names and networks that expectations allow, without those that an earlier line denies.
func (n *Needs) addExpectedExits() {
	r := n.before
	aliases := r.aliases()
	for _, w := range r.dialling {
		if !n.isCovered(w) {
			continue
		}
		var denied []pattern
		for _, e := range r.Expect.lines {
			if !e.from.isClient(w.client) {
				continue
			}
			if e.verb != allow {
				denied = append(denied, e.to)
				continue
			}
			if e.to.domain != "" && r.isOutsideName(e.to.domain+e.to.dot) &&
				!slices.ContainsFunc(denied, e.to.isWithin) {
				n.addDomain(Peer{Workload: n.byName[w.name]}, e.to.domain, e.to.port, "")
			}
			for _, svc := range aliases {
				isDenied := func(p pattern) bool { return p.isService(svc) && p.hasPort(e.to.port) }
				if e.to.isService(svc) && !slices.ContainsFunc(denied, isDenied) {
					n.addAlias(Peer{Workload: n.byName[w.name]}, svc, e.to.port)
				}
			}
			for _, network := range e.to.exits() {
				why := ""
				if network.Bits() == 0 {
					why = "an expectation allows the outside, and an ipBlock may match Pods of other namespaces too"
				}
				if to, ok := without(network, e.to.port, denied); ok {
					n.add(Peer{Workload: n.byName[w.name]}, to, e.to.port, why)
				}
			}
		}
	}
}

// without returns a network without the parts in which some targets cover all of a range of ports, and reports whether
// anything is left.
func without(network netip.Prefix, port policy.PortRange, targets []pattern) (Peer, bool) {
	out := Peer{Network: network}
	for _, t := range targets {
		if !t.hasPort(port) || !t.hasPort(policy.Port(port.Last, port.Protocol)) {
			continue
		}
		for _, other := range t.exits() {
			if policy.Within(network, other) {
				return Peer{}, false
			}
			if policy.Within(other, network) {
				out.Except = union(out.Except, other)
			}
		}
	}
	return out, true
}
