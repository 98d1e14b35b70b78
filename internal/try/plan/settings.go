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
	"towtank/internal/ground/plain"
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
	o, missing := p.findSettings()
	if o != nil {
		where = fmt.Sprintf("%s:%d: %s: ", o.from.File, o.from.Line("data"), o.id())
		mode, lax = p.applySettings(o, where), nil
	}
	fact := ""
	if mode != config.PolicyEnforce {
		fact = fmt.Sprintf("networkPolicy is %s, so your agents block nothing", mode)
	} else if len(lax) > 0 {
		fact = fmt.Sprintf("networkPolicy is not enforce on %s, so policies block nothing there",
			strings.Join(lax, ", "))
	}
	switch {
	case fact == "" && missing != "" && !p.Real.IsSet():
		fact = plain.Line(fmt.Sprintf("the input lacks %s, which Towtank's agents mount, so they may not enforce "+
			"policies", missing))
		p.Warnings = append(p.Warnings, fact+". The results show what enforcing would do")
	case fact == "" && o == nil && len(p.Real.Unread) > 0:
		fact = describeUnread(p.Real.Unread) // no warning, because the output lists these nodes already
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
	if p.Real.Lenient && p.Unenforced != "" && !p.PoliciesIgnored {
		mode, p.PoliciesIgnored = config.PolicyAudit, true
	}
	if mode != before {
		p.Real.Differences = nil // the agents would restart, and write their flows anew
		p.setOption(policyOption, mode, config.PolicyEnforce)
	}
}

// findSettings returns the ConfigMap of Towtank's agents, or nil. Kustomize may have added a prefix or a hash to its
// name, so if the input has agents, only a ConfigMap that they mount counts. During a rollout they may mount several,
// of which one that does not enforce policies comes first. missing names a mounted ConfigMap that the input lacks.
func (p *Plan) findSettings() (found *object, missing string) {
	var mounted []*object
	for _, o := range p.kept {
		for _, name := range settingsOf(o) {
			id := "ConfigMap " + o.namespace + "/" + name
			if settings := p.named[id]; settings == nil {
				missing = id
			} else if !slices.Contains(mounted, settings) {
				mounted = append(mounted, settings)
			}
		}
	}
	for _, o := range mounted {
		if mode, _, _ := parseSettings(o); found == nil || mode != config.PolicyEnforce {
			found = o
		}
	}
	if found != nil || missing != "" {
		return found, missing
	}
	if i := slices.IndexFunc(p.all, func(o *object) bool { return o.is("ConfigMap") && o.name == agentName }); i >= 0 {
		found = p.all[i]
	}
	return cmp.Or(p.named["ConfigMap kube-system/"+agentName], found), ""
}

// describeUnread says that the mode of some nodes of a bundle is not known.
func describeUnread(nodes []string) string {
	names := nodes[0]
	if len(nodes) > 1 {
		names += fmt.Sprintf(" and %d more", len(nodes)-1)
	}
	return fmt.Sprintf("the settings of %s were not read, so policies may block nothing there", names)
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
