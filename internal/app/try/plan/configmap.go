package plan

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/internal/agent/settings"
	"towtank/internal/app/try/finding"
	"towtank/internal/app/try/policy"
	"towtank/sim/kube"
)

// checkSettings validates the settings in the agents' ConfigMap o. It also applies the settings that do not concern
// policies, such as the IP families and the Egress options.
//
// A setting that would keep an agent from starting is recorded as an error. It is only a warning if the user asked to
// assume that policies are enforced (Mode.Enforce), or if the input is the earlier version in a comparison
// (Mode.Earlier).
func (p *Plan) checkSettings(o *object) {
	s, err := parseSettings(o)
	if err == nil {
		err = p.checkNodes(s)
	}
	switch {
	case err == nil:
	case p.Real.Enforce, p.Real.Earlier:
		p.warn(finding.InvalidSettings, o, "data", "%s: agents would not start with %s, and its wrong settings are "+
			"ignored: %v", o.id(), settingsFile, err)
	default:
		p.refuse(o, "data", "%s: %v", settingsFile, err)
	}
	p.applyEgressSettings(s, err == nil)
	if s.Encryption == config.EncryptionPreferred || s.Encryption == config.EncryptionRequired {
		p.assume("WireGuard carries the tunnels between all nodes: encryption is not simulated")
	}
	if s.TransportInterface != "" {
		p.assume("nodes reach each other at their InternalIPs: transportInterface is not simulated")
	}
	if s.NoSNAT {
		p.assume("Pods without an Egress leave with their node's address: noSNAT is not simulated")
	}
	for _, network := range slices.Concat(s.ServiceCIDRs, s.ClusterCIDRs) {
		p.configuredFamilies[policy.Family(network.Addr())] = true
	}
	if len(s.ServiceCIDRs) > 0 && s.ServiceCIDRs[0].Addr().Is6() {
		p.preferIPv6()
	}
}

// applyEgressSettings copies the Egress options from the agents' settings s into the scenario's options. It always
// copies strictEgress and failback. It copies exceptCIDRs, the traffic mode and maxEgressIPsPerNode only if the input
// has an Egress and isValid is true. The flag isValid means that s passed validation.
func (p *Plan) applyEgressSettings(s *settings.Settings, isValid bool) {
	p.setOption("strictEgress", fmt.Sprint(s.StrictEgress), "false")
	p.setOption("failback", fmt.Sprint(s.Failback == nil || *s.Failback), "true")
	if !isValid || !slices.ContainsFunc(p.kept, func(o *object) bool { return o.is(kube.KindEgress) }) {
		return
	}
	var except []string
	for _, network := range s.ExceptCIDRs {
		except = append(except, network.Masked().String())
	}
	p.setOption("exceptCIDRs", strings.Join(except, ","), "")
	p.setOption("traffic", cmp.Or(s.TrafficMode, string(config.Encap)), string(config.Encap))
	if s.MaxEgressIPsPerNode != nil {
		p.setOption("maxEgressIPsPerNode", fmt.Sprint(*s.MaxEgressIPsPerNode), "255")
	}
}

// preferIPv6 sets ipFamilies to IPv6 in the Services that specify neither a family nor a ClusterIP, except for
// ExternalName Services. A real API server chooses IPv6 if its first Service CIDR is an IPv6 network, but the simulated
// API server would choose IPv4.
func (p *Plan) preferIPv6() {
	for _, o := range p.kept {
		if o.is(kube.KindService) && len(o.List("spec", "ipFamilies")) == 0 && len(clusterIPs(o)) == 0 &&
			o.Text("spec", "type") != string(corev1.ServiceTypeExternalName) {
			o.ensureMap("spec")["ipFamilies"] = []any{string(corev1.IPv6Protocol)}
		}
	}
}

// parseSettings parses and validates the agents' settings in the ConfigMap o. Even with an error, the result is not
// nil, and has the settings that could still be read.
func parseSettings(o *object) (*settings.Settings, error) {
	text, found := o.Map("data")[settingsFile].(string)
	if !found {
		return &settings.Settings{}, errors.New("is required")
	}
	s, err := settings.Parse[settings.Mode]([]byte(text))
	if err == nil {
		return s, s.Validate()
	}
	var fields map[string]json.RawMessage
	s = &settings.Settings{}
	settings.Preset([]byte(text), s)
	_ = yaml.Unmarshal([]byte(text), &fields) // err reports the mistake
	for name, field := range map[string]any{"networkPolicy": &s.NetworkPolicy, "resolvers": &s.Resolvers,
		"serviceCIDRs": &s.ServiceCIDRs, "clusterCIDRs": &s.ClusterCIDRs, "encryption": &s.Encryption,
		"strictEgress": &s.StrictEgress, "failback": &s.Failback} {
		_ = json.Unmarshal(fields[name], field)
	}
	invalid := func(network netip.Prefix) bool { return !network.IsValid() }
	s.ServiceCIDRs = slices.DeleteFunc(s.ServiceCIDRs, invalid)
	s.ClusterCIDRs = slices.DeleteFunc(s.ClusterCIDRs, invalid)
	return s, err
}

// checkNodes returns an error if an agent would reject the settings s on any Node of the input. For each Node that can
// run an agent, it checks the setting clusterCIDRs, which matters only with encryption. Those CIDRs must then contain
// the Node's Pod CIDRs, and must not overlap the Node's addresses or the Service CIDRs.
func (p *Plan) checkNodes(s *settings.Settings) error {
	c, err := s.Config()
	if err != nil {
		return err
	}
	if err := c.ValidateClusterCIDRs(); err != nil {
		return err
	}
	for _, o := range p.kept {
		if !o.is(kube.KindNode) || !runsAgent(o) {
			continue
		}
		c.NodeName = o.name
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
func runsAgent(node *object) bool {
	labels := node.Map("metadata", "labels")
	return cmp.Or(labels.Text(corev1.LabelOSStable), "linux") == "linux" && labels.Text("type") != "virtual-kubelet"
}
