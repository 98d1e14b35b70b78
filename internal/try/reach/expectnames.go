package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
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

// isBehind reports whether a target is the domain name, or another Service, to which an ExternalName Service leads.
func (p pattern) isBehind(chain aliasChain) bool {
	if p.domain != "" {
		return netpol.DomainMatches(p.domain, chain.host())
	}
	return !p.isService(chain[0]) && slices.ContainsFunc(chain[1:], p.isService)
}

// untestedAlias describes an ExternalName Service that a target names, and that leads into the cluster. It returns ""
// if there is none.
func (c *cluster) untestedAlias(p pattern) string {
	for _, svc := range list[*corev1.Service](c, kube.KindService) {
		if svc.Spec.Type == corev1.ServiceTypeExternalName && p.isService(svc) && !c.isAlias(svc) {
			return fmt.Sprintf("Service %s is an alias of %s, and is not tested. Use that Service or its workload as "+
				"the target.", key(svc), svc.Spec.ExternalName)
		}
	}
	return ""
}

// isDeniedByName reports whether a deny line has a name as its target, or the ExternalName Service with that name.
func (c *cluster) isDeniedByName(d *domain) bool {
	return slices.ContainsFunc(cmp.Or(c.Expect, &Expectations{}).lines, func(e *expectation) bool {
		isName := e.to.domain != "" && netpol.DomainMatches(e.to.domain, d.host)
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
// Service's name.
func openedHosts(lines []*expectation, l *line, clientsOf func(pattern) set) (out []opening) {
	if l.domain == nil || l.domain.alias == nil {
		return nil
	}
	left := l.where(func(o *outcome) bool { return o.judged() && (len(o.opens) > 0 || !o.asSimulated().meets(deny)) })
	for _, e := range lines {
		isHost := e.to.isBehind(l.domain.chain) && e.to.hasPort(l.port)
		clients := clientsOf(e.from).and(left)
		if isHost && e.verb == deny && !clients.empty() {
			out = append(out, opening{expectation: e, clients: clients})
		}
		if isHost || e.isAbout(part{line: l}) {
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
