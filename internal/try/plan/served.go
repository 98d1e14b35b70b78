package plan

import (
	"towtank/agent/config/settings"
	"towtank/scenarios/lang"
)

// SetServed records that the objects come from towtank serve, which runs with the given options.
func (r *Real) SetServed(given lang.Option) {
	file := lang.File{Lines: []lang.Line{{Step: given}}}
	o := file.Options("sim")
	r.Served = true
	r.Datapath = o.Datapath
	r.OnLink = o.OnLink
	r.Settings = &settings.File{Settings: o.Settings}
	r.KubeProxy = !o.ProxyAll
	if !file.Sets("serviceCIDRs") {
		r.Settings.ServiceCIDRs = nil // lang.Options has the simulator's own networks
	}
}
