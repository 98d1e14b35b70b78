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

// tunnelOnly lists the scenarios whose expectations hold only with tunnels. They check source addresses, direct server
// return, or an Egress IP on another node.
var tunnelOnly = []string{
	"S-020-nodeport-source", "S-073-direct-server-return", "S-074-direct-server-return-and-local",
	"S-090-service-with-external-endpoint-and-egress", "balancer-shares-an-egress-ip-and-an-external-ip",
	"dsr-behind-a-strict-firewall", "dsr-by-annotation", "dsr-with-a-pool-address", "dsr-with-a-pool-address-v6",
	"dsr-holder-dies-with-an-endpoint", "dsr-move-with-an-unready-endpoint",
	"dsr-reply-from-the-holder-of-its-address", "node-port-forgets-a-masqueraded-client",
	"node-sends-from-a-captured-address", "shared-address-outlives-its-pool",
	// Without tunnels, Linux drops one packet of these flows when their route leaves a dirty node's VPN device.
	"udp-flow-before-its-route", "udp-flow-to-a-pool-during-churn",
}

// handoverScenario counts every packet while an address moves from one Service to another. With direct server return,
// two nodes serve the address, and packets between their two Changes are lost (docs/reference/services.md).
const handoverScenario = "S-036-two-services-one-address"

// otherOptions returns the additional options with which f must also pass, except those that f sets itself.
//
// The behaviour of a Service must not depend on the traffic mode, the tunnel type, a second IP family or the load
// balancer mode. The behaviour of an Egress must not depend on whether the agents or the controller select its Pods.
// A policy must not depend on which Pods are watched. A file that depends on fastPath must set it.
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
	case "policies", "domains":
		out = append(out, lang.Setting{Key: "watchByNamespace", Value: "true"})
	case "egress":
		switch {
		case strings.HasPrefix(name, "E-010-"): // it counts writes: the Egress and its group may go in two Changes
		case strings.HasPrefix(name, "EG-14-deleted-unseen"): // the Pod waits for the group (docs/plugin/egress.md)
		default:
			out = append(out, lang.Setting{Key: "membership", Value: "egressgroup"})
		}
	}
	out = append(out, lang.Setting{Key: "fastPath", Value: "false"})
	return slices.DeleteFunc(out, func(s lang.Setting) bool { return f.Sets(s.Key) })
}
