package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
)

const (

	// policyOption is the name of the agents' setting, and of its scenario option.
	policyOption = "networkPolicy"
)

// Enforcement describes whether policies are enforced in the simulation, and why the agents of the user's real cluster
// may not enforce them.
type Enforcement struct {
	State EnforcementState
	// Reason explains why the real agents may deliver connections that the policies deny. It is "" with Mode.Enforce.
	Reason string
	// disabledByConfigMap is set if only the ConfigMap in the input turns enforcement off.
	disabledByConfigMap bool
}

// EnforcementState describes whether the simulation enforces policies, and whether all real agents are known to enforce
// them too.
type EnforcementState int

// The values of EnforcementState.
const (
	Enforced EnforcementState = iota
	// AssumedEnforced means that the simulation enforces policies, although some real agents may not.
	AssumedEnforced
	NotEnforced
)

// readSettings validates and applies the settings of Towtank's agents that it finds in the input. If the cluster has
// policies, it also decides whether the simulated agents enforce them.
//
// The settings can come from the agents' ConfigMap, or from a support bundle (diagnostic data collected from a real
// cluster). If the input has both, the ConfigMap wins, as it would if it were applied to that cluster.
func (p *Plan) readSettings() {
	policySetting := settings.Lookup(policyOption)
	before := config.PolicyEnforce
	if p.Real.Settings != nil {
		p.useSettings(p.Real.Settings)
		before = settings.Format(policySetting.Value(&p.Real.Settings.Settings))
		p.setOption(policySetting, before)
	}
	found := p.findSettings()
	// selectObjects counted these ConfigMaps as omitted, but they have an effect.
	p.omittedCounts["ConfigMap"] -= len(found.configMaps)
	if p.omittedCounts["ConfigMap"] == 0 {
		delete(p.omittedCounts, "ConfigMap")
	}
	for _, o := range found.configMaps {
		p.checkSettings(o)
	}
	if !p.HasPolicies() {
		return
	}
	mode, where, doubts := p.chooseMode(found, before)
	fact := strings.Join(doubts, "; ")
	about := ""
	if where != nil {
		about = where.ID() + ": "
	}
	if mode != config.PolicyEnforce {
		fact = fmt.Sprintf("networkPolicy is %s, so your agents block nothing", mode)
	}
	switch {
	case fact == "":
	case p.Real.Enforce, p.Real.Simulate == EnforceAlways, mode == config.PolicyEnforce:
		mode = config.PolicyEnforce
		check := finding.NotEnforced
		if p.Real.Enforce {
			check = finding.EnforcementAssumed
		}
		p.warn(check, where, "data", "%s. The results show what enforcing would do", about+fact)
	default:
		p.Enforcement = Enforcement{State: NotEnforced, disabledByConfigMap: before == config.PolicyEnforce}
		p.warn(finding.NotEnforced, where, "data", "%s. To see what enforcing would do, use towtank try --enforce",
			about+fact)
	}
	if mode == config.PolicyEnforce && len(p.Real.Unread) > 0 { // no warning, because the output lists these nodes
		unread := describeUnread(p.Real.Unread)
		if len(found.configMaps) > 0 {
			unread += ", even with the ConfigMap" // the agent may be too old to have the setting
		}
		fact = strings.TrimPrefix(fact+"; "+unread, "; ")
	}
	e := &p.Enforcement
	if !p.Real.Enforce {
		e.Reason = fact
	}
	switch {
	case e.Reason == "" || e.State == NotEnforced:
	case p.Real.Simulate == EnforceIfAllDo:
		mode = config.PolicyAudit
		e.State = NotEnforced
	default:
		e.State = AssumedEnforced
	}
	if mode != before {
		p.Real.Differences = nil // the agents would restart and rewrite their flows
		p.setOption(policySetting, mode)
	}
}

// chooseMode returns the value of the agents' networkPolicy setting to simulate. The argument found lists where the
// agents get their settings. The argument bundleMode is the value in the support bundle of a real cluster, or "enforce"
// if there is no bundle. There are two cases:
//   - Some real agent may enforce policies. The result mode is then "enforce", and the messages in caveats explain why
//     other agents may not enforce policies.
//   - No real agent enforces policies. The result mode is then the real agents' value, and configMap is the ConfigMap
//     that sets that value, if any.
func (p *Plan) chooseMode(found settingsSources,
	bundleMode string) (mode string, configMap *untyped.Object, caveats []string) {
	const notEnforced = "networkPolicy is %s in %s, so policies block nothing on the nodes with that setting"
	enforces := len(found.missing) > 0
	if found.bundle || len(found.configMaps) == 0 {
		mode = bundleMode
		if mode != config.PolicyEnforce {
			caveats = append(caveats, fmt.Sprintf(notEnforced, mode, "the bundle"))
		} else if nodes := p.Real.NotEnforcing; len(nodes) > 0 {
			caveats = append(caveats, fmt.Sprintf("networkPolicy is not enforce on %s, so policies block nothing there",
				strings.Join(nodes, ", ")))
		}
		enforces = enforces || mode == config.PolicyEnforce
	}
	for _, o := range found.configMaps {
		configMap, mode = o, policyMode(o)
		if mode != config.PolicyEnforce {
			caveats = append(caveats, escape.Line(fmt.Sprintf(notEnforced, mode, o.ID())))
		}
		enforces = enforces || mode == config.PolicyEnforce
	}
	if !enforces {
		return mode, configMap, nil
	}
	if len(found.missing) > 0 {
		caveats = append(caveats, escape.Line(fmt.Sprintf("the input lacks %s, which Towtank's agents mount, "+
			"so they may not enforce policies", strings.Join(found.missing, " and "))))
	}
	slices.Sort(caveats) // two versions are compared by this text
	return config.PolicyEnforce, nil, caveats
}

// settingsSources lists where the agents in the input get their settings. During a rollout there may be several
// sources.
type settingsSources struct {
	// configMaps are the agents' ConfigMaps. Those that enforce policies come last, so that the simulation uses their
	// settings.
	configMaps []*untyped.Object
	// missing names the ConfigMaps that agents mount and the input lacks.
	missing []string
	// bundle is set if some agents keep the settings that they have in a bundle.
	bundle bool
}

// findSettings finds the ConfigMaps that hold the settings of Towtank's agents. It prefers the ConfigMaps that the
// agents' Pods mount, because kustomize may have added a prefix or a hash to the name. It falls back to the default
// name if the input does not show the mounts, as is always the case in a support bundle.
func (p *Plan) findSettings() (found settingsSources) {
	for _, o := range p.kept {
		names := mountedSettings(o)
		isOurs := o.Pod().Text("metadata", "labels", "app.kubernetes.io/name") == "towtank"
		found.bundle = found.bundle || (p.Real.IsSet() && isOurs && isAgent(o) && names == nil)
		for _, name := range names {
			id := "ConfigMap " + o.Namespace + "/" + name
			if configMap := p.byID[id]; configMap == nil {
				found.missing = append(found.missing, id)
			} else if !slices.Contains(found.configMaps, configMap) {
				found.configMaps = append(found.configMaps, configMap)
			}
		}
	}
	slices.Sort(found.missing)
	found.missing = slices.Compact(found.missing)

	usual := slices.DeleteFunc(slices.Clone(p.all),
		func(o *untyped.Object) bool { return !o.Is("ConfigMap") || o.Name != untyped.AgentName })
	if len(usual) > 0 && (found.bundle || len(found.configMaps)+len(found.missing) == 0) {
		found.bundle = false
		o := cmp.Or(p.byID["ConfigMap kube-system/"+untyped.AgentName], usual[0])
		if !slices.Contains(found.configMaps, o) {
			found.configMaps = append(found.configMaps, o)
		}
	}
	for _, o := range usual {
		if !slices.Contains(found.configMaps, o) {
			p.warn(finding.UnusedSettings, o, "",
				"no agent mounts %s, so its settings are not used. Check its name and "+
					"namespace", o.ID())
		}
	}
	slices.SortStableFunc(found.configMaps, func(a, b *untyped.Object) int {
		return enforcingLast(a) - enforcingLast(b)
	})
	return found
}

func enforcingLast(o *untyped.Object) int {
	if policyMode(o) == config.PolicyEnforce {
		return 1
	}
	return 0
}

func isAgent(o *untyped.Object) bool {
	return o.Pod().Text("metadata", "labels", "app.kubernetes.io/component") == "agent"
}

// NeedsBothModes reports whether the input should be simulated a second time, with policies enforced. That is needed if
// the simulated agents ignore policies, but the agents of the user's real cluster may still enforce them. There are two
// such cases:
//   - Only a ConfigMap in the input turns enforcement off, and that ConfigMap may not have been applied yet.
//   - The agents' settings could not be read from some nodes of the real cluster.
func (p *Plan) NeedsBothModes() bool {
	return p.Enforcement.disabledByConfigMap || (p.Enforcement.State == NotEnforced && len(p.Real.Unread) > 0)
}

// describeUnread returns a message saying that the settings of the given nodes were not read, so that they may not
// enforce policies. The list must not be empty.
func describeUnread(nodes []string) string {
	names := nodes[0]
	if len(nodes) > 1 {
		names += fmt.Sprintf(" and %d more", len(nodes)-1)
	}
	return fmt.Sprintf("the settings of %s were not read, so policies may block nothing there", names)
}

// mountedSettings returns the names of the settings ConfigMaps that o mounts, if o is an agent's Pod or workload.
func mountedSettings(o *untyped.Object) (names []string) {
	if !isAgent(o) {
		return nil
	}
	for _, volume := range o.Pod().Maps("spec", "volumes") {
		if name := volume.Text("configMap", "name"); strings.Contains(name, untyped.AgentName) {
			names = append(names, name)
		}
	}
	return names
}

// policyMode returns the networkPolicy setting in the agents' ConfigMap o: enforce, audit or off.
func policyMode(o *untyped.Object) string {
	s, _ := parseSettings(o) // checkSettings has reported the error
	return string(s.NetworkPolicy)
}
