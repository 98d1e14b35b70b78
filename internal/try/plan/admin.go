package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/sim/kube"
)

// These are the kinds of admin policy that preceded ClusterNetworkPolicy.
const (
	kindAdmin    = "AdminNetworkPolicy"
	kindBaseline = "BaselineAdminNetworkPolicy"
)

// maxActionRuns limits how often the action may change in the rules of one AdminNetworkPolicy or
// BaselineAdminNetworkPolicy. A run is a sequence of consecutive rules with the same action. The ingress rules and the
// egress rules may each have this many runs.
//
// An agent cannot keep more runs in order: package agent/policies/rule has 63 sub-priorities for each policy priority,
// and each run takes up to two.
const maxActionRuns = 31

func (o *object) isAdminPolicy() bool {
	return (o.kind == kindAdmin || o.kind == kindBaseline) && o.group() == policyAPI
}

// isTranslatable reports whether o is a v1alpha1 AdminNetworkPolicy or BaselineAdminNetworkPolicy that can be converted
// into a ClusterNetworkPolicy. It is false if a peer uses a field from early releases of v1alpha1, such as sameLabels.
// It is also false if the ingress rules or the egress rules change their action too often; see maxActionRuns.
func (o *object) isTranslatable() bool {
	if !o.isAdminPolicy() || o.Text("apiVersion") != policyAPI+"/v1alpha1" {
		return false
	}
	for _, direction := range []string{"ingress", "egress"} {
		if len(slices.Compact(fieldOfEach(o.Maps("spec", direction), "action"))) > maxActionRuns {
			return false
		}
	}
	for _, rule := range slices.Concat(o.Maps("spec", "ingress"), o.Maps("spec", "egress")) {
		for _, peer := range slices.Concat(rule.Maps("from"), rule.Maps("to")) {
			old := peer.Map("namespaces")
			if cmp.Or(old["namespaceSelector"] != nil, old["sameLabels"] != nil, old["notSameLabels"] != nil,
				peer.Map("pods", "namespaces") != nil) {
				return false
			}
		}
	}
	return true
}

// translateAdminPolicy converts an AdminNetworkPolicy or BaselineAdminNetworkPolicy into a ClusterNetworkPolicy, and
// adds the result to the simulated cluster's objects. Rules and peers keep their indexes, so their field paths also
// apply to the original policy. Fields that both APIs share are copied as they are, and the simulated API server
// validates them.
func (p *Plan) translateAdminPolicy(o *object) {
	spec := maps.Clone(o.ensureMap("spec"))
	if spec["tier"] != nil {
		p.refuse(o, "spec.tier", "unknown field")
	}
	spec["tier"] = "Admin"
	if o.kind == kindBaseline {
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
	translated := &object{manifest: o.manifest, kind: string(kube.KindClusterNetworkPolicy), name: o.name, live: o.live}
	for n := 2; p.byID[translated.id()] != nil || p.InputIDs[translated.id()] != ""; n++ {
		const room = 240 // a name has at most 253 characters
		translated.name = fmt.Sprint(strings.TrimRight(o.name[:min(len(o.name), room)], "."), "-", n)
	}
	translated.Fields = Fields{
		"apiVersion": kube.KindClusterNetworkPolicy.APIVersion(), "kind": translated.kind, "spec": map[string]any(spec),
		"metadata": map[string]any{"annotations": map[string]any{kube.TranslatedAnnotation: o.kind}},
	}
	p.kept = append(p.kept, translated)
	p.InputIDs[translated.id()] = o.id()
	tier := spec.Text("tier")
	p.assume("each %s is enforced as a ClusterNetworkPolicy of the %s tier", o.kind, tier)
}

func (p *Plan) translateRule(o *object, field string, rule Fields) {
	actions := []string{"Allow", "Deny", "Pass"}
	if o.kind == kindBaseline {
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
	rule.remove("ports")
}

func (p *Plan) translatePort(o *object, field string, port Fields) map[string]any {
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
