package reach

import (
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// This file decides whether a name is inside or outside the cluster. Use isClusterName for names from rules and
// recordings, which are always fully qualified. Use isOutsideName for names from expectations, the command line and
// the configuration of containers, which may be short names of Services, such as db.prod.

var domainSyntax = regexp.MustCompile(`^(\*\.)?([a-z0-9]([-\w]{0,61}[a-z0-9])?\.)+[a-z0-9]([-\w]{0,61}[a-z0-9])?$`)

const (
	// wildcardLabel replaces a wildcard in the name that clients look up.
	wildcardLabel = "any-name"
	clusterDomain = "cluster.local"
)

func lastLabel(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }

// isDomain reports whether a text in lower case is a domain name, which may start with a wildcard.
func isDomain(text string) bool {
	const longest = 253 - len(wildcardLabel)
	return len(text) <= longest && domainSyntax.MatchString(text) && strings.Trim(lastLabel(text), "0123456789") != ""
}

func hostFor(entry string) string { return strings.Replace(entry, "*", wildcardLabel, 1) }

// allowedName returns the Pods that have a rule for a name, on any port.
func (c *cluster) allowedName(host string) (out set) {
	for _, x := range c.index.toDomains {
		if x.HasDomain(host) {
			out = out.or(x.subjects)
		}
	}
	return out
}

var (
	commonEndings = strings.Fields("com net org edu gov mil info biz xyz tech online cloud goog aws internal example")
	// namespaceEndings have two letters like a country code, but are more often the names of namespaces or Services.
	namespaceEndings = strings.Fields("qa ci cd db ml mq ns ui")
)

// hasCommonEnding reports whether a name ends in a country code or a common top-level domain.
func hasCommonEnding(name string) bool {
	last := lastLabel(name)
	isCountry := len(last) == 2 && strings.Trim(last, "abcdefghijklmnopqrstuvwxyz") == ""
	return isCountry && !slices.Contains(namespaceEndings, last) || slices.Contains(commonEndings, last)
}

// inClusterDomain reports whether a complete name is in the zone of the cluster's DNS, which need not be cluster.local.
// Public names may have the label svc too.
func (c *cluster) inClusterDomain(name string) bool {
	before, _, found := strings.Cut(name+".", ".svc.")
	return strings.HasSuffix("."+name, "."+clusterDomain) ||
		found && (c.namespaces[lastLabel(before)] != nil || !hasCommonEnding(name))
}

// isClusterName reports whether the cluster's DNS may answer a complete name with the address of a Service or a Pod.
func (c *cluster) isClusterName(name string) bool {
	return c.inClusterDomain(name) && c.aliasNamed(name) == nil
}

// isOutsideName reports whether a name that may be incomplete is that of a host outside the cluster. A name that ends
// in a dot is complete. Other names, such as db.prod, are more likely those of Services, or misspellings of them.
func (c *cluster) isOutsideName(name string) bool {
	name, complete := strings.CutSuffix(strings.ToLower(name), ".")
	switch {
	case !isDomain(name), c.isClusterName(name):
		return false
	case complete, c.aliasNamed(name) != nil:
		return true
	case c.serviceNamed(name) != nil:
		return false
	case slices.ContainsFunc(c.index.toDomains, func(x *exitRule) bool { return x.HasDomain(hostFor(name)) }):
		return true
	}
	return c.looksOutside(name)
}

// statefulPodName matches a name that starts like that of a StatefulSet's Pod, such as db-0.postgres.prod.
var statefulPodName = regexp.MustCompile(`^[^.]+-\d+\.[^.]+\.[^.]+$`)

// looksOutside reports whether the form of a name suggests a host outside the cluster.
func (c *cluster) looksOutside(name string) bool {
	last, labels := lastLabel(name), strings.Split(name, ".")
	switch {
	case c.namespaces[last] != nil, slices.Contains(namespaceEndings, last):
		return false
	case hasCommonEnding(name):
		return true
	case c.serviceNamed(labels[0]+"."+labels[1]) != nil: // a misspelt full name, such as db.prod.scv
		return false
	}
	return slices.Contains(localEndings, last) || len(labels) > 2 && !statefulPodName.MatchString(name)
}

// IsOutsideName reports whether a name is treated as that of a host outside the cluster.
func IsOutsideName(live *scenarios.Live, p *plan.Plan, name string) bool {
	return !strings.HasPrefix(name, "*") && newCluster(live, Options{Plan: p}).isOutsideName(name)
}

// serviceNamed returns the Service for a name of the form SERVICE.NAMESPACE, or nil.
func (c *cluster) serviceNamed(short string) *corev1.Service {
	name, namespace, _ := strings.Cut(short, ".")
	o, _ := c.world.Kube.Get(kube.KindService, namespace, name)
	svc, _ := o.(*corev1.Service)
	return svc
}

// aliasChain is an ExternalName Service, followed by those through which it leads to a host outside the cluster.
type aliasChain []*corev1.Service

func (a aliasChain) host() string { return dns.Key(a[len(a)-1].Spec.ExternalName) }

// chainOf returns nil unless a Service is an ExternalName that leads to a host outside the cluster.
func (c *cluster) chainOf(svc *corev1.Service) (chain aliasChain) {
	for svc != nil && svc.Spec.Type == corev1.ServiceTypeExternalName {
		if slices.ContainsFunc(chain, func(earlier *corev1.Service) bool { return key(earlier) == key(svc) }) {
			break
		}
		chain = append(chain, svc)
		if !c.inClusterDomain(chain.host()) {
			return chain
		}
		svc = c.serviceBehind(svc)
	}
	return nil
}

// serviceBehind returns the Service whose full name is the externalName of another Service, or nil.
func (c *cluster) serviceBehind(alias *corev1.Service) *corev1.Service {
	short, _, _ := strings.Cut(dns.Key(alias.Spec.ExternalName), ".svc.")
	return c.serviceNamed(short)
}

// isAlias reports whether a Service is an ExternalName for a host outside the cluster.
func (c *cluster) isAlias(svc *corev1.Service) bool { return c.chainOf(svc) != nil }

// aliasNamed returns the ExternalName Service that has a complete name, or nil.
func (c *cluster) aliasNamed(name string) *corev1.Service {
	if short, _, found := strings.Cut(name, ".svc."); found {
		if svc := c.serviceNamed(short); c.isAlias(svc) {
			return svc
		}
	}
	return nil
}

// aliases returns the ExternalName Services for hosts outside the cluster.
func (c *cluster) aliases() []*corev1.Service {
	return slices.DeleteFunc(list[*corev1.Service](c, kube.KindService),
		func(svc *corev1.Service) bool { return !c.isAlias(svc) })
}

// fullName returns the name of a Service in a DNS query.
func (c *cluster) fullName(svc *corev1.Service) string { return c.fullNames(svc)[0] }

// fullNames returns the names that a Service may have in a DNS query. Only a rule can show that the cluster has another
// domain, and rules may disagree about it. A name in a possible zone never replaces the usual name, so that neither a
// deny line nor an allow line passes because of a guess.
func (c *cluster) fullNames(svc *corev1.Service) []string {
	prefix := svc.Name + "." + svc.Namespace + ".svc."
	allowedIn := func(zones []string) (names []string) {
		for _, zone := range zones {
			if slices.ContainsFunc(c.index.toDomains, func(x *exitRule) bool { return x.HasDomain(prefix + zone) }) {
				names = append(names, prefix+zone)
			}
		}
		return names
	}
	names := allowedIn(c.zones)
	if usual := prefix + clusterDomain; names == nil || !c.allowedName(usual).empty() {
		names = union(names, usual)
	}
	return union(names, allowedIn(c.possibleZones)...)
}

// findZones collects the zones of the cluster's DNS that the rules name.
func (c *cluster) findZones() {
	for _, x := range c.index.toDomains {
		for _, entry := range x.Domains {
			switch short, zone, found := strings.Cut(entry, ".svc."); {
			case !found:
			case c.inClusterDomain(entry), c.serviceNamed(short) != nil:
				c.zones = union(c.zones, zone)
			case short == "*":
				c.possibleZones = union(c.possibleZones, zone)
			}
		}
	}
}

// coversZone reports whether an entry of domainNames matches the names of all Services in a zone.
func (c *cluster) coversZone(entry string) bool {
	zones := slices.Concat(c.zones, c.possibleZones, []string{clusterDomain})
	return slices.ContainsFunc(zones, func(zone string) bool {
		return policy.DomainMatches(entry, hostFor("*.svc."+zone))
	})
}

// AliasName returns the name that clients look up for an ExternalName Service. It is "" if that leads into the cluster.
func AliasName(live *scenarios.Live, p *plan.Plan, svc *corev1.Service) string {
	if c := newCluster(live, Options{Plan: p}); c.isAlias(svc) {
		return c.fullName(svc)
	}
	return ""
}

func portsOf(svc *corev1.Service) (out []policy.PortRange) {
	for _, p := range svc.Spec.Ports {
		out = append(out, policy.Port(uint16(p.Port), p.Protocol))
	}
	return out
}

// findClusterNames notes the Pods that have a rule for a name of the cluster itself.
func (c *cluster) findClusterNames() {
	for _, x := range c.index.toDomains {
		if slices.ContainsFunc(x.Domains, c.isClusterName) || slices.ContainsFunc(x.Domains, c.coversZone) {
			c.underClusterNames = c.underClusterNames.or(x.subjects)
		}
	}
}

// name returns the name by which a use has dialled an outside host, or "".
func (u *use) name() string {
	name := dns.Key(u.Server.Name)
	if u.to != nil || u.Server.IsNode() || !isDomain(name) || name[0] == '*' {
		return ""
	}
	return name
}
