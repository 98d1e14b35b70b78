package plan

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// observeDNS records the DNS configuration of the Pod or workload o, whose Pod spec is given. If o runs NodeLocal
// DNSCache, it also records the cache's addresses.
func (p *Plan) observeDNS(o *untyped.Object, spec untyped.Fields) {
	w := p.workloadOf(o)
	w.Resolvers, w.OwnResolver = podResolvers(spec)
	w.UsesTCPForDNS = slices.Contains(untyped.FieldOfEach(spec.Maps("dnsConfig", "options"), "name"), "use-vc")
	p.UsesTCPForDNS = p.UsesTCPForDNS || w.UsesTCPForDNS
	for _, alias := range spec.Maps("hostAliases") {
		for _, host := range alias.Texts("hostnames") {
			for _, a := range parseAddrs(alias.Text("ip")) {
				if w.HostAliases == nil {
					w.HostAliases = map[string][]netip.Addr{}
				}
				w.HostAliases[dns.Key(host)] = append(w.HostAliases[dns.Key(host)], a)
			}
		}
	}
	if o.Pod().Text("metadata", "labels", "k8s-app") == "node-local-dns" {
		p.DNSCacheAddresses = cacheAddresses(spec)
		p.DNSCache = p.DNSCacheAddresses[0]
	}
}

// cacheAddresses returns the addresses in the -localip flag in the Pod spec of NodeLocal DNSCache. If there are none,
// it returns the conventional 169.254.20.10.
func cacheAddresses(spec untyped.Fields) []netip.Addr {
	for _, c := range spec.Maps("containers") {
		_, rest, _ := strings.Cut(strings.Join(slices.Concat(c.Texts("command"), c.Texts("args")), " "), "-localip")
		list, _, _ := strings.Cut(strings.TrimLeft(rest, " ="), " ")
		if found := parseAddrs(strings.Split(list, ",")...); found != nil {
			return found
		}
	}
	return parseAddrs("169.254.20.10")
}

// findServedNames records the DNS names under which the cluster's Ingresses, routes and load balancers are published.
func (p *Plan) findServedNames() {
	for _, o := range p.all {
		var names []string
		switch {
		case o.Is("Ingress"):
			names = untyped.FieldOfEach(o.Maps("spec", "rules"), "host")
		case o.Group() == untyped.GatewayAPI:
			names = o.Texts("spec", "hostnames")
		case o.Is(kube.KindService) && o.Text("spec", "type") == "LoadBalancer":
			names = strings.Split(o.Text("metadata", "annotations", "external-dns.alpha.kubernetes.io/hostname"), ",")
		}
		for _, name := range names {
			name = dns.Key(strings.TrimSpace(name))
			if name != "" {
				p.ServedNames[name] = cmp.Or(p.ServedNames[name], o.ID())
			}
		}
	}
}
