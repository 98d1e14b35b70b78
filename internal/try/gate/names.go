package gate

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/sim/kube"
)

// A rule for a domain name can open a target that an expectation denies under another name: a network that may have
// the name's address, or the host behind an ExternalName Service. This file finds such openings.

// untestedAliases returns an error message for each ExternalName Service that the "deny" expectation e matches but that
// Towtank does not test. Towtank tests such a Service only if it leads to a host outside the cluster. clientsOf returns
// the clients that a pattern matches.
//
// hasFact is true if e also matches some tested connection. If it is true, an ExternalName Service gets no message in
// any of these cases:
//
//   - The target of e has no wildcard.
//   - e also matches the Service to which the ExternalName points.
//   - For every client workload of e, an earlier expectation already matches the ExternalName Service.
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

// decidesForPods reports whether the expectation e applies to the connections from at least one workload to the Service
// svc. It applies if no earlier expectation matches them. The caller must have checked that e matches svc. clientsOf
// returns the clients that a pattern matches.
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

// describeBypass returns the error message for a "deny" expectation that clients can get around by connecting to a
// domain name. o holds the expectation and those clients, and l holds the results for the domain name.
func (c *checker) describeBypass(o nameBypass, l *facts.Line) string {
	clients := strings.Join(c.Names(o.clients, l), ", ")
	if !o.at.Addr.IsValid() {
		return fmt.Sprintf("%s may reach it as %s%s, because Service %s is an alias of it.", clients, l.Target,
			l.Detail(), model.Key(l.Domain.Alias))
	}
	return fmt.Sprintf("a rule lets %s reach %s, which %s. Deny the network before that rule, or allow the name "+
		"above this line.", clients, l.Target, o.at)
}

// openedByName returns the "deny" expectations that clients can get around by connecting to a domain name. The name may
// resolve into a denied network, or may belong to an ExternalName Service for a denied host. A client is skipped if an
// earlier expectation matches its connections to the name.
//
// The parameter "lines" has all expectations, in the order of the file. l holds the results for the domain name, and
// clientsOf returns the clients that a pattern matches.
func openedByName(lines []*expect.Expectation, l *facts.Line, clientsOf func(expect.Pattern) bitset.Set) []nameBypass {
	return append(openedNetworks(lines, l, clientsOf), openedHosts(lines, l, clientsOf)...)
}

// openedHosts returns the "deny" expectations for a host that clients can get around through an ExternalName Service
// which points to that host. l holds the results for the name of the Service; for any other target, the result is nil.
// The parameter "lines" has all expectations, in the order of the file, and clientsOf returns the clients that a
// pattern matches.
//
// An earlier "allow" with a wildcard for Services, such as "svc/shop/*", does not override a "deny" for a domain name.
// Otherwise anyone who can create a Service could reach the denied host.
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
// That happens if a policy rule allows the name, and the name may resolve to an address in the denied network.
//
// The parameter "lines" has all expectations, in the order of the file. l holds the results for the domain name, and
// clientsOf returns the clients that a pattern matches.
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
