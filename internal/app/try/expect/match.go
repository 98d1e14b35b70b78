package expect

import (
	"cmp"
	"net/netip"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/app/try/bitset"
	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/lists"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/names"
	"towtank/internal/app/try/policy"
	"towtank/sim/dns"
)

// MatchesName reports whether p.Name, which may have wildcards, matches name.
func (p Pattern) MatchesName(name string) bool {
	matches, _ := path.Match(p.Name, name) // the name was checked when it was read
	return matches
}

// MatchesWorkload reports whether p matches w. A pattern such as "shop/*" also matches the assumed and absent Pods of
// that namespace.
func (p Pattern) MatchesWorkload(w *model.Workload) bool {
	return p.MatchesWorkloadName(w) || ((w.IsAbsent() || !p.sampled) && p.coversNamespace(w.WildcardNamespace()))
}

// MatchesWorkloadName reports whether p matches the name of w, as opposed to matching w only as a member of a
// namespace.
func (p Pattern) MatchesWorkloadName(w *model.Workload) bool {
	if p.Name == model.DNSID {
		return w.IsDNS() && !w.IsAbsent() && !w.IsIdle()
	}
	return p.Name == model.Anything || p.MatchesName(w.Name)
}

// coversNamespace reports whether p ends in "/*" and matches namespace.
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

// HasPort reports whether p has no port, or its range contains the first port of port.
func (p Pattern) HasPort(port policy.PortRange) bool {
	return p.Port.Protocol == "" || (port.Protocol != "" && p.Port.Has(port.First, port.Protocol))
}

// MatchesPart reports whether the target of e matches l. A workload's name also matches the Services and routes that
// lead to it, and a Service's name also matches its Pods, so that one expectation covers all paths to those Pods.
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

// MatchesLine reports whether the target of e matches l or any of its backends.
func (e *Expectation) MatchesLine(l *facts.Line) bool {
	return slices.ContainsFunc(l.Parts(), e.MatchesPart)
}

// Rules returns the outside networks, domain names and ports that the file mentions, as rules indexed by
// policy.Direction, so that they get tested. x may be nil.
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

// PortsTo returns the ports of the expectations whose target matches w. x may be nil.
func (x *Expectations) PortsTo(w *model.Workload) (out []policy.PortRange) {
	for _, e := range cmp.Or(x, &Expectations{}).Lines {
		if e.To.Port.Protocol != "" && e.To.MatchesWorkload(w) {
			out = lists.Union(out, e.To.Port)
		}
	}
	return out
}

// NetworksTo returns the networks that the file names as clients of l, except 0.0.0.0/0 and ::/0. x may be nil.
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

// Matching returns the given expectations whose target matches the Part l, in their original order.
func Matching(all []*Expectation, l facts.Part) (out []*Expectation) {
	for _, e := range all {
		if e.MatchesPart(l) {
			out = append(out, e)
		}
	}
	return out
}

// Shadows reports whether the "allow" expectation e shadows later, a "deny" for a domain name, instead of being a
// narrower exception to it. Both must match that name, so if e has a network, the network contains the name's made-up
// address.
func (e *Expectation) Shadows(later *Expectation) bool {
	if e.Verb != Allow || later.Verb != Deny || later.To.Domain == "" {
		return false
	}
	if e.To.Domain == later.To.Domain {
		return later.To.IsWithin(e.To)
	}
	return e.To.coversDomain(later.To.Domain) || e.To.Network.IsValid()
}

// LossAcceptor returns a function that reports whether the file accepts that a client, whose new outcome is given,
// loses access to a target. The arguments are the target's Lines before and after the change, and the second may be
// nil. Expectations that match the older Line also count, because a Service that has lost its Pods is no longer matched
// by their name. The result is nil if x or the older Line is nil.
func (x *Expectations) LossAcceptor(was, is *facts.Line) func(*model.Client, *facts.Outcome) bool {
	if x == nil || was == nil {
		return nil
	}
	parts := was.Parts()
	if is != nil {
		parts = append(parts, is.Parts()...)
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
			case i >= 0 && !list[i].Verb.AcceptsLoss(), i < 0 && p.Line == was:
				return false
			default:
				excused = excused || i >= 0
			}
		}
		return excused
	}
}

// IsMetBy reports whether the outcome o meets e. If the target is a network or "outside", doubts about the real address
// of a domain name are ignored, because each network is tested separately, and package gate checks the names.
func (e *Expectation) IsMetBy(o *facts.Outcome) bool {
	if e.To.OutsideNetworks() != nil {
		o = o.AsSimulated()
	}
	return e.Verb.IsMetBy(o) && e.HasSources(o)
}

// IsMetAt is like IsMetBy, but considers only the connections to backend b, which may be nil. "partial" is also met by
// the whole outcome, because a load balancer blocks connections before they have a backend.
func (e *Expectation) IsMetAt(o *facts.Outcome, b *facts.Backend) bool {
	return e.IsMetBy(o.At(b)) || (e.Verb == Partial && e.IsMetBy(o))
}

// HasSources reports whether all sources with which the client of o leaves the cluster are listed in the "as" clause of
// e. It is true if there is no such clause.
func (e *Expectation) HasSources(o *facts.Outcome) bool {
	return e.As == nil || !slices.ContainsFunc(o.Sources, func(s facts.Source) bool {
		return !slices.Contains(e.As, s.Name) && !slices.Contains(e.As, s.Address)
	})
}

// IsBehind reports whether the target p matches a domain name or a further Service to which the first ExternalName
// Service of chain leads.
func (p Pattern) IsBehind(chain names.AliasChain) bool {
	if p.Domain != "" {
		return slices.ContainsFunc(chain,
			func(svc *corev1.Service) bool { return policy.DomainMatches(p.Domain, dns.Key(svc.Spec.ExternalName)) })
	}
	return slices.ContainsFunc(chain[1:], p.MatchesService)
}

// IsServiceWildcard reports whether a target can match more than one Service.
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

// IsWithin reports whether the target other covers the domain name of p and all its ports.
func (p Pattern) IsWithin(other Pattern) bool {
	return other.coversDomain(p.Domain) && other.HasPort(p.Port) &&
		other.HasPort(policy.Port(p.Port.Last, p.Port.Protocol))
}

// coversDomain reports whether the target p matches the domain name entry, which may have a wildcard. It ignores ports.
func (p Pattern) coversDomain(entry string) bool {
	return p.Name == model.OutsideID || p.Name == model.Anything ||
		(p.Domain != "" && policy.DomainMatches(p.Domain, names.HostFor(entry)))
}

// DeniesName reports whether a "deny" expectation has the domain d, or its ExternalName Service, as its target. x may
// be nil.
func (x *Expectations) DeniesName(d *names.Domain) bool {
	return slices.ContainsFunc(cmp.Or(x, &Expectations{}).Lines, func(e *Expectation) bool {
		isName := e.To.Domain != "" && policy.DomainMatches(e.To.Domain, d.Host)
		return e.Verb == Deny && (isName || (d.Alias != nil && e.To.MatchesService(d.Alias)))
	})
}

// DeniedTo returns the entries of namespaces for which a "deny" expectation, such as "deny shop/* -> …", keeps every
// Pod from the target of l. x may be nil.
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

// ClientsOf returns a function that returns the indexes of the clients in f that a pattern matches. It caches its
// results.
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
