package pods

import (
	"fmt"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/state"
	"towtank/datapath/openflow"
)

// An interface that an earlier plugin of the CNI chain created keeps its addresses and routes. Its host end becomes an
// OVS port, and the gateway answers in place of its next hops. The other plugin's host configuration for the Pod stays
// in place, overridden by the agent's routes, so removing the sandbox restores the previous state.

// chainedSandbox validates req.PrevResult, and returns the sandbox for the interface that another plugin created.
func (p *Pods) chainedSandbox(req *boundary.CNIRequest) (*state.Sandbox, error) {
	prev := req.PrevResult
	bad := func(format string, args ...any) (*state.Sandbox, error) {
		return nil, fmt.Errorf("prevResult: "+format, args...)
	}
	if !req.First() {
		return bad("found interface %s, allowed: %s", req.Ifname, boundary.FirstInterface)
	}
	if h := prev.HostInterface; !p.view.Links.Has(h) || h == p.env.Cfg.Uplink || h == p.env.Cfg.ToHost.Name ||
		h == p.env.Cfg.Internal.Name {
		return bad("found %q as the host's end of %s, allowed: a device on the node that is dedicated to the Pod", h,
			req.Ifname)
	}
	if _, err := openflow.ParseMAC(prev.MAC); err != nil {
		return bad("%v", err)
	}
	ips, _, err := p.checkPrimaryIPAM(&boundary.Given{IPs: prev.IPs}, req.PodNamespace+"/"+req.PodName)
	if err != nil {
		return bad("%v", err)
	}
	s := &state.Sandbox{HostIf: prev.HostInterface, MAC: prev.MAC, IPs: ips, Chained: true}
	for _, hop := range prev.Gateways {
		if !slices.Contains(s.NextHops, hop) {
			s.NextHops = append(s.NextHops, hop)
		}
	}
	return s, nil
}
