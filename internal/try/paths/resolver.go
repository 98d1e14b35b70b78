package paths

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"towtank/agent/config"
	"towtank/agent/policies/clusterdns"
	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/dns"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// resolver describes the cluster's DNS Service, and caches the lookups that Pods have made.
type resolver struct {
	// service is the cluster's DNS Service, or nil if the simulation has none.
	service *corev1.Service
	// trusted has the Services and addresses whose DNS answers the agents trust, from their setting "resolvers".
	trusted []string
	// splits and byNode group the clients by the outcome of their DNS queries; see dialSpec.
	splits []bitset.Set
	byNode bool
	// upstreamDoubt is set if policies may keep the DNS Pods from reaching their upstream servers.
	upstreamDoubt *facts.Cause

	queries    map[*model.Pod]*facts.Outcome
	lastLookup map[*model.Pod]*names.Domain
	published  map[*names.Domain]bool
	received   netpol.Answers
}

// resolver returns the description of the cluster's DNS, and builds it on the first call. If the simulation has DNS
// Pods but no DNS Service, the first call also adds such a Service. It does so only if the cluster was built from
// manifests, and no switch reproduces wrong flows or groups of a real node.
func (c *Dialler) resolver() *resolver {
	if c.dns != nil {
		return c.dns
	}
	r := &resolver{queries: map[*model.Pod]*facts.Outcome{}, lastLookup: map[*model.Pod]*names.Domain{},
		published: map[*names.Domain]bool{}}
	c.dns = r
	c.Cluster.Policies.WithNames(r.received.Sure)
	r.trusted = (&config.Config{Resolvers: c.World.Options().Resolvers}).TrustedResolvers()
	r.service = c.findDNSService()
	if r.service != nil && len(c.World.Options().Resolvers) == 0 && clusterdns.IsDefaultResolver(r.service) {
		r.trusted = []string{model.Key(r.service)}
	}
	var servers []*model.Pod
	for i := range c.Cluster.DNSPods().All() {
		if p := c.Cluster.EveryPod[i]; len(p.Addresses) > 0 {
			servers = append(servers, p)
		}
	}
	switch {
	case r.service != nil:
		c.Facts.Assumptions = append(c.Facts.Assumptions, "Pods look up domain names at Service "+model.Key(r.service))
		r.byNode = ptr.Deref(r.service.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
	case len(servers) > 0 && c.nodesAreUniform():
		c.assumeDNSService(servers)
		r.service = c.findDNSService()
	}
	var to []model.Destination
	for _, p := range servers {
		for _, a := range p.Addresses {
			to = append(to, c.Cluster.DestinationAt(netip.AddrPortFrom(a, dns.Port), corev1.ProtocolUDP))
		}
	}
	if r.service != nil && c.Facts.ServiceAt[model.Key(r.service)] != nil {
		for _, sp := range c.Facts.ServiceAt[model.Key(r.service)].Ports {
			to = append(to, sp.Destinations()...)
		}
	}
	if cache := c.Plan.DNSCache; cache.IsValid() {
		to = append(to, c.Cluster.DestinationAt(netip.AddrPortFrom(cache, dns.Port), corev1.ProtocolUDP))
	}
	for _, d := range to {
		r.splits = append(r.splits, c.Judge.Splits(d)...)
		if server := c.Cluster.PodAt[d.Addr]; server != nil {
			r.splits = append(r.splits, bitset.Of(server.Index))
			servers = lists.Union(servers, server)
		}
	}
	r.upstreamDoubt = c.checkUpstream(servers)
	var others, overTCP bitset.Set
	for _, p := range c.Cluster.Senders {
		if c.usesOtherResolver(p) {
			others.Add(p.Index)
		}
		if p.Input.UsesTCPForDNS {
			overTCP.Add(p.Index)
		}
	}
	r.splits = append(r.splits, others, overTCP, c.Cluster.Restricted)
	return r
}

// findDNSService returns the Service that Pods most likely use for DNS, or nil if there is none. The agents do not
// necessarily trust the answers of that Service.
func (c *Dialler) findDNSService() (found *corev1.Service) {
	best := 0
	for _, o := range c.World.Kube.List(kube.KindService) {
		svc := o.(*corev1.Service)
		rank := 0
		// NodeLocal DNSCache forwards to kube-dns-upstream.
		serves := slices.Contains(names.PortsOf(svc), model.DNSPorts[0])
		isDNS := svc.Namespace == model.DNSNamespace && svc.Name != "kube-dns-upstream" && serves &&
			(model.DNSLabels.AsSelector().Matches(labels.Set(svc.Labels)) ||
				model.DNSLabels.AsSelector().Matches(labels.Set(svc.Spec.Selector)))
		switch {
		case model.Key(svc) == model.DNSService:
			rank = 4
		case isDNS, model.Key(svc) == model.OpenShiftDNS:
			rank = 2
		}
		if serves && c.dns.trusts(svc) { // a made-up ClusterIP may be in the setting by chance
			rank++
		}
		if rank > best && len(model.Addresses(svc.Spec.ClusterIPs)) > 0 {
			found = svc
			best = rank
		}
	}
	return found
}

// hasResolverName reports whether the given entry of the agents' setting "resolvers" refers to Service svc, either by
// "namespace/name" or by a ClusterIP. svc may be nil.
func hasResolverName(svc *corev1.Service, text string) bool {
	return svc != nil && (text == model.Key(svc) || slices.Contains(svc.Spec.ClusterIPs, text))
}

func (r *resolver) trusts(svc *corev1.Service) bool {
	return slices.ContainsFunc(r.trusted, func(text string) bool { return hasResolverName(svc, text) })
}

// trustsOtherServers reports whether Towtank is configured to trust the DNS answers of a server other than the
// cluster's DNS Service. If so, Pods may be using that other server.
func (r *resolver) trustsOtherServers() bool {
	return slices.ContainsFunc(r.trusted, func(text string) bool { return !hasResolverName(r.service, text) })
}

func otherResolverDoubt() *facts.Cause {
	return facts.Because(facts.Unknown,
		"The client does not use the cluster's DNS (dnsPolicy), so its lookups are not "+
			"simulated. Rules with domainNames count only the answers of the agents' resolvers")
}

// untrustedDoubt returns a reason why egress rules with domain names may not work for Pod p, or nil. Such rules allow
// only the addresses in answers from trusted DNS servers. The Pod may use a server that Towtank does not trust, or
// policies may keep the Pod from reaching NodeLocal DNSCache.
func (c *Dialler) untrustedDoubt(p *model.Pod) *facts.Cause {
	const advice = "which is not in the agents' setting resolvers, so its answers allow nothing. Add it there, and " +
		"add Towtank's ConfigMap to the input"
	r := c.resolver()
	cache := c.Plan.DNSCache
	isUntrusted := func(a netip.Addr) bool { return !slices.Contains(r.trusted, a.String()) }
	switch servers := p.Input.Resolvers; {
	case c.usesOtherResolver(p) && (len(servers) == 0 || slices.ContainsFunc(servers, isUntrusted)):
		return otherResolverDoubt()
	case c.usesOtherResolver(p), r.service == nil:
	case cache.IsValid() && !hasResolverName(r.service, cache.String()) && isUntrusted(cache):
		return facts.Because(facts.Unknown, "The client may ask NodeLocal DNSCache at %s, %s", cache, advice)
	case !r.trusts(r.service):
		return facts.Because(facts.Unknown, "The client probably asks Service %s, %s", model.Key(r.service), advice)
	default:
		return c.blockedCacheDoubt(p)
	}
	return nil
}

// blockedCacheDoubt returns a Cause with the verdict Unknown if the input manifests have NodeLocal DNSCache, and
// policies keep Pod p from reaching that cache. The Pod's DNS lookups may then fail. Otherwise it returns nil.
func (c *Dialler) blockedCacheDoubt(p *model.Pod) *facts.Cause {
	cache := c.Plan.DNSCache
	if !cache.IsValid() || c.Cluster.IsServiceAddress(cache) || p.Allows(cache, model.DNSPorts[0]) {
		return nil
	}
	return facts.Because(facts.Unknown,
		"The client may ask NodeLocal DNSCache at %s, which policies block. Allow port 53 of that "+
			"address with networks, and add it to the agents' setting resolvers", cache)
}

// assumeDNSService adds a DNS Service to the simulation, with the given Pods as its endpoints. The Service is not
// tested as a target. It gets an explicit EndpointSlice, because Service selectors do not match the Pods that were
// added only to test policies.
func (c *Dialler) assumeDNSService(servers []*model.Pod) {
	type object = map[string]any
	family := []string{"IPv4", "IPv6"}[policy.Family(servers[0].Addresses[0])]
	var endpoints []object
	for _, p := range servers {
		endpoints = append(endpoints, object{"addresses": p.Addresses[:1], "nodeName": p.Node})
	}
	served := []object{{"name": "dns", "port": dns.Port, "protocol": "UDP"},
		{"name": "dns-tcp", "port": dns.Port, "protocol": "TCP"}}
	_, name, _ := strings.Cut(model.DNSService, "/")
	service := object{"apiVersion": "v1", "kind": "Service",
		"metadata": object{"namespace": model.DNSNamespace, "name": name},
		"spec":     object{"ipFamilies": []string{family}, "ports": served}}
	slice := object{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": family,
		"ports": served, "endpoints": endpoints, "metadata": object{"namespace": model.DNSNamespace,
			"name": model.DNSName, "labels": object{"kubernetes.io/service-name": name}}}
	c.Apply("assumed-dns.yaml", service, slice)
	c.Facts.Assumptions = append(c.Facts.Assumptions,
		"Pods look up domain names at Service "+model.DNSService+", which is not in the input")
}

// usesOtherResolver reports whether the dnsPolicy of a Pod leads to other servers than the cluster's DNS.
func (c *Dialler) usesOtherResolver(p *model.Pod) bool {
	servers := p.Input.Resolvers
	own := p.Input.OwnResolver
	svc := c.dns.service
	return own && (svc == nil || len(servers) == 0 || !slices.Contains(svc.Spec.ClusterIPs, servers[0].String()))
}
