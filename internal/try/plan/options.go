package plan

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config/settings"
	"towtank/internal/try/plan/untyped"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// UnsimulatedSetting is a setting of the real agents that the simulated agents do not have.
type UnsimulatedSetting struct {
	Name string
	// Text is the entry in Plan.Assumptions that reports the setting.
	Text string
}

// useSettings gives the simulated agents the settings in file, and reports each one that they cannot have. It leaves
// out networkPolicy, for which readSettings combines all sources.
func (p *Plan) useSettings(file *settings.File) {
	for _, note := range file.RetiredNotes {
		p.assume("%s", note)
	}
	for i := range settings.Table {
		s := &settings.Table[i]
		value := s.Value(&file.Settings)
		switch {
		case s.Name == policyOption:
		case s.Name == "proxyAll" && file.ServiceProxyName != "":
			p.setOption(s, value) // kube-proxy serves no part of the agents' Services
		case s.Simulation != settings.Simulated:
			p.reportUnsimulated(s, value, s.Assumption)
		case s.Name == "nodePortAddresses" && !p.knowsNodeAddresses():
			// The nodes get made-up addresses, which would be outside the networks by accident.
			p.reportUnsimulated(s, value, "the nodes' addresses serve node ports")
		default:
			p.setOption(s, value)
		}
	}
}

// reportUnsimulated reports that the simulation makes the given assumption in place of the setting s. It does nothing
// if the simulated agents have that value anyway.
func (p *Plan) reportUnsimulated(s *settings.Setting, value any, assumption string) {
	if settings.SameValue(value, s.TankDefault()) {
		return
	}
	what := s.Name
	if value == false {
		what += "=false"
	}
	report := UnsimulatedSetting{Name: s.Name, Text: assumption + ": " + what + " is not simulated"}
	if !slices.Contains(p.Unsimulated, report) {
		p.Unsimulated = append(p.Unsimulated, report)
		p.assume("%s", report.Text)
	}
}

// knowsNodeAddresses reports whether the input has a Node with an InternalIP.
func (p *Plan) knowsNodeAddresses() bool {
	isInternal := func(address untyped.Fields) bool { return address.Text("type") == string(corev1.NodeInternalIP) }
	return slices.ContainsFunc(p.kept, func(o *untyped.Object) bool {
		return o.Is(kube.KindNode) && slices.ContainsFunc(o.Maps("status", "addresses"), isInternal)
	})
}

// setOption gives the scenario's option for the setting s the value. It removes the option if that is its default.
func (p *Plan) setOption(s *settings.Setting, value any) {
	key := s.OptionName()
	p.options = slices.DeleteFunc(p.options, func(option lang.Setting) bool { return option.Key == key })
	if !settings.SameValue(value, s.TankDefault()) {
		p.options = append(p.options, lang.Setting{Key: key, Value: settings.Format(value)})
	}
}
