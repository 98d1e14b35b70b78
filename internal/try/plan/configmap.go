package plan

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// checkSettings validates the settings in the agents' ConfigMap o. It gives the valid ones to the
// simulated agents, and takes the cluster's IP families from them.
//
// A setting that would keep an agent from starting is recorded as an error. It is only a warning if the user asked to
// assume that policies are enforced (Mode.Enforce), or if the input is the earlier version in a comparison
// (Mode.Earlier).
func (p *Plan) checkSettings(o *untyped.Object) {
	s, err := parseSettings(o)
	if err == nil {
		err = p.checkNodes(s)
	}
	switch {
	case err == nil:
	case p.Real.Enforce, p.Real.Earlier:
		p.warn(finding.InvalidSettings, o, "data", "%s: agents would not start with %s, and its wrong settings are "+
			"ignored: %v", o.ID(), untyped.SettingsFile, err)
	default:
		p.refuse(o, "data", "%s: %v", untyped.SettingsFile, err)
	}
	p.useSettings(s)
	for _, network := range slices.Concat(s.ServiceCIDRs, s.ClusterCIDRs) {
		p.configuredFamilies[policy.Family(network.Addr())] = true
	}
	if len(s.ServiceCIDRs) > 0 && s.ServiceCIDRs[0].Addr().Is6() {
		p.preferIPv6()
	}
}

// preferIPv6 sets ipFamilies to IPv6 in the Services that specify neither a family nor a ClusterIP, except for
// ExternalName Services. A real API server chooses IPv6 if its first Service CIDR is an IPv6 network, but the simulated
// API server would choose IPv4.
func (p *Plan) preferIPv6() {
	for _, o := range p.kept {
		if o.Is(kube.KindService) && len(o.List("spec", "ipFamilies")) == 0 && len(clusterIPs(o)) == 0 &&
			o.Text("spec", "type") != string(corev1.ServiceTypeExternalName) {
			o.EnsureMap("spec")["ipFamilies"] = []any{string(corev1.IPv6Protocol)}
		}
	}
}

// parseSettings parses and validates the agents' settings in the ConfigMap o. Even with an error, the result is not
// nil, and has the settings that could still be read.
func parseSettings(o *untyped.Object) (*settings.File, error) {
	text, found := o.Map("data")[untyped.SettingsFile].(string)
	if !found {
		return &settings.File{Settings: settings.Defaults()}, errors.New("is required")
	}
	s, err := settings.Parse([]byte(text))
	if err == nil {
		err = s.Validate()
	}
	if err != nil {
		var ignored []string
		s, ignored = settings.ParseLenient([]byte(text))
		if slices.Contains(ignored, policyOption) {
			s.NetworkPolicy = config.PolicyOff // the mode is unknown, so nothing may count on it
		}
	}
	return s, err
}

// checkNodes returns an error if an agent would reject the settings s on any Node of the input. For each Node that can
// run an agent, it checks the setting clusterCIDRs, which matters only with encryption. Those CIDRs must then contain
// the Node's Pod CIDRs, and must not overlap the Node's addresses or the Service CIDRs.
func (p *Plan) checkNodes(s *settings.File) error {
	c := config.Config{Settings: s.Settings}
	if err := c.ValidateClusterCIDRs(); err != nil {
		return err
	}
	for _, o := range p.kept {
		if !o.Is(kube.KindNode) || !runsAgent(o) {
			continue
		}
		c.NodeName = o.Name
		c.PodCIDRs = nil
		c.TransportV4 = netip.Prefix{}
		c.TransportV6 = netip.Prefix{}
		for _, text := range append(o.Texts("spec", "podCIDRs"), o.Text("spec", "podCIDR")) {
			if network, err := netip.ParsePrefix(text); err == nil {
				c.PodCIDRs = append(c.PodCIDRs, network)
			}
		}
		for _, address := range slices.Backward(o.Maps("status", "addresses")) { // the first of each family counts
			if address.Text("type") != string(corev1.NodeInternalIP) {
				continue
			}
			for _, a := range parseAddrs(address.Text("address")) {
				if a.Is4() {
					c.TransportV4 = policy.Host(a)
				} else {
					c.TransportV6 = policy.Host(a)
				}
			}
		}
		if err := c.ValidateClusterCIDRs(); err != nil {
			return err
		}
	}
	return nil
}

// runsAgent reports whether Towtank's agent can run on a Node. It is false if the Node's labels show a virtual kubelet,
// or an operating system other than Linux.
func runsAgent(node *untyped.Object) bool {
	labels := node.Map("metadata", "labels")
	return cmp.Or(labels.Text(corev1.LabelOSStable), "linux") == "linux" && labels.Text("type") != "virtual-kubelet"
}
