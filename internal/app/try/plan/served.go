package plan

import (
	"fmt"

	"towtank/scenarios/lang"
)

// copiedOptions are the options of towtank serve that a copy of its cluster takes over as they are. The options for
// addresses and ports are missing, because a Plan derives those from the objects.
var copiedOptions = setOf("traffic tunnel networkPolicy membership loadBalancerMode proxyLoadBalancerIPs noSNAT " +
	"maxEgressIPsPerNode exceptCIDRs nodePortAddresses resolvers minDomainTTL resolveNames onLink")

// SetServed records that the objects come from towtank serve, which runs with the given options.
func (r *Real) SetServed(given lang.Option) {
	file := lang.File{Lines: []lang.Line{{Step: given}}}
	o := file.Options("sim")
	r.Served = true
	r.Datapath = o.Datapath
	r.KubeProxy = !o.ProxyAll
	r.SkipServices = o.SkipServices
	for _, s := range given.Settings {
		if copiedOptions[s.Key] {
			r.Settings = append(r.Settings, s)
		}
	}
	// The option "defaults" is expanded, so that a ConfigMap in the input can override its parts.
	for _, s := range []lang.Setting{
		{Key: "strictEgress", Value: fmt.Sprint(o.StrictEgress)},
		{Key: "failback", Value: fmt.Sprint(!o.NoFailback)},
		{Key: "fastPath", Value: fmt.Sprint(o.FastPath)},
	} {
		if file.Sets(s.Key) {
			r.Settings = append(r.Settings, s)
		}
	}
}
