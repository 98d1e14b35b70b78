package scenarios_test

import (
	"flag"
	"path"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

var allOptions = flag.Bool("all-options", false,
	"run each scenario on dirty nodes as well, under every option that it must hold under")

// tunnelOnly are scenarios that say what is so in tunnels only: source addresses, direct server return, an
// Egress IP on another node, no packet lost while a Service's address moves (docs/reference/services.md).
var tunnelOnly = []string{
	"EG-19-balancer-address-of-a-cordoned-node",
	"S-020-nodeport-source", "S-073-direct-server-return", "S-074-direct-server-return-and-local",
	"S-090-service-with-external-endpoint-and-egress",
	"dsr-behind-a-strict-firewall", "dsr-by-annotation", "dsr-with-a-pool-address", "dsr-with-a-pool-address-v6",
	"dsr-holder-dies-with-an-endpoint", "dsr-move-with-an-unready-endpoint",
}

// handoverScenario counts every packet while an address goes from one Service to another. With direct server return two
// nodes serve it, and what comes between their two Changes is lost (docs/reference/services.md).
const handoverScenario = "S-036-two-services-one-address"

// otherOptions are those under which a scenario must hold as well. What a Service does for its clients does not
// depend on how nodes are connected, on another address family beside its own, or on who answers the client. What an
// Egress does for its Pods does not depend on who finds them: the agents by its selectors, or the controller, whose
// groups the agents read. An option that the scenario sets itself is left out.
func otherOptions(f *lang.File) []lang.Setting {
	name := strings.TrimSuffix(path.Base(f.Name), ".scenario")
	var out []lang.Setting
	switch path.Dir(f.Name) {
	case "services":
		if !slices.Contains(tunnelOnly, name) {
			out = append(out, lang.Setting{Key: "traffic", Value: "noEncap"},
				lang.Setting{Key: "traffic", Value: "hybrid"})
		}
		out = append(out, lang.Setting{Key: "tunnel", Value: "vxlan"}, lang.Setting{Key: "ip", Value: "dual"})
		if name != handoverScenario {
			out = append(out, lang.Setting{Key: "loadBalancerMode", Value: "dsr"})
		}
	case "egress":
		switch {
		case strings.HasPrefix(name, "E-010-"): // it counts writes: the Egress and its group may go in two Changes
		case strings.HasPrefix(name, "EG-14-deleted-unseen"): // the Pod waits for the group (docs/plugin/egress.md)
		default:
			out = append(out, lang.Setting{Key: "membership", Value: "egressgroup"})
		}
	}
	return slices.DeleteFunc(out, func(s lang.Setting) bool { return f.Sets(s.Key) })
}

// withOption returns a file with one more option.
func withOption(f *lang.File, s lang.Setting) *lang.File {
	nodes := slices.IndexFunc(f.Lines, func(l lang.Line) bool { _, ok := l.Step.(lang.Nodes); return ok })
	changed := *f
	option := lang.Line{Step: lang.Option{Settings: []lang.Setting{s}}}
	changed.Lines = slices.Insert(slices.Clone(f.Lines), nodes, option)
	return &changed
}
