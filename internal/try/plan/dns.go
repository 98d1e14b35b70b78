package plan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/scenarios/lang"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// observeDNS notes what the input says about how a Pod or a workload resolves names, or serves them.
func (p *Plan) observeDNS(o *object, spec Fields) {
	if servers, own := resolvers(spec); own {
		p.Resolvers[o.id()] = servers
	}
	for _, alias := range spec.Maps("hostAliases") {
		for _, host := range alias.Texts("hostnames") {
			for _, a := range parse(alias.Text("ip")) {
				if p.HostAliases[o.id()] == nil {
					p.HostAliases[o.id()] = map[string][]netip.Addr{}
				}
				p.HostAliases[o.id()][dns.Key(host)] = append(p.HostAliases[o.id()][dns.Key(host)], a)
			}
		}
	}
	if o.pod().Text("metadata", "labels", "k8s-app") == "node-local-dns" {
		p.DNSCache = cacheAddress(spec)
	}
}

// cacheAddress returns the first address in the option -localip of NodeLocal DNSCache, or else the usual one.
func cacheAddress(spec Fields) netip.Addr {
	for _, c := range spec.Maps("containers") {
		_, rest, _ := strings.Cut(strings.Join(slices.Concat(c.Texts("command"), c.Texts("args")), " "), "-localip")
		words := strings.FieldsFunc(rest, func(r rune) bool { return strings.ContainsRune(" =,", r) })
		if found := parse(words[:min(1, len(words))]...); found != nil {
			return found[0]
		}
	}
	return netip.MustParseAddr("169.254.20.10")
}

// findServedNames notes the names under which the cluster's Ingresses, routes and load balancers are published.
func (p *Plan) findServedNames() {
	for _, o := range p.all {
		var names []string
		switch {
		case o.is("Ingress"):
			names = each(o.Maps("spec", "rules"), "host")
		case o.group() == gatewayAPI:
			names = o.Texts("spec", "hostnames")
		case o.is(kube.KindService) && o.Text("spec", "type") == "LoadBalancer":
			names = strings.Split(o.Text("metadata", "annotations", "external-dns.alpha.kubernetes.io/hostname"), ",")
		}
		for _, name := range names {
			if name = dns.Key(strings.TrimSpace(name)); name != "" {
				p.ServedNames[name] = cmp.Or(p.ServedNames[name], o.id())
			}
		}
	}
}

// readSettings takes the resolvers from Towtank's own ConfigMap, if the input has it. Policies are enforced in any
// case, because users test them before they turn enforcement on. A bundle has the settings of its agents instead.
func (p *Plan) readSettings() {
	i := slices.IndexFunc(p.all, func(o *object) bool { return o.is("ConfigMap") && o.name == "towtank-agent" })
	if i < 0 || p.Real.IsSet() || len(p.Real.Settings) > 0 || !p.HasPolicies() {
		return
	}
	o := p.all[i]
	warn := func(format string, a ...any) {
		where := fmt.Sprintf("%s:%d: %s: ", o.from.File, o.from.Line("data"), o.id())
		p.Warnings = append(p.Warnings, where+fmt.Sprintf(format, a...))
	}
	var settings struct {
		NetworkPolicy any // YAML reads off as false
		Resolvers     []string
	}
	err := yaml.Unmarshal([]byte(o.Text("data", "settings.yaml")), &settings)
	if err != nil || slices.ContainsFunc(settings.Resolvers, func(text string) bool { return !isResolver(text) }) {
		warn("settings.yaml is not valid, so the agents' default settings are used")
		return
	}
	if mode := settings.NetworkPolicy; mode != nil && mode != config.PolicyEnforce {
		warn("networkPolicy is not %s, so your agents block nothing. The results show what enforcing would do",
			config.PolicyEnforce)
	}
	if len(settings.Resolvers) > 0 {
		p.options = append(p.options, lang.Setting{Key: "resolvers", Value: strings.Join(settings.Resolvers, ",")})
	}
}

func isResolver(text string) bool {
	namespace, name, _ := strings.Cut(text, "/")
	return parse(text) != nil || len(validation.IsDNS1123Label(namespace))+len(validation.IsDNS1123Label(name)) == 0
}
