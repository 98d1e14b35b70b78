package netpol

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Names lists the domain names that a trusted DNS resolver has resolved to one address for one client.
type Names struct {
	// Sure has the names whose DNS replies a node must honour now. Maybe has the names whose replies it may honour, for
	// example because they may have expired.
	Sure, Maybe []string
}

// Answers records which domain names each client has resolved to each address. The zero value is empty and ready to
// use.
type Answers struct{ names map[[2]netip.Addr][]string }

// Add records that a DNS reply to the given client has resolved the domain name to serverAddr.
func (a *Answers) Add(client, serverAddr netip.Addr, name string) {
	if a.names == nil {
		a.names = map[[2]netip.Addr][]string{}
	}
	if key := [2]netip.Addr{client, serverAddr}; !slices.Contains(a.names[key], name) {
		a.names[key] = append(a.names[key], name)
	}
}

// Maybe returns the domain names that the client has resolved to serverAddr, marked as possibly expired (Names.Maybe).
// Use this method as the lookup function State.Names if some of the DNS replies may no longer be valid.
func (a *Answers) Maybe(client, serverAddr netip.Addr) Names {
	return Names{Maybe: a.names[[2]netip.Addr{client, serverAddr}]}
}

// Sure returns the domain names that the client has resolved to serverAddr, marked as certainly valid (Names.Sure). Use
// this method as the lookup function State.Names if all DNS replies are known to be valid.
func (a *Answers) Sure(client, serverAddr netip.Addr) Names {
	return Names{Sure: a.names[[2]netip.Addr{client, serverAddr}]}
}

// WithNames sets s.Names, the function that looks up a client's DNS answers, and returns s. It does nothing if s is
// nil.
func (s *State) WithNames(names func(client, server netip.Addr) Names) *State {
	if s != nil {
		s.Names = names
	}
	return s
}

func labelsOf(name string) []string {
	return strings.Split(strings.ToLower(strings.TrimRight(name, ".")), ".")
}

// DomainMatches reports whether an entry in the domainNames of a policy rule matches a domain name. A leading "*" in
// the entry matches one or more labels. Case and trailing dots are ignored.
func DomainMatches(entry, name string) bool {
	want := labelsOf(entry)
	has := labelsOf(name)
	if want[0] != "*" {
		return slices.Equal(want, has)
	}
	return len(has) >= len(want) && slices.Equal(want[1:], has[len(has)-len(want)+1:])
}

func (p *peer) hasName(name string) bool {
	return slices.ContainsFunc(p.domains, func(entry string) bool { return DomainMatches(entry, name) })
}

func (j *evaluation) names() Names {
	if j.s.Names == nil || j.c == nil {
		return Names{}
	}
	return j.s.Names(j.c.From.Addr, j.c.To.Addr)
}

func (j *evaluation) domainMatches(p *peer) match {
	switch names := j.names(); {
	case slices.ContainsFunc(names.Sure, p.hasName):
		return yes
	case slices.ContainsFunc(names.Maybe, p.hasName):
		return maybe
	}
	return no
}

// Domains returns the domain names and wildcard patterns that ClusterNetworkPolicies list for the given client Pod.
// They come from the field domainNames of the egress Accept rules, in all policies that select the Pod.
func (s *State) Domains(client End) (entries []string) {
	pod := s.pod(client)
	if pod == nil || hasEnded(pod) || pod.Spec.HostNetwork || s.Namespaces[pod.Namespace] == nil {
		return nil
	}
	for _, name := range s.clusterNames() {
		p := s.ClusterPolicies[name]
		if s.selectsPod(subjectOf(p), pod) != yes {
			continue
		}
		for _, r := range clusterRulesOf(p, Egress) {
			for _, to := range r.peers {
				entries = append(entries, to.domains...)
			}
		}
	}
	return entries
}

// dnsExplanation explains why the client's rules with domain names do not allow the connection. The text starts with a
// full stop and a space, so that it can be appended to the message of a denial. The result is "" if DNS is irrelevant.
func (j *evaluation) dnsExplanation() string {
	entries := j.s.Domains(j.c.From)
	if j.d != Egress || len(entries) == 0 {
		return ""
	}
	names := j.names()
	all := slices.Concat(names.Sure, names.Maybe)
	switch {
	case slices.ContainsFunc(names.Sure, (&peer{domains: entries}).hasName):
		return ""
	case slices.ContainsFunc(all, (&peer{domains: entries}).hasName) && !j.Allow:
		return fmt.Sprintf(". A rule with domainNames matches %s, but it comes later or is for other ports",
			joinFirst(all, " or "))
	case slices.ContainsFunc(all, (&peer{domains: entries}).hasName):
		return fmt.Sprintf(". The Pod has received the address for %s, but an answer counts only until its TTL is "+
			"over, and only from a trusted resolver", joinFirst(all, " and "))
	case len(all) > 0:
		return fmt.Sprintf(". The Pod's rules with domainNames allow %s, but not %s", joinFirst(entries, " or "),
			joinFirst(all, " or "))
	case len(j.peerPods()) > 0:
		return ""
	}
	return ". The Pod's rules with domainNames do not apply, because it has not received the address from DNS"
}
