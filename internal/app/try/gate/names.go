package gate

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/app/try/bitset"
	"towtank/internal/app/try/expect"
	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/names"
	"towtank/sim/kube"
)

// A rule for a domain name can open a target that an expectation denies under another name: a network that may have
// the name's address, or the host behind an ExternalName Service. This file finds such openings.

// untestedAliases returns error messages for the ExternalName Services that the "deny" expectation e matches but cannot
// check. Such a Service does not lead to an outside host, so it is not tested.
//
// hasFact is set if e also matches some tested connection. An ExternalName Service then gets no message in these cases:
//
//   - The target of e has no wildcard.
//   - e also matches the Service to which the ExternalName points.
//   - Earlier expectations match the ExternalName Service for all client workloads of e.
func (c *checker) untestedAliases(e *expect.Expectation, hasFact bool,
	clientsOf func(expect.Pattern) bitset.Set) (out []string) {
	if e.Verb != expect.Deny || !strings.HasPrefix(e.To.Name, model.ServicePrefix) ||
		(hasFact && !e.To.IsServiceWildcard()) {
		return nil
	}
	for _, svc := range model.List[*corev1.Service](c.Cluster, kube.KindService) {
		if svc.Spec.Type != corev1.ServiceTypeExternalName || !e.To.MatchesService(svc) || c.IsAlias(svc) {
			continue
		}
		text := fmt.Sprintf("Service %s is an alias of %s, and is not tested. Use that Service or its workload as "+
			"the target", model.Key(svc), svc.Spec.ExternalName)
		switch behind := c.ServiceBehind(svc); {
		case !hasFact:
			out = append(out, text+".")
		case behind != nil && e.To.MatchesService(behind), !c.decidesForPods(e, svc, clientsOf):
		default:
			out = append(out, text+", and put an ignore line for the alias above this line.")
		}
	}
	return out
}

// decidesForPods reports whether, for at least one client workload, e is the first expectation that matches the
// connections to the Service svc. The caller must have checked that e matches svc.
func (c *checker) decidesForPods(e *expect.Expectation, svc *corev1.Service,
	clientsOf func(expect.Pattern) bitset.Set) bool {
	left := clientsOf(e.From)
	for _, earlier := range c.Expect.Lines[:slices.Index(c.Expect.Lines, e)] {
		if earlier.To.MatchesService(svc) && (earlier.To.Port.Protocol == "" || earlier.To.Port == e.To.Port) {
			left = left.Without(clientsOf(earlier.From))
		}
	}
	isLeft := func(from *model.Client) bool { return from.Workload != nil && left.Has(from.Index) }
	return slices.ContainsFunc(c.Clients, isLeft)
}

// nameBypass describes a way around a "deny" expectation: some clients may reach the denied network or host by using a
// domain name that policies allow.
type nameBypass struct {
	*expect.Expectation
	clients bitset.Set
	// at is the possible location of the name, if the denied target is a network.
	at names.Place
}

// describeBypass returns the error message for a "deny" expectation that clients can get around with a domain name. The
// bypass o has the expectation and the clients. The target l is the domain name that they can use.
func (c *checker) describeBypass(o nameBypass, l *facts.Line) string {
	clients := strings.Join(c.Names(o.clients, l), ", ")
	if !o.at.Addr.IsValid() {
		return fmt.Sprintf("%s may reach it as %s%s, because Service %s is an alias of it.", clients, l.Target,
			l.Detail(), model.Key(l.Domain.Alias))
	}
	return fmt.Sprintf("a rule lets %s reach %s, which %s. Deny the network before that rule, or allow the name "+
		"above this line.", clients, l.Target, o.at)
}

// openedByName returns the "deny" expectations that clients can get around by connecting to the domain name that is the
// target of l. The name may resolve into a denied network, or may be an ExternalName Service for a denied host. A
// client is skipped if an earlier expectation matches the name for that client.
func openedByName(lines []*expect.Expectation, l *facts.Line, clientsOf func(expect.Pattern) bitset.Set) []nameBypass {
	return append(openedNetworks(lines, l, clientsOf), openedHosts(lines, l, clientsOf)...)
}

// openedHosts returns the "deny" expectations that clients can get around through an ExternalName Service. The target
// of l is the name of that Service, and the expectations deny the host that the Service points to. The result is nil
// for other targets.
//
// An earlier "allow" with a wildcard for Services is no exception to a "deny" for a domain name. Otherwise anyone who
// can create a Service could reach the denied host.
func openedHosts(lines []*expect.Expectation, l *facts.Line,
	clientsOf func(expect.Pattern) bitset.Set) (out []nameBypass) {
	if l.Domain == nil || l.Domain.Alias == nil {
		return nil
	}
	left := l.Where(func(o *facts.Outcome) bool {
		return o.HasVerdict() && (len(o.Opens) > 0 || !o.AsSimulated().IsClosed())
	})
	var byWildcard bitset.Set
	for _, e := range lines {
		isHost := e.To.IsBehind(l.Domain.Chain) && e.To.HasPort(l.Port)
		isAbout := e.MatchesPart(facts.Part{Line: l})
		clients := clientsOf(e.From).And(left)
		if e.To.Domain == "" {
			clients = clients.Without(byWildcard)
		}
		// If e matches the alias itself, checkPart already reports the clients that no earlier expectation matches.
		isReported := isAbout && e.To.Domain == ""
		if isHost && !isReported && e.Verb == expect.Deny && !clients.Empty() {
			out = append(out, nameBypass{Expectation: e, clients: clients})
		}
		switch {
		case !isHost && !isAbout:
		case e.Verb == expect.Allow && e.To.IsServiceWildcard():
			byWildcard = byWildcard.Or(clients)
		default:
			left = left.Without(clients)
		}
	}
	return out
}

// openedNetworks returns the "deny" expectations for outside networks that clients can get around with a domain name.
// The target of l is that name. A policy rule allows the name, and the name may resolve to an address in the denied
// network.
func openedNetworks(lines []*expect.Expectation, l *facts.Line,
	clientsOf func(expect.Pattern) bitset.Set) (out []nameBypass) {
	left := l.Where(func(o *facts.Outcome) bool { return len(o.Opens) > 0 })
	for _, e := range lines {
		if left.Empty() {
			break
		}
		clients := clientsOf(e.From).And(left)
		isAbout := e.MatchesPart(facts.Part{Line: l})
		isDenied := func(at names.Place) bool {
			return slices.ContainsFunc(e.To.OutsideNetworks(), func(n netip.Prefix) bool { return n.Contains(at.Addr) })
		}
		for _, g := range l.Groups {
			reported := isAbout && !e.IsMetBy(g.Outcome)
			if e.Verb != expect.Deny || reported || !e.To.HasPort(l.Port) || g.Clients.And(clients).Empty() {
				continue
			}
			if i := slices.IndexFunc(g.Opens, isDenied); i >= 0 {
				out = append(out, nameBypass{Expectation: e, clients: g.Clients.And(clients), at: g.Opens[i]})
			}
		}
		if isAbout {
			left = left.Without(clients)
		}
	}
	return out
}
