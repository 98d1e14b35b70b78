package plan

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/internal/ground/plain"
	"towtank/internal/plugin/settings"
	"towtank/sim/kube"
)

// checkSettings refuses a ConfigMap with which an agent would not start, and notes what the simulation takes from it
// whether or not there are policies.
func (p *Plan) checkSettings(o *object) {
	c, err := parseSettings(o)
	if err == nil {
		err = p.checkNodes(*c)
	}
	if err != nil {
		if p.Real.Enforce {
			p.Warnings = append(p.Warnings, plain.Line(fmt.Sprintf("%s%s is not valid, so agents would not start with "+
				"it: %v", placeOfSettings(o), settingsFile, err)))
		} else {
			p.refuse(o, "data", "%s: %v", settingsFile, err)
		}
		return
	}
	if c.Encrypts() {
		p.assume("WireGuard carries the tunnels between all nodes: encryption is not simulated")
	}
	for _, network := range slices.Concat(c.ServiceCIDRs, c.ClusterCIDRs) {
		p.settingsHaveIPv6 = p.settingsHaveIPv6 || network.Addr().Is6()
	}
}

// parseSettings reads a ConfigMap as an agent reads its file.
func parseSettings(o *object) (*config.Config, error) {
	text, found := o.Map("data")[settingsFile].(string)
	if !found {
		return nil, errors.New("is required")
	}
	s, err := settings.Parse[settings.Mode]([]byte(text))
	if err != nil {
		return nil, err
	}
	if err := s.Validate(); err != nil {
		return nil, err
	}
	return s.Config()
}

// checkNodes compares the settings with the Service CIDRs and with each Node of the input, as that node's agent would.
func (p *Plan) checkNodes(c config.Config) error {
	if err := c.ValidateClusterCIDRs(); err != nil {
		return err
	}
	for _, o := range p.kept {
		if !o.is(kube.KindNode) {
			continue
		}
		c.NodeName, c.PodCIDRs, c.TransportV4, c.TransportV6 = o.name, nil, netip.Prefix{}, netip.Prefix{}
		for _, text := range append(o.Texts("spec", "podCIDRs"), o.Text("spec", "podCIDR")) {
			if network, err := netip.ParsePrefix(text); err == nil {
				c.PodCIDRs = append(c.PodCIDRs, network)
			}
		}
		for _, address := range slices.Backward(o.Maps("status", "addresses")) { // the first of each family counts
			if address.Text("type") != string(corev1.NodeInternalIP) {
				continue
			}
			for _, a := range parse(address.Text("address")) {
				if a.Is4() {
					c.TransportV4 = single(a)
				} else {
					c.TransportV6 = single(a)
				}
			}
		}
		if err := c.ValidateClusterCIDRs(); err != nil {
			return err
		}
	}
	return nil
}

func placeOfSettings(o *object) string {
	return fmt.Sprintf("%s:%d: %s: ", o.from.File, o.from.Line("data"), o.id())
}
