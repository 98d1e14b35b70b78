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

// untestedAliases returns a message for each ExternalName Service that the "deny" expectation e matches, but that is
// not tested because it points into the cluster. If e has other, tested targets (hasFact), it skips the aliases that
// the file already covers: e also matches the Service behind the alias, or earlier expectations match the alias for all
// workloads among the clients of e.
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

// decidesForPods reports whether, for at least one client workload, e is the first expectation that matches svc.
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

// nameBypass is a "deny" expectation whose target some clients may reach anyway, through a rule for a domain name.
type nameBypass struct {
	*expect.Expectation
	clients bitset.Set
	// at is the possible location of the name, if the denied target is a network.
	at names.Place
}

// describeBypass returns the message that explains how the domain name of l gives access to the target that o denies.
func (c *checker) describeBypass(o nameBypass, l *facts.Line) string {
	clients := strings.Join(c.Names(o.clients, l), ", ")
	if !o.at.Addr.IsValid() {
		return fmt.Sprintf("%s may reach it as %s%s, because Service %s is an alias of it.", clients, l.Target,
			l.Detail(), model.Key(l.Domain.Alias))
	}
	return fmt.Sprintf("a rule lets %s reach %s, which %s. Deny the network before that rule, or allow the name "+
		"above this line.", clients, l.Target, o.at)
}

// openedByName returns the "deny" expectations in lines whose targets clients may reach through the domain name of l.
// It skips the clients for which an earlier expectation matches that name.
func openedByName(lines []*expect.Expectation, l *facts.Line, clientsOf func(expect.Pattern) bitset.Set) []nameBypass {
	return append(openedNetworks(lines, l, clientsOf), openedHosts(lines, l, clientsOf)...)
}

// openedHosts returns the "deny" expectations for the host behind an ExternalName Service that clients may reach by the
// Service's name. An "allow" with a wildcard for Services makes no exception to a "deny" for a domain name, because
// anyone who can create a Service could then reach that host.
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

// openedNetworks returns the "deny" expectations for networks that clients may reach because the domain name of l may
// have an address there.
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
