package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/sim/kube"
)

// These are the kinds of admin policy that preceded ClusterNetworkPolicy.
const ()

// translateAdminPolicy converts an AdminNetworkPolicy or BaselineAdminNetworkPolicy into a ClusterNetworkPolicy, and
// adds the result to the simulated cluster's objects. Rules and peers keep their indexes, so their field paths also
// apply to the original policy. Fields that both APIs share are copied as they are, and the simulated API server
// validates them.
func (p *Plan) translateAdminPolicy(o *untyped.Object) {
	spec := maps.Clone(o.EnsureMap("spec"))
	if spec["tier"] != nil {
		p.refuse(o, "spec.tier", "unknown field")
	}
	spec["tier"] = "Admin"
	if o.Kind == untyped.KindBaseline {
		if spec["priority"] != nil {
			p.refuse(o, "spec.priority", "unknown field")
		}
		spec["tier"] = "Baseline"
		spec["priority"] = float64(0)
	}
	for _, direction := range []string{"ingress", "egress"} {
		for i, rule := range spec.Maps(direction) {
			if rule != nil {
				p.translateRule(o, fmt.Sprintf("spec.%s[%d]", direction, i), rule)
			}
		}
	}
	translated := &untyped.Object{Manifest: o.Manifest, Kind: string(kube.KindClusterNetworkPolicy), Name: o.Name,
		Live: o.Live}
	for n := 2; p.byID[translated.ID()] != nil || p.InputIDs[translated.ID()] != ""; n++ {
		const room = 240 // a name has at most 253 characters
		translated.Name = fmt.Sprint(strings.TrimRight(o.Name[:min(len(o.Name), room)], "."), "-", n)
	}
	translated.Fields = untyped.Fields{
		"apiVersion": kube.KindClusterNetworkPolicy.APIVersion(), "kind": translated.Kind, "spec": map[string]any(spec),
		"metadata": map[string]any{"annotations": map[string]any{kube.TranslatedAnnotation: o.Kind}},
	}
	p.kept = append(p.kept, translated)
	p.InputIDs[translated.ID()] = o.ID()
	tier := spec.Text("tier")
	p.assume("each %s is enforced as a ClusterNetworkPolicy of the %s tier", o.Kind, tier)
}

func (p *Plan) translateRule(o *untyped.Object, field string, rule untyped.Fields) {
	actions := []string{"Allow", "Deny", "Pass"}
	if o.Kind == untyped.KindBaseline {
		actions = actions[:2]
	}
	switch action := rule.Text("action"); {
	case !slices.Contains(actions, action):
		p.refuse(o, field+".action", "found %q, allowed: %s", action, strings.Join(actions, ", "))
	case action == "Allow":
		rule["action"] = "Accept"
	}
	if rule["protocols"] != nil {
		p.refuse(o, field+".protocols", "unknown field; did you mean ports?")
	}
	if rule["ports"] != nil {
		protocols := []any{} // the API server refuses an empty list
		for i, port := range rule.Maps("ports") {
			protocols = append(protocols, p.translatePort(o, fmt.Sprintf("%s.ports[%d]", field, i), port))
		}
		rule["protocols"] = protocols
	}
	rule.Remove("ports")
}

func (p *Plan) translatePort(o *untyped.Object, field string, port untyped.Fields) map[string]any {
	if len(port) == 1 && port.Text("namedPort") != "" {
		return map[string]any{"destinationNamedPort": port.Text("namedPort")}
	}
	given := port.Map("portNumber")
	numbers := []string{"port"}
	switch {
	case len(port) == 1 && given != nil:
		field += ".portNumber"
	case len(port) == 1 && port.Map("portRange") != nil:
		field += ".portRange"
		given = port.Map("portRange")
		numbers = []string{"start", "end"}
	default:
		p.refuse(o, field, "found something else, allowed: exactly one of portNumber, portRange, namedPort")
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		if name != "protocol" && !slices.Contains(numbers, name) {
			p.refuse(o, field+"."+name, "unknown field")
		}
	}
	for _, name := range numbers {
		if n := given.Number(name); n < 1 || n > 65535 || given[name] != float64(n) {
			p.refuse(o, field+"."+name, "found %v, allowed: a number from 1 to 65535", given[name])
		}
	}
	protocol := "TCP"
	if given["protocol"] != nil {
		protocol = fmt.Sprint(given["protocol"])
	}
	if !slices.Contains(protocols, protocol) {
		p.refuse(o, field+".protocol", "found %q, allowed: %s", protocol, strings.Join(protocols, ", "))
	}
	first := given.Number(numbers[0])
	last := given.Number(numbers[len(numbers)-1])
	to := map[string]any{"number": float64(first)}
	if first > last {
		p.refuse(o, field, "found start %d and end %d, allowed: start below end", first, last)
	} else if first < last {
		to = map[string]any{"range": map[string]any{"start": float64(first), "end": float64(last)}}
	}
	return map[string]any{strings.ToLower(protocol): map[string]any{"destinationPort": to}}
}
