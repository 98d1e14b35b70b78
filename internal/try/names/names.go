// Package names decides which domain names belong to a cluster and which are outside it, and works out where the
// outside names may have their addresses. Start with Zones and Domain.
package names

import (
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/bitset"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// This file decides whether a name is inside or outside the cluster. Use IsClusterName for names from rules and
// recordings, which are always fully qualified. Use IsOutsideName for names from expectations, the command line and the
// configuration of containers, which may be short names of Services, such as db.prod.

var domainSyntax = regexp.MustCompile(`^(\*\.)?([a-z0-9]([-\w]{0,61}[a-z0-9])?\.)+[a-z0-9]([-\w]{0,61}[a-z0-9])?$`)

const (
	// wildcardLabel is the DNS label that replaces the "*" of a wildcard domain name, so that clients can look the name
	// up.
	wildcardLabel = "any-name"
	clusterDomain = "cluster.local"
)

func lastLabel(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }

// IsDomain reports whether a lower-case text is a valid domain name with at least two labels. The name may start with
// the wildcard "*.".
func IsDomain(text string) bool {
	const longest = 253 - len(wildcardLabel)
	return len(text) <= longest && domainSyntax.MatchString(text) && strings.Trim(lastLabel(text), "0123456789") != ""
}

// HostFor returns the concrete name that clients look up in order to test the given domain name. It replaces a wildcard
// with a fixed label, so "*.example.com" becomes "any-name.example.com".
func HostFor(entry string) string { return strings.Replace(entry, "*", wildcardLabel, 1) }

// PodsWithRuleFor returns the indexes of the Pods that have an egress rule, for any port, whose domain names match the
// given host name.
func (c *Zones) PodsWithRuleFor(host string) (out bitset.Set) {
	for _, x := range c.ToDomains {
		if x.HasDomain(host) {
			out = out.Or(x.Subjects)
		}
	}
	return out
}

var (
	commonTLDs = strings.Fields("com net org edu gov mil info biz xyz tech online cloud goog aws internal example")
	// namespaceLikeTLDs have two letters like a country code, but are more often the names of namespaces or Services.
	namespaceLikeTLDs = strings.Fields("qa ci cd db ml mq ns ui")
)

// hasCommonTLD reports whether a name ends in a common top-level domain, or in two letters like a country code. The
// two-letter endings in namespaceLikeTLDs, such as "db", do not count.
func hasCommonTLD(name string) bool {
	last := lastLabel(name)
	isCountry := len(last) == 2 && strings.Trim(last, "abcdefghijklmnopqrstuvwxyz") == ""
	return (isCountry && !slices.Contains(namespaceLikeTLDs, last)) || slices.Contains(commonTLDs, last)
}

// inClusterDomain reports whether a fully qualified name is in the zone of the cluster's DNS, which need not be
// cluster.local. The label "svc" alone is not enough, because public names may have it too.
func (c *Zones) inClusterDomain(name string) bool {
	before, _, found := strings.Cut(name+".", ".svc.")
	return strings.HasSuffix("."+name, "."+clusterDomain) ||
		(found && (c.Namespaces[lastLabel(before)] != nil || !hasCommonTLD(name)))
}

// IsClusterName reports whether the fully qualified name may resolve to a Service or Pod of the cluster. It is false
// for an ExternalName Service that points outside.
func (c *Zones) IsClusterName(name string) bool {
	return c.inClusterDomain(name) && c.AliasNamed(name) == nil
}

// IsOutsideName reports whether name, which need not be fully qualified, refers to a host outside the cluster. A name
// that ends in a dot is fully qualified. Names such as db.prod are treated as short, possibly misspelt, names of
// Services.
func (c *Zones) IsOutsideName(name string) bool {
	name, complete := strings.CutSuffix(strings.ToLower(name), ".")
	switch {
	case !IsDomain(name), c.IsClusterName(name):
		return false
	case complete, c.AliasNamed(name) != nil:
		return true
	case c.ServiceNamed(name) != nil:
		return false
	case slices.ContainsFunc(c.ToDomains, func(x *model.EgressRule) bool { return x.HasDomain(HostFor(name)) }):
		return true
	}
	return c.looksOutside(name)
}

// statefulPodName matches a name of exactly three labels whose first label ends in a hyphen and a number. The short DNS
// name of a StatefulSet's Pod has that form, as in db-0.postgres.prod.
var statefulPodName = regexp.MustCompile(`^[^.]+-\d+\.[^.]+\.[^.]+$`)

// looksOutside reports whether the form of a name suggests a host outside the cluster.
func (c *Zones) looksOutside(name string) bool {
	last := lastLabel(name)
	labels := strings.Split(name, ".")
	switch {
	case c.Namespaces[last] != nil, slices.Contains(namespaceLikeTLDs, last):
		return false
	case hasCommonTLD(name):
		return true
	case c.ServiceNamed(labels[0]+"."+labels[1]) != nil: // a misspelt full name, such as db.prod.scv
		return false
	}
	return slices.Contains(localTLDs, last) || (len(labels) > 2 && !statefulPodName.MatchString(name))
}

// ServiceNamed returns the Service for a name of the form SERVICE.NAMESPACE, or nil.
func (c *Zones) ServiceNamed(short string) *corev1.Service {
	name, namespace, _ := strings.Cut(short, ".")
	return c.services[namespace+"/"+name]
}

// AliasChain is a sequence of ExternalName Services in which each Service points to the next one. The last Service
// points to a host outside the cluster.
type AliasChain []*corev1.Service

// host returns the externalName of the last Service of the chain.
func (a AliasChain) host() string { return dns.Key(a[len(a)-1].Spec.ExternalName) }

// ChainOf follows the externalName of Service svc, through any further ExternalName Services, to a host outside the
// cluster. It returns the Services on the way, starting with svc. It returns nil if svc does not lead to such a host.
func (c *Zones) ChainOf(svc *corev1.Service) (chain AliasChain) {
	for svc != nil && svc.Spec.Type == corev1.ServiceTypeExternalName {
		if slices.ContainsFunc(chain,
			func(earlier *corev1.Service) bool { return model.Key(earlier) == model.Key(svc) }) {
			break
		}
		chain = append(chain, svc)
		if !c.inClusterDomain(chain.host()) {
			return chain
		}
		svc = c.ServiceBehind(svc)
	}
	return nil
}

// ServiceBehind returns the Service that the given ExternalName Service points to, or nil if its externalName is not
// the name of a Service.
func (c *Zones) ServiceBehind(alias *corev1.Service) *corev1.Service {
	short, _, _ := strings.Cut(dns.Key(alias.Spec.ExternalName), ".svc.")
	return c.ServiceNamed(short)
}

// IsAlias reports whether a Service is an ExternalName for a host outside the cluster.
func (c *Zones) IsAlias(svc *corev1.Service) bool { return c.ChainOf(svc) != nil }

// AliasNamed returns the Service that has the given fully qualified name, provided that it is an ExternalName Service
// which leads to a host outside the cluster. Otherwise it returns nil.
func (c *Zones) AliasNamed(name string) *corev1.Service {
	if short, _, found := strings.Cut(name, ".svc."); found {
		if svc := c.ServiceNamed(short); c.IsAlias(svc) {
			return svc
		}
	}
	return nil
}

// Aliases returns the ExternalName Services for hosts outside the cluster.
func (c *Zones) Aliases() []*corev1.Service {
	return slices.DeleteFunc(model.List[*corev1.Service](c.Cluster, kube.KindService),
		func(svc *corev1.Service) bool { return !c.IsAlias(svc) })
}

// FullName returns the fully qualified DNS name that clients are assumed to look up for Service svc, such as
// db.prod.svc.cluster.local.
func (c *Zones) FullName(svc *corev1.Service) string { return c.FullNames(svc)[0] }

// FullNames returns the fully qualified DNS names that Service svc may have. There may be several, because the cluster
// domain need not be cluster.local. The cluster domain is inferred from the domain names in egress rules, and those
// rules may disagree.
//
// An entry such as *.svc.example.com may name either the cluster domain or a public domain. A name that is derived from
// such an entry comes last, and never replaces the name in cluster.local. That way, no check of the user's expected
// results passes because of a guess.
func (c *Zones) FullNames(svc *corev1.Service) []string {
	prefix := svc.Name + "." + svc.Namespace + ".svc."
	allowedIn := func(zones []string) (names []string) {
		for _, zone := range zones {
			if slices.ContainsFunc(c.ToDomains, func(x *model.EgressRule) bool { return x.HasDomain(prefix + zone) }) {
				names = append(names, prefix+zone)
			}
		}
		return names
	}
	names := allowedIn(c.knownZones)
	if usual := prefix + clusterDomain; names == nil || !c.PodsWithRuleFor(usual).Empty() {
		names = lists.Union(names, usual)
	}
	return lists.Union(names, allowedIn(c.possibleZones)...)
}

// Zones knows the DNS zones and Services of a cluster, and uses them to tell cluster-internal names from outside names.
type Zones struct {
	*model.Cluster
	services map[string]*corev1.Service
	// knownZones are the cluster domains that rules name. possibleZones come from entries such as *.svc.example.com,
	// which may also be public names.
	knownZones, possibleZones []string
	// UnderClusterNames are the Pods with an egress rule for a domain name inside the cluster.
	UnderClusterNames bitset.Set
}

// FindZones returns the Zones of a cluster. It infers the cluster domains from the domain names in its egress rules.
func FindZones(of *model.Cluster) *Zones {
	c := &Zones{Cluster: of, services: map[string]*corev1.Service{}}
	for _, svc := range model.List[*corev1.Service](of, kube.KindService) {
		c.services[model.Key(svc)] = svc
	}
	for _, x := range c.ToDomains {
		for _, entry := range x.Domains {
			switch short, zone, found := strings.Cut(entry, ".svc."); {
			case !found:
			case c.inClusterDomain(entry), c.ServiceNamed(short) != nil:
				c.knownZones = lists.Union(c.knownZones, zone)
			case short == "*":
				c.possibleZones = lists.Union(c.possibleZones, zone)
			}
		}
	}
	for _, x := range c.ToDomains {
		if slices.ContainsFunc(x.Domains, c.IsClusterName) || slices.ContainsFunc(x.Domains, c.coversZone) {
			c.UnderClusterNames = c.UnderClusterNames.Or(x.Subjects)
		}
	}
	return c
}

// coversZone reports whether an entry of a rule's domainNames, such as "*.cluster.local", matches the names of all
// Services in a DNS zone that may be the cluster domain.
func (c *Zones) coversZone(entry string) bool {
	zones := slices.Concat(c.knownZones, c.possibleZones, []string{clusterDomain})
	return slices.ContainsFunc(zones, func(zone string) bool {
		return policy.DomainMatches(entry, HostFor("*.svc."+zone))
	})
}

// PortsOf returns the ports of svc.
func PortsOf(svc *corev1.Service) (out []policy.PortRange) {
	for _, p := range svc.Spec.Ports {
		out = append(out, policy.Port(uint16(p.Port), p.Protocol))
	}
	return out
}
