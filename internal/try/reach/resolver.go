package reach

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"towtank/agent/config"
	"towtank/internal/netpol"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// resolver is the Service that Pods ask for names.
type resolver struct {
	// service is nil if the simulation has none.
	service *corev1.Service
	// trusted is the agents' setting resolvers.
	trusted []string
	// splits and byNode are as in dialling.
	splits []set
	byNode bool
	// cutOff is set if its Pods may not reach the servers that know the names outside the cluster.
	cutOff *cause

	queries   map[*pod]*outcome
	latest    map[*pod]*domain
	published map[*domain]bool
	received  netpol.Answers
}

// resolver finds the cluster's DNS, and adds its Service if the input lacks it.
func (c *cluster) resolver() *resolver {
	if c.dns != nil {
		return c.dns
	}
	r := &resolver{queries: map[*pod]*outcome{}, latest: map[*pod]*domain{}, published: map[*domain]bool{}}
	c.dns = r
	c.policies.WithNames(r.received.Sure)
	r.trusted = (&config.Config{Resolvers: c.world.Options().Resolvers}).TrustedResolvers()
	r.service = c.findDNSService()
	var servers []*pod
	for i := range c.members(policy.NewSelector(dnsNamespace, nil, dnsLabels.AsSelector())).all() {
		if p := c.everyPod[i]; len(p.addresses) > 0 {
			servers = append(servers, p)
		}
	}
	switch {
	case r.service != nil:
		c.t.Assumed = append(c.t.Assumed, "Pods look up domain names at Service "+key(r.service))
		r.byNode = ptr.Deref(r.service.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
	case len(servers) > 0 && c.alike():
		c.assumeDNSService(servers)
		r.service = c.findDNSService()
	}
	var to []destination
	for _, p := range servers {
		for _, a := range p.addresses {
			to = append(to, c.destinationAt(netip.AddrPortFrom(a, dns.Port), corev1.ProtocolUDP))
		}
	}
	if r.service != nil && c.serviceAt[key(r.service)] != nil {
		for _, sp := range c.serviceAt[key(r.service)].ports {
			to = append(to, sp.destinations()...)
		}
	}
	if cache := c.Plan.DNSCache; cache.IsValid() {
		to = append(to, c.destinationAt(netip.AddrPortFrom(cache, dns.Port), corev1.ProtocolUDP))
	}
	for _, d := range to {
		r.splits = append(r.splits, c.splits(d)...)
		if server := c.podAt[d.addr]; server != nil {
			r.splits = append(r.splits, setOf(server.index))
			servers = union(servers, server)
		}
	}
	r.cutOff = c.findUpstream(servers)
	var others, overTCP set
	for _, p := range c.senders {
		if c.usesOtherResolver(p) {
			others.add(p.index)
		}
		if c.asksOverTCP(p) {
			overTCP.add(p.index)
		}
	}
	r.splits = append(r.splits, others, overTCP, c.index.restricted)
	return r
}

// findDNSService returns the Service that Pods probably ask, whether or not the agents trust it. It may return nil.
func (c *cluster) findDNSService() (found *corev1.Service) {
	best := 0
	for _, o := range c.world.Kube.List(kube.KindService) {
		svc, rank := o.(*corev1.Service), 0
		// NodeLocal DNSCache forwards to kube-dns-upstream.
		serves := slices.Contains(portsOf(svc), dnsPorts[0])
		isDNS := svc.Namespace == dnsNamespace && svc.Name != "kube-dns-upstream" && serves &&
			(dnsLabels.AsSelector().Matches(labels.Set(svc.Labels)) ||
				dnsLabels.AsSelector().Matches(labels.Set(svc.Spec.Selector)))
		switch {
		case key(svc) == dnsService:
			rank = 4
		case isDNS, key(svc) == openShiftDNS:
			rank = 2
		}
		if serves && c.dns.trusts(svc) { // a made-up ClusterIP may be in the setting by chance
			rank++
		}
		if rank > best && len(addresses(svc.Spec.ClusterIPs)) > 0 {
			found, best = svc, rank
		}
	}
	return found
}

func hasResolverName(svc *corev1.Service, text string) bool {
	return svc != nil && (text == key(svc) || slices.Contains(svc.Spec.ClusterIPs, text))
}

func (r *resolver) trusts(svc *corev1.Service) bool {
	return slices.ContainsFunc(r.trusted, func(text string) bool { return hasResolverName(svc, text) })
}

// hasRivals reports whether the agents trust other servers than the cluster's DNS, which Pods may use instead.
func (r *resolver) hasRivals() bool {
	return slices.ContainsFunc(r.trusted, func(text string) bool { return !hasResolverName(r.service, text) })
}

func otherResolver() *cause {
	return because(Unknown, "The client does not use the cluster's DNS (dnsPolicy), so its lookups are not "+
		"simulated. Rules with domainNames count only the answers of the agents' resolvers")
}

// untrusted returns why the agents may ignore the answers that a Pod gets, or nil.
func (c *cluster) untrusted(p *pod) *cause {
	const advice = "which is not in the agents' setting resolvers, so its answers allow nothing. Add it there, and " +
		"add Towtank's ConfigMap to the input"
	r, cache := c.resolver(), c.Plan.DNSCache
	isUntrusted := func(a netip.Addr) bool { return !slices.Contains(r.trusted, a.String()) }
	switch servers, _ := ofPod(c.Plan.Resolvers, p); {
	case c.usesOtherResolver(p) && (len(servers) == 0 || slices.ContainsFunc(servers, isUntrusted)):
		return otherResolver()
	case c.usesOtherResolver(p), r.service == nil:
	case cache.IsValid() && !hasResolverName(r.service, cache.String()) && isUntrusted(cache):
		return because(Unknown, "The client may ask NodeLocal DNSCache at %s, %s", cache, advice)
	case !r.trusts(r.service):
		return because(Unknown, "The client probably asks Service %s, %s", key(r.service), advice)
	default:
		return c.cacheIsBlocked(p)
	}
	return nil
}

// cacheIsBlocked returns a doubt if the input has NodeLocal DNSCache, and policies keep a Pod from it, or else nil.
func (c *cluster) cacheIsBlocked(p *pod) *cause {
	cache := c.Plan.DNSCache
	if !cache.IsValid() || c.isServiceAddress(cache) || c.allowedByAddress(p, cache, dnsPorts[0]) {
		return nil
	}
	return because(Unknown, "The client may ask NodeLocal DNSCache at %s, which policies block. Allow port 53 of that "+
		"address with networks, and add it to the agents' setting resolvers", cache)
}

// pinned returns the addresses that the hostAliases of a Pod have for a name.
func (c *cluster) pinned(p *pod, host string) []netip.Addr {
	aliases, _ := ofPod(c.Plan.HostAliases, p)
	return aliases[host]
}

// assumeDNSService adds the Service of the cluster's DNS. It gets no row. It has an EndpointSlice of its own, because
// selectors do not take assumed Pods.
func (c *cluster) assumeDNSService(servers []*pod) {
	c.List(kube.KindService) // the cluster's lists stay without the new objects
	c.List(kube.KindEndpointSlice)
	type object = map[string]any
	family := []string{"IPv4", "IPv6"}[policy.Family(servers[0].addresses[0])]
	var endpoints []object
	for _, p := range servers {
		endpoints = append(endpoints, object{"addresses": p.addresses[:1], "nodeName": p.node})
	}
	served := []object{{"name": "dns", "port": dns.Port, "protocol": "UDP"},
		{"name": "dns-tcp", "port": dns.Port, "protocol": "TCP"}}
	_, name, _ := strings.Cut(dnsService, "/")
	file := lang.Manifest{Name: "assumed-dns.yaml"}
	for _, o := range []object{
		{"apiVersion": "v1", "kind": "Service", "metadata": object{"namespace": dnsNamespace, "name": name},
			"spec": object{"ipFamilies": []string{family}, "ports": served}},
		{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": family, "ports": served,
			"endpoints": endpoints, "metadata": object{"namespace": dnsNamespace, "name": dnsName,
				"labels": object{"kubernetes.io/service-name": name}}},
	} {
		text, _ := json.Marshal(o) // it is plain data
		file.Data = append(append(append(file.Data, "---\n"...), text...), '\n')
	}
	c.t.files = append(c.t.files, file)
	c.do(lang.Apply{File: file.Name}, file)
	c.do(lang.Settle{})
	c.t.Assumed = append(c.t.Assumed, "Pods look up domain names at Service "+dnsService+", which is not in the input")
}

// usesOtherResolver reports whether the dnsPolicy of a Pod leads to other servers than the cluster's DNS.
func (c *cluster) usesOtherResolver(p *pod) bool {
	servers, own := ofPod(c.Plan.Resolvers, p)
	svc := c.dns.service
	return own && (svc == nil || len(servers) == 0 || !slices.Contains(svc.Spec.ClusterIPs, servers[0].String()))
}
