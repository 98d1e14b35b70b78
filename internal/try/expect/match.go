package expect

import (
	"cmp"
	"net/netip"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/dns"
)

// MatchesName reports whether p.Name, which may have wildcards, matches name.
func (p Pattern) MatchesName(name string) bool {
	matches, _ := path.Match(p.Name, name) // the name was checked when it was read
	return matches
}

// MatchesWorkload reports whether the pattern p matches the workload w, by its name or by its namespace. The match by
// namespace is for Pods that the manifests do not contain: "shop/*" matches them if Towtank assumes that they exist in
// the namespace shop.
//
// If Towtank 0.3.0 or earlier wrote the expectations file, the match by namespace applies only to placeholders that are
// not simulated (w.IsAbsent).
func (p Pattern) MatchesWorkload(w *model.Workload) bool {
	return p.MatchesWorkloadName(w) || ((w.IsAbsent() || !p.sampled) && p.coversNamespace(w.WildcardNamespace()))
}

// MatchesWorkloadName reports whether the pattern p matches the name of the workload w. The pattern "*" matches every
// workload, and "dns" matches the cluster's DNS server. Unlike MatchesWorkload, it never matches w by its namespace
// alone.
func (p Pattern) MatchesWorkloadName(w *model.Workload) bool {
	if p.Name == model.DNSID {
		return w.IsDNS() && !w.IsAbsent() && !w.IsIdle()
	}
	return p.Name == model.Anything || p.MatchesName(w.Name)
}

// coversNamespace reports whether the pattern p, such as "shop/*", stands for all workloads of the given namespace.
func (p Pattern) coversNamespace(namespace string) bool {
	const all = "/" + model.Anything
	return namespace != "" && strings.HasSuffix(p.Name, all) && p.MatchesName(namespace+all)
}

// MatchesClient reports whether p matches the client c.
func (p Pattern) MatchesClient(c *model.Client) bool {
	switch {
	case c.Workload != nil:
		return p.MatchesWorkload(c.Workload)
	case p.Network.IsValid():
		return (c.Region != nil && p.Network.Contains(c.Region.Addr)) ||
			(p.Network.Bits() == 0 && (c.Kind == model.FromOutside || c.Kind == model.FromRouted))
	case c.Kind == model.FromRouted:
		return p.Name == model.Anything || p.Name == model.OutsideID || p.MatchesName(c.ID)
	}
	return p.Name == model.Anything || p.Name == c.ID || (p.Name == model.OutsideID && c.Kind == model.FromNetwork)
}

// MatchesService reports whether p has the form svc/NAMESPACE/NAME and matches svc.
func (p Pattern) MatchesService(svc *corev1.Service) bool {
	return strings.HasPrefix(p.Name, model.ServicePrefix) && p.MatchesName(model.ServicePrefix+model.Key(svc))
}

// HasPort reports whether the pattern p covers port.First, the lowest port of the given range, with port.Protocol. The
// rest of the range is not checked. The result is always true if p has no port.
func (p Pattern) HasPort(port policy.PortRange) bool {
	return p.Port.Protocol == "" || (port.Protocol != "" && p.Port.Has(port.First, port.Protocol))
}

// MatchesPart reports whether the target of the expectation e matches l, which is one port of a target or one backend
// behind that port.
//
// A workload's name also matches the Services and routes that lead to the workload. In an "allow" or a "deny", a
// Service's name also matches the Pods behind the Service. One expectation thus covers all paths to those Pods.
func (e *Expectation) MatchesPart(l facts.Part) bool {
	p := e.To
	isService := func(s *facts.Line, port policy.PortRange) bool {
		return strings.HasPrefix(p.Name, model.ServicePrefix) &&
			p.MatchesName(model.ServicePrefix+s.Name) && p.HasPort(port)
	}
	switch {
	case p.Domain != "":
		return l.Domain != nil && policy.DomainMatches(p.Domain, l.Domain.Host) && p.HasPort(l.Port)
	case l.Domain != nil && l.Domain.Alias != nil && p.MatchesService(l.Domain.Alias):
		declared := names.PortsOf(l.Domain.Alias)
		return e.Verb != Keep && p.HasPort(l.Port) &&
			(p.Port.Protocol != "" || declared == nil || slices.Contains(declared, l.Port))
	case l.IsAPI && p.Name == model.APIServerID:
		return true
	case l.Domain != nil && p.Network.IsValid():
		return slices.ContainsFunc(l.Domain.Addrs, p.Network.Contains) && p.HasPort(l.Port)
	case l.Backend != nil && p.MatchesWorkload(l.Backend.Of) && p.HasPort(l.Backend.Port):
		return true
	case l.Kind == facts.ToOutside && p.Network.IsValid():
		return l.Region != nil && p.Network.Contains(l.Region.Addr) && p.HasPort(l.Port)
	case l.Kind == facts.ToOutside:
		return (p.Name == model.OutsideID || p.Name == model.Anything) && p.HasPort(l.Port)
	case l.Kind == facts.ToAPIServer:
		return p.Name == model.APIServerID || (p.Name == model.Anything && p.Port.Protocol == "")
	case l.Kind == facts.ToRoute, l.Kind == facts.ToWebhook:
		return p.Port.Protocol == "" && (p.Name == model.Anything ||
			(p.MatchesName(l.PatternName()) && !strings.HasPrefix(p.Name, model.Anything)))
	case l.Kind == facts.ToPods:
		isBehind := (e.Verb == Allow || e.Verb == Deny) && slices.ContainsFunc(l.Services,
			func(s *facts.Line) bool { return isService(s, cmp.Or(s.Port, l.Port)) })
		return (p.MatchesWorkload(l.Workload) && p.HasPort(l.Port)) || isBehind
	}
	return isService(l.Line, l.Port) || (p.Name == model.Anything && l.Backend == nil && p.HasPort(l.Port))
}

// MatchesLine reports whether the target of the expectation e matches the target port l, or any backend behind that
// port.
func (e *Expectation) MatchesLine(l *facts.Line) bool {
	return slices.ContainsFunc(l.Parts(), e.MatchesPart)
}

// Rules returns policy rules that mention the outside networks, domain names and ports in the expectations. Towtank
// chooses the addresses and ports to test from policy rules, so these rules get them tested.
//
// The result is indexed by policy.Direction. A network that is the client of an expectation becomes an ingress rule,
// and a target outside the cluster becomes an egress rule. x may be nil.
func (x *Expectations) Rules() (out [2][]*policy.Rule) {
	if x == nil {
		return out
	}
	seen := map[[2]Pattern]bool{}
	for _, e := range x.Lines {
		if key := [2]Pattern{0: e.From}; e.From.Network.IsValid() && !seen[key] {
			seen[key], out[policy.Ingress] = true, append(out[policy.Ingress],
				&policy.Rule{Networks: policy.NetworksOf(policy.Block{CIDR: e.From.Network})})
		}
		r := &policy.Rule{Everybody: e.To.Name == model.OutsideID || e.To.Name == model.Anything}
		if e.To.Network.IsValid() {
			r.Networks = policy.NetworksOf(policy.Block{CIDR: e.To.Network})
		}
		if e.To.Domain != "" {
			r.Domains = []string{e.To.Domain}
		}
		if e.To.Port.Protocol != "" {
			r.Ports = []policy.PortRange{e.To.Port}
		}
		if key := [2]Pattern{1: e.To}; (r.Everybody || !r.Networks.IsEmpty() || r.Domains != nil) && !seen[key] {
			seen[key], out[policy.Egress] = true, append(out[policy.Egress], r)
		}
	}
	return out
}

// PortsTo returns the port ranges that the expectations name for the workload w as a target. x may be nil.
func (x *Expectations) PortsTo(w *model.Workload) (out []policy.PortRange) {
	for _, e := range cmp.Or(x, &Expectations{}).Lines {
		if e.To.Port.Protocol != "" && e.To.MatchesWorkload(w) {
			out = lists.Union(out, e.To.Port)
		}
	}
	return out
}

// NetworksTo returns the client CIDRs of the expectations whose target matches the port l. For example, it returns
// 10.0.0.0/8 for "allow 10.0.0.0/8 -> shop/web". It omits 0.0.0.0/0 and ::/0. x may be nil.
func (x *Expectations) NetworksTo(l *facts.Line) (out []netip.Prefix) {
	if x != nil {
		for _, e := range x.Lines {
			if e.From.Network.Bits() > 0 && e.MatchesLine(l) {
				out = append(out, e.From.Network)
			}
		}
	}
	return out
}

// Matching returns the expectations whose target matches l, in their original order. l is one port of a target, or one
// backend behind that port.
func Matching(all []*Expectation, l facts.Part) (out []*Expectation) {
	for _, e := range all {
		if e.MatchesPart(l) {
			out = append(out, e)
		}
	}
	return out
}

// Shadows reports whether e is an "allow" that makes laterLine useless, where laterLine is a "deny" for a domain name
// further down in the file. The result is false if e allows only a part of what laterLine denies. Shadows compares only
// the targets, and not the clients.
//
// The caller must have checked that both expectations match the same tested domain name. An "allow" for a CIDR then
// always counts as shadowing, because the CIDR contains the address that the name has in the simulation.
func (e *Expectation) Shadows(laterLine *Expectation) bool {
	if e.Verb != Allow || laterLine.Verb != Deny || laterLine.To.Domain == "" {
		return false
	}
	if e.To.Domain == laterLine.To.Domain {
		return laterLine.To.IsWithin(e.To)
	}
	return e.To.coversDomain(laterLine.To.Domain) || e.To.Network.IsValid()
}

// LossAcceptor returns a function that reports whether the expectations permit a client to lose access to one port of a
// target. The function takes the client, and the outcome of its connections after a change to the manifests.
//
// oldLine and newLine hold the results for that port before and after the change. An expectation counts if it matches
// either one. Both are needed because a workload's name matches a Service only while the workload's Pods are behind
// that Service.
//
// newLine may be nil. LossAcceptor returns nil if x or oldLine is nil.
func (x *Expectations) LossAcceptor(oldLine, newLine *facts.Line) func(*model.Client, *facts.Outcome) bool {
	if x == nil || oldLine == nil {
		return nil
	}
	parts := oldLine.Parts()
	if newLine != nil {
		parts = append(parts, newLine.Parts()...)
	}
	lists := make([][]*Expectation, len(parts))
	for i, p := range parts {
		lists[i] = Matching(x.Lines, p)
	}
	return func(c *model.Client, now *facts.Outcome) (excused bool) {
		for k, list := range lists {
			i := slices.IndexFunc(list, func(e *Expectation) bool { return e.From.MatchesClient(c) })
			switch p := parts[k]; {
			case now != nil && !now.At(p.Backend).Stopped && len(p.Backends) > 1: // this backend is not lost
			case i >= 0 && !list[i].Verb.AcceptsLoss(), i < 0 && p.Line == oldLine:
				return false
			default:
				excused = excused || i >= 0
			}
		}
		return excused
	}
}

// IsMetBy reports whether connections with the outcome o satisfy the expectation e. They must satisfy its verb, such as
// "allow". If e has an "as" clause, they must also use only the source addresses that the clause lists.
//
// The outcome for a domain name may be uncertain because the name's real address is unknown. IsMetBy ignores this
// uncertainty if the target of e is a CIDR, "outside" or "*". Package gate checks separately whether clients can reach
// a denied CIDR through an allowed domain name.
func (e *Expectation) IsMetBy(o *facts.Outcome) bool {
	if e.To.OutsideNetworks() != nil {
		o = o.AsSimulated()
	}
	return e.Verb.IsMetBy(o) && e.HasSources(o)
}

// IsMetAt reports whether the expectation e is satisfied by those connections in the outcome o that arrive at the
// backend b of a Service or route. If b is nil, it considers all connections, as IsMetBy does.
//
// An expectation with the verb "partial" is also satisfied if o as a whole satisfies it, because a load balancer can
// block a connection before a backend is chosen.
func (e *Expectation) IsMetAt(o *facts.Outcome, b *facts.Backend) bool {
	return e.IsMetBy(o.At(b)) || (e.Verb == Partial && e.IsMetBy(o))
}

// HasSources reports whether the "as" clause of the expectation e lists every source in the outcome o. A source is the
// Egress or node whose address the client uses outside the cluster. The result is true if e has no "as" clause.
func (e *Expectation) HasSources(o *facts.Outcome) bool {
	return e.As == nil || !slices.ContainsFunc(o.Sources, func(s facts.Source) bool {
		return !slices.Contains(e.As, s.Name) && !slices.Contains(e.As, s.Address)
	})
}

// IsBehind reports whether the pattern p matches a domain name or a Service that the ExternalName Service chain[0]
// resolves to, directly or indirectly. Each further entry of chain is the ExternalName Service that the previous entry
// points to.
func (p Pattern) IsBehind(chain names.AliasChain) bool {
	if p.Domain != "" {
		return slices.ContainsFunc(chain,
			func(svc *corev1.Service) bool { return policy.DomainMatches(p.Domain, dns.Key(svc.Spec.ExternalName)) })
	}
	return slices.ContainsFunc(chain[1:], p.MatchesService)
}

// IsServiceWildcard reports whether the pattern p starts with "svc/" and has a wildcard, so that it can match several
// Services.
func (p Pattern) IsServiceWildcard() bool {
	return strings.HasPrefix(p.Name, model.ServicePrefix) && strings.ContainsAny(p.Name, "*?")
}

// OutsideNetworks returns the outside networks that p covers: its network, or all addresses for "outside" and "*". It
// returns nil for other patterns.
func (p Pattern) OutsideNetworks() []netip.Prefix {
	switch {
	case p.Network.IsValid():
		return []netip.Prefix{p.Network}
	case p.Name == model.OutsideID || p.Name == model.Anything:
		return policy.Everywhere
	}
	return nil
}

// IsWithin reports whether the pattern "other" covers both the domain name and the whole port range of p. The pattern p
// must have a domain name.
func (p Pattern) IsWithin(other Pattern) bool {
	return other.coversDomain(p.Domain) && other.HasPort(p.Port) &&
		other.HasPort(policy.Port(p.Port.Last, p.Port.Protocol))
}

// coversDomain reports whether the pattern p matches the given domain name, which may have a wildcard. The patterns
// "outside" and "*" match every name. Ports are ignored.
func (p Pattern) coversDomain(entry string) bool {
	return p.Name == model.OutsideID || p.Name == model.Anything ||
		(p.Domain != "" && policy.DomainMatches(p.Domain, names.HostFor(entry)))
}

// DeniesName reports whether some "deny" expectation names the domain d as its target. The target must be a domain name
// that matches d.Host or, if d is the name of an ExternalName Service, a pattern that matches that Service. x may be
// nil.
func (x *Expectations) DeniesName(d *names.Domain) bool {
	return slices.ContainsFunc(cmp.Or(x, &Expectations{}).Lines, func(e *Expectation) bool {
		isName := e.To.Domain != "" && policy.DomainMatches(e.To.Domain, d.Host)
		return e.Verb == Deny && (isName || (d.Alias != nil && e.To.MatchesService(d.Alias)))
	})
}

// DeniedTo returns those of the given namespaces for which an expectation such as "deny shop/* -> …" matches the target
// port l. A namespace appears once for each such expectation. The result is nil if x is nil, or if Towtank 0.3.0 or
// earlier wrote the expectations file.
func (x *Expectations) DeniedTo(l *facts.Line, namespaces []string) (out []string) {
	for _, e := range cmp.Or(x, &Expectations{}).Lines {
		if e.Verb == Deny && !x.Sampled && strings.HasSuffix(e.From.Name, "/"+model.Anything) && e.MatchesLine(l) {
			for _, name := range namespaces {
				if e.From.coversNamespace(name) {
					out = append(out, name)
				}
			}
		}
	}
	return out
}

// ClientsOf returns a function that finds the clients that match a pattern, as a set of indexes into f.Clients. The
// function caches its results.
func ClientsOf(f *facts.Facts) func(Pattern) bitset.Set {
	known := map[Pattern]bitset.Set{}
	return func(p Pattern) bitset.Set {
		found, ok := known[p]
		if !ok {
			for _, from := range f.Clients {
				if p.MatchesClient(from) {
					found.Add(from.Index)
				}
			}
			known[p] = found
		}
		return found
	}
}
