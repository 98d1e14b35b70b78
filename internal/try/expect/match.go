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
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/sim/dns"
)

func (p Pattern) Names(name string) bool {
	matches, _ := path.Match(p.Name, name) // the name was checked when it was read
	return matches
}

// IsWorkload reports whether a pattern matches a workload. All of a namespace includes the Pods that the input lacks.
func (p Pattern) IsWorkload(w *model.Workload) bool {
	return p.Lists(w) || ((w.IsAbsent() || !p.sampled) && p.coversNamespace(w.Joins()))
}

// Lists reports whether a pattern matches a workload by its name, and not only by its namespace.
func (p Pattern) Lists(w *model.Workload) bool {
	if p.Name == model.DNSID {
		return w.IsDNS() && !w.IsAbsent() && !w.IsIdle()
	}
	return p.Name == model.Anything || p.Names(w.Name)
}

func (p Pattern) coversNamespace(namespace string) bool {
	const all = "/" + model.Anything
	return namespace != "" && strings.HasSuffix(p.Name, all) && p.Names(namespace+all)
}

func (p Pattern) IsClient(c *model.Client) bool {
	switch {
	case c.Workload != nil:
		return p.IsWorkload(c.Workload)
	case p.Network.IsValid():
		return (c.Region != nil && p.Network.Contains(c.Region.Addr)) ||
			(p.Network.Bits() == 0 && (c.Kind == model.FromOutside || c.Kind == model.FromRouted))
	case c.Kind == model.FromRouted:
		return p.Name == model.Anything || p.Name == model.OutsideID || p.Names(c.ID)
	}
	return p.Name == model.Anything || p.Name == c.ID || (p.Name == model.OutsideID && c.Kind == model.FromNetwork)
}

func (p Pattern) IsService(svc *corev1.Service) bool {
	return strings.HasPrefix(p.Name, model.ServicePrefix) && p.Names(model.ServicePrefix+model.Key(svc))
}

func (p Pattern) HasPort(port policy.PortRange) bool {
	return p.Port.Protocol == "" || (port.Protocol != "" && p.Port.Has(port.First, port.Protocol))
}

// IsAbout reports whether an expectation is about a part. Every way to a workload goes by the workload's name, and
// the Pods behind a Service go by the Service's name, so that one line of the file covers all ways to them.
func (e *Expectation) IsAbout(l facts.Part) bool {
	p := e.To
	isService := func(s *facts.Line, port policy.PortRange) bool {
		return strings.HasPrefix(p.Name, model.ServicePrefix) && p.Names(model.ServicePrefix+s.Name) && p.HasPort(port)
	}
	switch {
	case p.Domain != "":
		return l.Domain != nil && policy.DomainMatches(p.Domain, l.Domain.Host) && p.HasPort(l.Port)
	case l.Domain != nil && l.Domain.Alias != nil && p.IsService(l.Domain.Alias):
		declared := names.PortsOf(l.Domain.Alias)
		return e.Verb != Keep && p.HasPort(l.Port) &&
			(p.Port.Protocol != "" || declared == nil || slices.Contains(declared, l.Port))
	case l.IsAPI && p.Name == model.APIServerID:
		return true
	case l.Domain != nil && p.Network.IsValid():
		return slices.ContainsFunc(l.Domain.Addrs, p.Network.Contains) && p.HasPort(l.Port)
	case l.Backend != nil && p.IsWorkload(l.Backend.Of) && p.HasPort(l.Backend.Port):
		return true
	case l.Kind == facts.ToOutside && p.Network.IsValid():
		return l.Region != nil && p.Network.Contains(l.Region.Addr) && p.HasPort(l.Port)
	case l.Kind == facts.ToOutside:
		return (p.Name == model.OutsideID || p.Name == model.Anything) && p.HasPort(l.Port)
	case l.Kind == facts.ToAPIServer:
		return p.Name == model.APIServerID || (p.Name == model.Anything && p.Port.Protocol == "")
	case l.Kind == facts.ToRoute, l.Kind == facts.ToWebhook:
		return p.Port.Protocol == "" && (p.Name == model.Anything ||
			(p.Names(l.PatternName()) && !strings.HasPrefix(p.Name, model.Anything)))
	case l.Kind == facts.ToPods:
		isBehind := (e.Verb == Allow || e.Verb == Deny) && slices.ContainsFunc(l.Services,
			func(s *facts.Line) bool { return isService(s, cmp.Or(s.Port, l.Port)) })
		return (p.IsWorkload(l.Workload) && p.HasPort(l.Port)) || isBehind
	}
	return isService(l.Line, l.Port) || (p.Name == model.Anything && l.Backend == nil && p.HasPort(l.Port))
}

// Touches reports whether an expectation is about any part of a line.
func (e *Expectation) Touches(l *facts.Line) bool { return slices.ContainsFunc(l.Parts(), e.IsAbout) }

// Rules returns the networks and ports outside that the file names, as rules, so that they are dialled.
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

// PortsTo returns the ports that the file names for a workload. x may be nil.
func (x *Expectations) PortsTo(w *model.Workload) (out []policy.PortRange) {
	for _, e := range cmp.Or(x, &Expectations{}).Lines {
		if e.To.Port.Protocol != "" && e.To.IsWorkload(w) {
			out = lists.Union(out, e.To.Port)
		}
	}
	return out
}

// NetworksTo returns the networks that the file names as clients of a target.
func (x *Expectations) NetworksTo(l *facts.Line) (out []netip.Prefix) {
	if x != nil {
		for _, e := range x.Lines {
			if e.From.Network.Bits() > 0 && e.Touches(l) {
				out = append(out, e.From.Network)
			}
		}
	}
	return out
}

// About returns the expectations that are about a part, in their order.
func About(all []*Expectation, l facts.Part) (out []*Expectation) {
	for _, e := range all {
		if e.IsAbout(l) {
			out = append(out, e)
		}
	}
	return out
}

// Hides reports whether an allow line has a domain name that a later line denies, and is no exception to that line.
// Both lines must be about that name, so a network is one that has its made-up address.
func (e *Expectation) Hides(later *Expectation) bool {
	if e.Verb != Allow || later.Verb != Deny || later.To.Domain == "" {
		return false
	}
	if e.To.Domain == later.To.Domain {
		return later.To.IsWithin(e.To)
	}
	return e.To.coversDomain(later.To.Domain) || e.To.Network.IsValid()
}

// Excuser returns a function that reports whether the file accepts that a client loses a target, given what the client
// gets now. The earlier line counts too, because a Service that has lost its Pods no longer goes by their name. The
// function is nil without a file.
func (x *Expectations) Excuser(was, is *facts.Line) func(*model.Client, *facts.Outcome) bool {
	if x == nil || was == nil {
		return nil
	}
	parts := was.Parts()
	if is != nil {
		parts = append(parts, is.Parts()...)
	}
	lists := make([][]*Expectation, len(parts))
	for i, p := range parts {
		lists[i] = About(x.Lines, p)
	}
	return func(c *model.Client, now *facts.Outcome) (excused bool) {
		for k, list := range lists {
			i := slices.IndexFunc(list, func(e *Expectation) bool { return e.From.IsClient(c) })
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

// IsMetBy reports whether an outcome meets an expectation. If the target is a network or outside, doubts about the
// real address of a name are ignored, because each network is tested separately, and openedByName checks the names.
func (e *Expectation) IsMetBy(o *facts.Outcome) bool {
	if e.To.Exits() != nil {
		o = o.AsSimulated()
	}
	return e.Verb.IsMetBy(o) && e.HasSources(o)
}

// IsMetAt is IsMetBy for one backend, which may be nil. A load balancer blocks connections before they have a backend.
func (e *Expectation) IsMetAt(o *facts.Outcome, b *facts.Backend) bool {
	return e.IsMetBy(o.At(b)) || (e.Verb == Partial && e.IsMetBy(o))
}

// HasSources reports whether the client of an outcome leaves only as the expectation says.
func (e *Expectation) HasSources(o *facts.Outcome) bool {
	return e.As == nil || !slices.ContainsFunc(o.Sources, func(s facts.Source) bool {
		return !slices.Contains(e.As, s.Name) && !slices.Contains(e.As, s.Address)
	})
}

// IsBehind reports whether a target is a domain name, or another Service, to which an ExternalName Service leads.
func (p Pattern) IsBehind(chain names.AliasChain) bool {
	if p.Domain != "" {
		return slices.ContainsFunc(chain,
			func(svc *corev1.Service) bool { return policy.DomainMatches(p.Domain, dns.Key(svc.Spec.ExternalName)) })
	}
	return slices.ContainsFunc(chain[1:], p.IsService)
}

// IsServiceWildcard reports whether a target can match more than one Service.
func (p Pattern) IsServiceWildcard() bool {
	return strings.HasPrefix(p.Name, model.ServicePrefix) && strings.ContainsAny(p.Name, "*?")
}

// Exits returns the networks outside the cluster that the target of an expectation stands for.
func (p Pattern) Exits() []netip.Prefix {
	switch {
	case p.Network.IsValid():
		return []netip.Prefix{p.Network}
	case p.Name == model.OutsideID || p.Name == model.Anything:
		return policy.Everywhere
	}
	return nil
}

// IsWithin reports whether another target has all of a domain name and its ports.
func (p Pattern) IsWithin(other Pattern) bool {
	return other.coversDomain(p.Domain) && other.HasPort(p.Port) &&
		other.HasPort(policy.Port(p.Port.Last, p.Port.Protocol))
}

// coversDomain reports whether a target has all of a domain name, on some port.
func (p Pattern) coversDomain(entry string) bool {
	return p.Name == model.OutsideID || p.Name == model.Anything ||
		(p.Domain != "" && policy.DomainMatches(p.Domain, names.HostFor(entry)))
}

// DeniesName reports whether a deny line has a name as its target, or the ExternalName Service with that name.
func (x *Expectations) DeniesName(d *names.Domain) bool {
	return slices.ContainsFunc(cmp.Or(x, &Expectations{}).Lines, func(e *Expectation) bool {
		isName := e.To.Domain != "" && policy.DomainMatches(e.To.Domain, d.Host)
		return e.Verb == Deny && (isName || (d.Alias != nil && e.To.IsService(d.Alias)))
	})
}

// DeniedTo returns those of some namespaces whose every Pod a deny line keeps from a workload. x may be nil.
func (x *Expectations) DeniedTo(l *facts.Line, namespaces []string) (out []string) {
	for _, e := range cmp.Or(x, &Expectations{}).Lines {
		if e.Verb == Deny && !x.Sampled && strings.HasSuffix(e.From.Name, "/"+model.Anything) && e.Touches(l) {
			for _, name := range namespaces {
				if e.From.coversNamespace(name) {
					out = append(out, name)
				}
			}
		}
	}
	return out
}

// ClientsOf returns a function that gives the clients which a pattern is about.
func ClientsOf(f *facts.Facts) func(Pattern) bitset.Set {
	known := map[Pattern]bitset.Set{}
	return func(p Pattern) bitset.Set {
		found, ok := known[p]
		if !ok {
			for _, from := range f.Clients {
				if p.IsClient(from) {
					found.Add(from.Index)
				}
			}
			known[p] = found
		}
		return found
	}
}
