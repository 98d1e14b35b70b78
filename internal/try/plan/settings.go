package plan

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/scenarios/lang"
)

const (
	agentName    = "towtank-agent"
	settingsFile = "settings.yaml"
	// policyOption and resolversOption are the options of a scenario for the agents' settings of the same names.
	policyOption    = "networkPolicy"
	resolversOption = "resolvers"
)

// readSettings decides whether the simulated agents enforce policies, and which resolvers they trust. Towtank's own
// ConfigMap replaces the settings of a bundle, as it would if it were applied to that cluster.
func (p *Plan) readSettings() {
	if !p.HasPolicies() {
		return
	}
	mode, where, lax := config.PolicyEnforce, "", p.Real.NotEnforcing
	if i := slices.IndexFunc(p.options, func(s lang.Setting) bool { return s.Key == policyOption }); i >= 0 {
		mode = p.options[i].Value
	}
	before := mode
	switch o := p.findSettings(); {
	case o != nil:
		where = fmt.Sprintf("%s:%d: %s: ", o.from.File, o.from.Line("data"), o.id())
		mode, lax = p.applySettings(o, where), nil
	case !p.Real.IsSet() && slices.ContainsFunc(p.kept, func(o *object) bool { return settingsOf(o) != nil }):
		p.assume("Towtank's agents enforce policies; the input lacks the ConfigMap with their settings")
	}
	fact := ""
	if mode != config.PolicyEnforce {
		fact = fmt.Sprintf("networkPolicy is %s, so your agents block nothing", mode)
	} else if len(lax) > 0 {
		fact = fmt.Sprintf("networkPolicy is not enforce on %s, so policies block nothing there",
			strings.Join(lax, ", "))
	}
	switch {
	case fact == "":
	case p.Real.Enforce, p.Real.Preview, len(lax) > 0:
		mode = config.PolicyEnforce
		p.Warnings = append(p.Warnings, where+fact+". The results show what enforcing would do")
	default:
		p.PoliciesIgnored, p.IgnoredByConfigMap = true, before == config.PolicyEnforce
		p.Warnings = append(p.Warnings, where+fact+". To see what enforcing would do, use towtank try --enforce")
	}
	if !p.Real.Enforce {
		p.Unenforced = fact
	}
	if mode != before {
		p.Real.Differences = nil // the agents would restart, and write their flows anew
		p.setOption(policyOption, mode, config.PolicyEnforce)
	}
}

// findSettings returns the ConfigMap of Towtank's agents, or nil. Kustomize may have added a prefix or a hash to its
// name, so the one that the agents mount comes first.
func (p *Plan) findSettings() *object {
	for _, o := range p.kept {
		for _, name := range settingsOf(o) {
			if found := p.named["ConfigMap "+o.namespace+"/"+name]; found != nil {
				return found
			}
		}
	}
	var other *object
	if i := slices.IndexFunc(p.all, func(o *object) bool { return o.is("ConfigMap") && o.name == agentName }); i >= 0 {
		other = p.all[i]
	}
	return cmp.Or(p.named["ConfigMap kube-system/"+agentName], other)
}

// settingsOf returns the names of the ConfigMaps with the agents' settings that a Pod or a workload mounts.
func settingsOf(o *object) (names []string) {
	if o.pod().Text("metadata", "labels", "app.kubernetes.io/component") != "agent" {
		return nil
	}
	for _, volume := range o.pod().Maps("spec", "volumes") {
		if name := volume.Text("configMap", "name"); strings.Contains(name, agentName) {
			names = append(names, name)
		}
	}
	return names
}

// applySettings takes the resolvers from the agents' ConfigMap, and returns its mode of policies.
func (p *Plan) applySettings(o *object, where string) (mode string) {
	mode, resolvers, err := parseSettings(o)
	switch {
	case err != nil && p.Real.Enforce:
		p.Warnings = append(p.Warnings, where+settingsFile+" is not valid, so the agents' default settings are used")
		return config.PolicyEnforce
	case err != nil:
		p.refuse(o, "data", "%s: %v", settingsFile, err)
		return config.PolicyEnforce
	case slices.ContainsFunc(resolvers, func(text string) bool { return !isResolver(text) }):
		p.Warnings = append(p.Warnings, where+"resolvers is not valid, so its default is used")
		resolvers = nil
	}
	p.setOption(resolversOption, strings.Join(resolvers, ","), "")
	return mode
}

func parseSettings(o *object) (mode string, resolvers []string, err error) {
	text, found := o.Map("data")[settingsFile].(string)
	if !found {
		return "", nil, errors.New("is required")
	}
	var settings struct {
		NetworkPolicy any
		Resolvers     []string
	}
	if err := yaml.Unmarshal([]byte(text), &settings); err != nil {
		return "", nil, err
	}
	switch settings.NetworkPolicy {
	case nil, "", false, config.PolicyOff: // YAML reads off as false, and it is the agents' default
		return config.PolicyOff, settings.Resolvers, nil
	case config.PolicyEnforce, config.PolicyAudit:
		return fmt.Sprint(settings.NetworkPolicy), settings.Resolvers, nil
	}
	return "", nil, fmt.Errorf("networkPolicy: found %.40q, allowed: enforce, audit, off",
		fmt.Sprint(settings.NetworkPolicy))
}

// setOption replaces an option of the scenario. It leaves out one that has the simulator's default value.
func (p *Plan) setOption(key, value, usual string) {
	p.options = slices.DeleteFunc(p.options, func(s lang.Setting) bool { return s.Key == key })
	if value != usual {
		p.options = append(p.options, lang.Setting{Key: key, Value: value})
	}
}

func isResolver(text string) bool {
	namespace, name, _ := strings.Cut(text, "/")
	return parse(text) != nil || len(validation.IsDNS1123Label(namespace))+len(validation.IsDNS1123Label(name)) == 0
}
