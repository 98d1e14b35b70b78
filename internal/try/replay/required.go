package replay

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// requiredConnection is a connection that must work according to the expectations or the manifests. These connections
// are collected twice. The list from the cluster without the suggested policies is used to generate the policies. The
// list from the cluster with the policies is used to test them.
type requiredConnection struct {
	from *model.Client
	facts.Part
	// fromExpectation is set if an allow line requires the connection. The check of the expectations then reports a
	// failure.
	fromExpectation bool
	// why becomes Need.Why.
	why string
}

func (n *Needs) requiredConnections(r *replayer) []requiredConnection {
	var out []requiredConnection
	clientsOf := expect.ClientsOf(r.Facts)
	for _, l := range r.Facts.Lines {
		for _, p := range l.Parts() {
			left := l.Where((*facts.Outcome).HasVerdict)
			for _, e := range expect.Matching(r.Expect.Lines, p) {
				clients := clientsOf(e.From).And(left)
				left = left.Without(clients)
				for i := range clients.All() {
					from := r.Facts.Clients[i]
					if e.Verb == expect.Allow && e.CanFailAt(r.Facts, l) && !from.Workload.IsReplica() &&
						from.Kind != model.FromAbsent && e.Requires(r.Facts, from, l) {
						out = append(out, requiredConnection{from: from, Part: p, fromExpectation: true})
					}
				}
			}
		}
	}
	if n.sources.Manifests {
		for _, p := range slices.Concat(n.configured(r), n.exposed(r)) {
			if !p.isRejected(r.Expect) {
				out = append(out, p)
			}
		}
	}
	return out
}

// isRejected reports whether the user's expectations x say that the connection p need not work. That is the case if the
// first matching expectation is a "deny" or an "ignore". If the target has several backends, it is enough that this
// holds for one of them.
func (p requiredConnection) isRejected(x *expect.Expectations) bool {
	return slices.ContainsFunc(p.Parts(), func(part facts.Part) bool {
		rules := expect.Matching(x.Lines, part)
		i := slices.IndexFunc(rules, func(e *expect.Expectation) bool { return e.From.MatchesClient(p.from) })
		return i >= 0 && rules[i].Verb.AcceptsLoss()
	})
}

// leadsToCovered reports whether policies are suggested for the target whose test results l holds. That is the case if
// they are suggested for the target's workload, for one of its backends, or, if the target is a Service, for its
// namespace.
func (n *Needs) leadsToCovered(l *facts.Line) bool {
	namespace, _, _ := strings.Cut(l.Name, "/")
	return n.isCovered(l.Workload) || (l.Kind == facts.ToService && n.covers(namespace)) ||
		slices.ContainsFunc(l.Backends, func(b facts.Backend) bool { return n.isCovered(b.Of) })
}

// configured returns the connections inside the cluster that the manifests show to be needed. They go from workloads to
// the Services that their containers are configured to use, and between the replicas of a StatefulSet behind a headless
// Service. At least one end of each connection gets suggested policies.
func (n *Needs) configured(r *replayer) (out []requiredConnection) {
	add := func(w *model.Workload, lines []*facts.Line, why string) {
		for _, l := range lines {
			if n.isCovered(w) || n.leadsToCovered(l) {
				out = append(out, requiredConnection{from: w.Client, Part: facts.Part{Line: l}, why: why})
			}
		}
	}
	for _, need := range r.Facts.Needs {
		w := need.From
		svc := need.To
		if svc == nil {
			continue
		}
		switch lines := need.Lines; {
		case len(lines) > 1 && need.Port == 0:
			add(w, r.servedLines(svc, lines), "its configuration names "+svc.ID+" without a port")
		case len(lines) > 0:
			add(w, lines, "")
		case svc.IsNameOnly():
			add(w, svc.Lines, "")
		}
		if n.sources.DomainNames && r.Zones.IsAlias(svc.Service) {
			e := expect.Expectation{To: expect.Pattern{Name: model.ServicePrefix + model.Key(svc)}}
			isOther := func(l *facts.Line) bool { return !e.MatchesLine(l) }
			add(w, slices.DeleteFunc(slices.Clone(r.Facts.Lines), isOther), "")
		}
	}
	for _, name := range lists.SortedKeys(r.Facts.ServiceAt) {
		if svc := r.Facts.ServiceAt[name]; svc.IsNameOnly() {
			for _, b := range svc.Lines[0].Backends {
				if b.Of.Client != nil && strings.HasPrefix(b.Of.ID, "StatefulSet ") &&
					(len(b.Of.Pods) > 1 || b.Of.Pods[0].Weight > 1) {
					add(b.Of, r.servedLines(svc, r.Facts.LinesOf[b.Of]),
						"these are the replicas behind the headless "+svc.ID)
				}
			}
		}
	}
	return out
}

// servedLines returns the elements of lines whose port can serve a client. Each element holds the test results for one
// port of the Service svc or of its Pods. servedLines drops the ports that the Pods do not declare, and the Service
// ports that no client can reach. If nothing is left, it returns lines unchanged.
func (r *replayer) servedLines(svc *facts.Service, lines []*facts.Line) []*facts.Line {
	out := slices.DeleteFunc(slices.Clone(lines), func(l *facts.Line) bool {
		i := slices.Index(svc.Lines, l)
		return l.Undeclared || (i >= 0 && r.UnreachableCause(svc.Ports[i]) != nil)
	})
	if len(out) == 0 {
		return lines
	}
	return out
}

// exposed returns the connections from outside clients and from the API server to the namespaces that get suggested
// policies. They go through load balancers, node ports, host ports, routes and webhooks.
func (n *Needs) exposed(r *replayer) (out []requiredConnection) {
	for _, l := range r.Facts.Lines {
		for _, from := range []*model.Client{r.Facts.OutsideClient, r.Facts.ClientByID[model.APIServerID]} {
			if l.Of(from) != nil && n.leadsToCovered(l) {
				out = append(out, requiredConnection{from: from, Part: facts.Part{Line: l}})
			}
		}
	}
	return out
}

// addRequired adds to n.List the Needs that allow p, a connection that the user's expectations or the manifests
// require. It does not handle connections to hosts outside the cluster or to the API server; addExpectedEgress and
// addAPIServer add those.
func (n *Needs) addRequired(p requiredConnection) {
	r := n.before
	switch from := p.from; {
	case p.Kind == facts.ToRoute:
		given := r.Controllers(r.Plan.Routes[p.Object])
		for _, controller := range given {
			peer, why := n.peerFor(controller.Of)
			n.addToPart(peer, p.Part, why)
		}
		if len(given) == 0 {
			n.addToPart(Peer{}, p.Part, p.Object+" leads there, and its controller is not in the input")
		}
	case from.Workload != nil:
		peer, why := n.peerFor(from.Workload)
		n.addToPart(peer, p.Part, cmp.Or(why, p.why))
	case from.Kind == model.FromNetwork:
		n.addToPart(Peer{Network: from.Region.Network}, p.Part, "")
	case from.Kind == model.FromAPIServer:
		n.addToPart(Peer{}, p.Part, "the API server calls it for "+p.Object+", from an address that a node may replace")
	default:
		n.addToPart(Peer{}, p.Part, "it is open to clients outside the cluster, whose addresses a node may replace")
	}
}

func (n *Needs) addToPart(from Peer, p facts.Part, why string) {
	svc := n.before.Facts.ServiceAt[p.Name]
	switch {
	case p.Kind == facts.ToPods:
		n.addToWorkload(from, p.Workload, p.Port, why)
	case p.Backend != nil:
		n.addToWorkload(from, p.Backend.Of, p.Backend.Port, why)
	case p.Kind != facts.ToService:
		for _, b := range p.Backends {
			n.addToWorkload(from, b.Of, b.Port, why)
		}
	case !svc.IsNameOnly():
		n.addToService(from, svc.Ports[slices.Index(svc.Lines, p.Line)], why)
	case n.sources.DomainNames && from.Workload != nil && n.before.Zones.IsAlias(svc.Service):
		n.addAlias(from, svc.Service, policy.PortRange{})
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		for _, sp := range svc.Ports {
			n.add(from, Peer{}, policy.Port(uint16(sp.Port.Port), sp.Port.Protocol),
				svc.ID+" is an ExternalName, and only a rule of --domain-names can name a host")
		}
	default:
		for _, sp := range svc.Ports {
			n.addToService(from, sp, why)
		}
	}
}

// addExpectedEgress adds the Needs for the connections out of the cluster that the user's expectations allow. Their
// targets are domain names, ExternalName Services and outside networks. The first matching expectation counts, so a
// target is omitted if an earlier "deny" or "ignore" for the same workload includes it.
func (n *Needs) addExpectedEgress() {
	r := n.before
	aliases := r.Zones.Aliases()
	for _, w := range r.Cluster.Dialling {
		if !n.isCovered(w) {
			continue
		}
		var denied []expect.Pattern
		for _, e := range r.Expect.Lines {
			if !e.From.MatchesClient(w.Client) {
				continue
			}
			if e.Verb != expect.Allow {
				denied = append(denied, e.To)
				continue
			}
			if e.To.Domain != "" && r.Zones.IsOutsideName(e.To.Domain+e.To.Dot) &&
				!slices.ContainsFunc(denied, e.To.IsWithin) {
				n.addDomain(Peer{Workload: n.workloadsByName[w.Name]}, e.To.Domain, e.To.Port, "")
			}
			for _, svc := range aliases {
				isDenied := func(p expect.Pattern) bool { return p.MatchesService(svc) && p.HasPort(e.To.Port) }
				if e.To.MatchesService(svc) && !slices.ContainsFunc(denied, isDenied) {
					n.addAlias(Peer{Workload: n.workloadsByName[w.Name]}, svc, e.To.Port)
				}
			}
			for _, network := range e.To.OutsideNetworks() {
				why := ""
				if network.Bits() == 0 {
					why = "an expectation allows the outside, and an ipBlock may match Pods of other namespaces too"
				}
				if to, ok := networkExcept(network, e.To.Port, denied); ok {
					n.add(Peer{Workload: n.workloadsByName[w.Name]}, to, e.To.Port, why)
				}
			}
		}
	}
}

// networkExcept returns a policy peer for network, minus the networks that the patterns in targets match. These become
// the peer's exceptions (Peer.Except). A pattern is ignored unless it matches the whole port range port. The boolean
// result is false if one pattern matches the whole network, so that nothing is left.
func networkExcept(network netip.Prefix, port policy.PortRange, targets []expect.Pattern) (Peer, bool) {
	out := Peer{Network: network}
	for _, t := range targets {
		if !t.HasPort(port) || !t.HasPort(policy.Port(port.Last, port.Protocol)) {
			continue
		}
		for _, other := range t.OutsideNetworks() {
			if policy.Within(network, other) {
				return Peer{}, false
			}
			if policy.Within(other, network) {
				out.Except = lists.Union(out.Except, other)
			}
		}
	}
	return out, true
}
