package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// A rule for a domain name can open a target that an expectation denies under another name: a network that may have
// the name's address, or the host behind an ExternalName Service. This file finds such openings.

// isMetBy reports whether an outcome meets an expectation. If the target is a network or outside, doubts about the
// real address of a name are ignored, because each network is tested separately, and openedByName checks the names.
func (e *expectation) isMetBy(o *outcome) bool {
	if e.to.exits() != nil {
		o = o.asSimulated()
	}
	return o.meets(e.verb)
}

// isBehind reports whether a target is a domain name, or another Service, to which an ExternalName Service leads.
func (p pattern) isBehind(chain aliasChain) bool {
	if p.domain != "" {
		return slices.ContainsFunc(chain,
			func(svc *corev1.Service) bool { return policy.DomainMatches(p.domain, dns.Key(svc.Spec.ExternalName)) })
	}
	return slices.ContainsFunc(chain[1:], p.isService)
}

// isServiceWildcard reports whether a target can match more than one Service.
func (p pattern) isServiceWildcard() bool {
	return strings.HasPrefix(p.name, servicePrefix) && strings.ContainsAny(p.name, "*?")
}

// untestedAliases describes the ExternalName Services that lead into the cluster and are targets of a deny line. If
// the line has other targets that were tested, it skips the aliases for which the file has an answer: the line also
// matches the Service behind the alias, or earlier lines match the alias for all Pods among its clients.
func (c *cluster) untestedAliases(e *expectation, hasFact bool, clientsOf func(pattern) set) (out []string) {
	if e.verb != deny || !strings.HasPrefix(e.to.name, servicePrefix) || hasFact && !e.to.isServiceWildcard() {
		return nil
	}
	for _, svc := range list[*corev1.Service](c, kube.KindService) {
		if svc.Spec.Type != corev1.ServiceTypeExternalName || !e.to.isService(svc) || c.isAlias(svc) {
			continue
		}
		text := fmt.Sprintf("Service %s is an alias of %s, and is not tested. Use that Service or its workload as "+
			"the target", key(svc), svc.Spec.ExternalName)
		switch behind := c.serviceBehind(svc); {
		case !hasFact:
			out = append(out, text+".")
		case behind != nil && e.to.isService(behind), !c.decidesForPods(e, svc, clientsOf):
		default:
			out = append(out, text+", and put an ignore line for the alias above this line.")
		}
	}
	return out
}

// decidesForPods reports whether an expectation is the first that matches a Service for some workload.
func (c *cluster) decidesForPods(e *expectation, svc *corev1.Service, clientsOf func(pattern) set) bool {
	left := clientsOf(e.from)
	for _, earlier := range c.Expect.lines[:slices.Index(c.Expect.lines, e)] {
		if earlier.to.isService(svc) && (earlier.to.port.Protocol == "" || earlier.to.port == e.to.port) {
			left = left.without(clientsOf(earlier.from))
		}
	}
	isLeft := func(from *client) bool { return from.workload != nil && left.has(from.index) }
	return slices.ContainsFunc(c.clients, isLeft)
}

// isDeniedByName reports whether a deny line has a name as its target, or the ExternalName Service with that name.
func (c *cluster) isDeniedByName(d *domain) bool {
	return slices.ContainsFunc(cmp.Or(c.Expect, &Expectations{}).lines, func(e *expectation) bool {
		isName := e.to.domain != "" && policy.DomainMatches(e.to.domain, d.host)
		return e.verb == deny && (isName || d.alias != nil && e.to.isService(d.alias))
	})
}

// opening is a deny line whose target some clients may reach by a domain name.
type opening struct {
	*expectation
	clients set
	// at is where the name may have its address, if the target is a network.
	at place
}

// describeOpening says how the name of a line opens a denied target.
func (c *cluster) describeOpening(o opening, l *line) string {
	clients := strings.Join(c.names(o.clients, l), ", ")
	if !o.at.addr.IsValid() {
		return fmt.Sprintf("%s may reach it as %s%s, because Service %s is an alias of it.", clients, l.target,
			l.detail(), key(l.domain.alias))
	}
	return fmt.Sprintf("a rule lets %s reach %s, which %s. Deny the network before that rule, or allow the name "+
		"above this line.", clients, l.target, o.at)
}

// openedByName returns the deny lines whose targets clients may reach by the domain name of l. It skips the clients for
// which an earlier expectation matches that name.
func openedByName(lines []*expectation, l *line, clientsOf func(pattern) set) []opening {
	return append(openedNetworks(lines, l, clientsOf), openedHosts(lines, l, clientsOf)...)
}

// openedHosts returns the deny lines for the host behind an ExternalName Service that clients may reach by the
// Service's name. An allow line with a wildcard for Services makes no exception to a deny line for a domain name,
// because anyone who can create a Service could then reach that host.
func openedHosts(lines []*expectation, l *line, clientsOf func(pattern) set) (out []opening) {
	if l.domain == nil || l.domain.alias == nil {
		return nil
	}
	left := l.where(func(o *outcome) bool { return o.judged() && (len(o.opens) > 0 || !o.asSimulated().meets(deny)) })
	var byWildcard set
	for _, e := range lines {
		isHost, isAbout := e.to.isBehind(l.domain.chain) && e.to.hasPort(l.port), e.isAbout(part{line: l})
		clients := clientsOf(e.from).and(left)
		if e.to.domain == "" {
			clients = clients.without(byWildcard)
		}
		// For a line that matches the alias itself, check reports the clients that no earlier line has matched.
		isReported := isAbout && e.to.domain == ""
		if isHost && !isReported && e.verb == deny && !clients.empty() {
			out = append(out, opening{expectation: e, clients: clients})
		}
		switch {
		case !isHost && !isAbout:
		case e.verb == allow && e.to.isServiceWildcard():
			byWildcard = byWildcard.or(clients)
		default:
			left = left.without(clients)
		}
	}
	return out
}

// openedNetworks returns the deny lines for networks in which the name of l may have an address.
func openedNetworks(lines []*expectation, l *line, clientsOf func(pattern) set) (out []opening) {
	left := l.where(func(o *outcome) bool { return len(o.opens) > 0 })
	for _, e := range lines {
		if left.empty() {
			break
		}
		clients, isAbout := clientsOf(e.from).and(left), e.isAbout(part{line: l})
		isDenied := func(at place) bool {
			return slices.ContainsFunc(e.to.exits(), func(n netip.Prefix) bool { return n.Contains(at.addr) })
		}
		for _, g := range l.groups {
			reported := isAbout && !e.isMetBy(g.outcome)
			if e.verb != deny || reported || !e.to.hasPort(l.port) || g.clients.and(clients).empty() {
				continue
			}
			if i := slices.IndexFunc(g.opens, isDenied); i >= 0 {
				out = append(out, opening{expectation: e, clients: g.clients.and(clients), at: g.opens[i]})
			}
		}
		if isAbout {
			left = left.without(clients)
		}
	}
	return out
}
