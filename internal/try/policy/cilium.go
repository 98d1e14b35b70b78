package policy

import (
	"encoding/json"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/selection"
)

// OfCilium translates the JSON spec of a Cilium policy. The deny rules become a separate Policy, which is evaluated
// before all allow rules. OfCilium returns nil if the policy as a whole cannot be translated, for example because it is
// unclear which Pods the policy isolates.
func OfCilium(o Origin, data []byte) []*Policy {
	var spec struct {
		EndpointSelector                         *metav1.LabelSelector
		Ingress, Egress, IngressDeny, EgressDeny []json.RawMessage
		EnableDefaultDeny                        struct{ Ingress, Egress *bool }
		Description, Labels                      any
	}
	if !decodeStrict(data, &spec) || spec.EndpointSelector == nil {
		return nil
	}
	subject := o.ciliumSelector(*spec.EndpointSelector)
	if subject == nil || subject.Namespace != o.Namespace {
		return nil
	}
	var noDefaultDeny [2]bool
	counts := []int{len(spec.Ingress) + len(spec.IngressDeny), len(spec.Egress) + len(spec.EgressDeny)}
	for d, enabled := range []*bool{spec.EnableDefaultDeny.Ingress, spec.EnableDefaultDeny.Egress} {
		if enabled != nil && *enabled && counts[d] == 0 {
			return nil
		}
		noDefaultDeny[d] = enabled != nil && !*enabled
	}
	var out []*Policy
	for action, rules := range [][2][]json.RawMessage{
		Allow: {spec.Ingress, spec.Egress}, Deny: {spec.IngressDeny, spec.EgressDeny},
	} {
		p := o.policy(subject, -int32(action))
		p.noDefaultDeny = noDefaultDeny
		for d := range rules {
			for _, data := range rules[d] {
				if affectsOtherRules(data) {
					return nil
				}
				r, blocks := o.ciliumRule(Direction(d), data)
				if noDefaultDeny[d] && (r == nil || r.Conditional) {
					return nil // its proxy may still refuse requests
				}
				p.addComputed(Direction(d), Action(action), r, blocks)
				p.Restricts[d] = true
			}
		}
		if p.Restricts != [2]bool{} {
			out = append(out, p)
		}
	}
	return out
}

// affectsOtherRules reports whether a Cilium rule has effects beyond itself: fromRequires and toRequires restrict the
// other rules, and several kinds of peer in one rule make Cilium reject the whole policy.
func affectsOtherRules(rule []byte) bool {
	var fields map[string]any
	_ = json.Unmarshal(rule, &fields) // ciliumRule does not understand such a rule either
	peers := 0
	for name, value := range fields {
		if value != nil && name != "toPorts" && (strings.HasPrefix(name, "from") || strings.HasPrefix(name, "to")) {
			peers++
		}
	}
	return peers > 1 || fields["fromRequires"] != nil || fields["toRequires"] != nil
}

var operators = map[metav1.LabelSelectorOperator]selection.Operator{
	"In": selection.In, "NotIn": selection.NotIn, "Exists": selection.Exists, "DoesNotExist": selection.DoesNotExist,
}

// ciliumSelector translates a Cilium endpoint selector. The result is limited to the namespace of the policy, unless
// the selector has a condition on namespaces. The result is nil if the selector cannot be translated.
func (o Origin) ciliumSelector(s metav1.LabelSelector) *Selector {
	var terms []labelTerm
	for _, key := range slices.Sorted(maps.Keys(s.MatchLabels)) {
		terms = append(terms, labelTerm{key: key, op: selection.Equals, values: []string{s.MatchLabels[key]}})
	}
	for _, e := range s.MatchExpressions {
		terms = append(terms, labelTerm{key: e.Key, op: operators[e.Operator], values: e.Values})
	}
	// Every Pod has the name of its cluster as a label.
	terms = slices.DeleteFunc(terms, func(t labelTerm) bool {
		return strings.TrimPrefix(t.key, "k8s:") == "io.cilium.k8s.policy.cluster" && t.op == selection.Exists
	})
	namespace := o.Namespace
	for i := range terms {
		t := &terms[i]
		t.key = strings.TrimPrefix(strings.TrimPrefix(t.key, "k8s:"), "any:")
		t.key, t.ofNamespace = strings.CutPrefix(t.key, "io.cilium.k8s.namespace.labels.")
		if t.key == "io.kubernetes.pod.namespace" {
			t.key = corev1.LabelMetadataName
			t.ofNamespace = true
		}
		if t.ofNamespace {
			namespace = ""
		} else if ciliumLabel.MatchString(t.key) {
			return nil
		}
	}
	return o.selector(namespace, terms)
}

// ciliumLabel matches the keys of the Pod labels that Cilium adds or hides. A selector that uses such a key cannot be
// translated.
var ciliumLabel = regexp.MustCompile(
	`^(io\.cilium|io\.kubernetes|k8s|any|reserved|annotation)\.|^(\w*beta\.|topology\.)?kubernetes\.io`)

// ciliumRule translates one Cilium rule of direction d, given as JSON in data. It returns the Rule and, separately, the
// CIDRs that the rule names as peers. Both results are nil if the rule cannot be translated.
func (o Origin) ciliumRule(d Direction, data []byte) (r *Rule, blocks []Block) {
	var fields map[string]json.RawMessage
	r = &Rule{skipsPods: true}
	ok := decodeStrict(data, &fields)
	maps.DeleteFunc(fields, func(_ string, value json.RawMessage) bool { return string(value) == "null" })
	if ports := fields["toPorts"]; ports != nil {
		delete(fields, "toPorts")
		ok = r.addCiliumPorts(ports)
		r.Everybody = len(fields) == 0
	}
	if !ok || len(fields) > 1 { // a rule has one kind of peer
		return nil, nil
	}
	var texts []string
	var selectors []metav1.LabelSelector
	var sets []struct {
		CIDR   netip.Prefix
		Except []netip.Prefix
	}
	var networks []netip.Prefix
	prefix := [...]string{Ingress: "from", Egress: "to"}[d]
	for name, value := range fields {
		into := map[string]any{prefix + "Endpoints": &selectors, prefix + "Entities": &texts,
			prefix + "CIDR": &networks, prefix + "CIDRSet": &sets}[name]
		if name == "toFQDNs" {
			r.MayMatch = NonPods
		} else if into == nil || !decodeStrict(value, into) {
			r.MayMatch = Anybody
			return r, nil
		}
	}
	for _, s := range selectors {
		if pods := o.ciliumSelector(s); pods != nil {
			r.Pods = append(r.Pods, pods)
		} else {
			r.MayMatch = Anybody
		}
	}
	for _, entity := range texts {
		networks = append(networks, o.addEntity(r, entity)...)
	}
	for _, network := range networks {
		blocks = append(blocks, Block{CIDR: network})
	}
	for _, set := range sets {
		blocks = append(blocks, Block(set))
	}
	for _, b := range blocks {
		isWrong := func(p netip.Prefix) bool { return !p.IsValid() || p != p.Masked() }
		if isWrong(b.CIDR) || slices.ContainsFunc(b.Except, isWrong) {
			return nil, nil
		}
	}
	return r, blocks
}

// addEntity adds a Cilium entity, such as "cluster" or "host", to the peers of the rule r, and returns nil. The entity
// "world" is an exception: addEntity then leaves r unchanged, and returns 0.0.0.0/0 and ::/0 for the caller to add.
func (o Origin) addEntity(r *Rule, entity string) []netip.Prefix {
	r.matchesProxy = r.matchesProxy || entity == "ingress" || entity == "cluster"
	switch entity {
	case "all":
		r.Everybody = true
	case "world":
		return Everywhere
	case "cluster":
		r.Pods = append(r.Pods, PodsOf(nil, nil))
		o.addAPIServer(r)
	case "kube-apiserver":
		o.addAPIServer(r)
	case "host", "remote-node", "ingress", "health":
		named := r.APIServer
		o.addAPIServer(r) // it may run on a node
		r.APIServer = named
	default:
		r.MayMatch = Anybody
	}
	return nil
}

// addCiliumPorts parses the JSON of a Cilium rule's toPorts field, and adds the ports to r. It reports whether the
// field could be translated.
func (r *Rule) addCiliumPorts(data []byte) bool {
	var list []struct {
		Ports []struct {
			Port, Protocol string
			EndPort        json.Number
		}
		Rules map[string][]map[string]any
	}
	ok := decodeStrict(data, &list) && len(list) > 0
	for _, entry := range list {
		isAnyName := func(rule map[string]any) bool { return rule["matchPattern"] == "*" }
		r.Conditional = r.Conditional || (len(entry.Rules) > 0 && !slices.ContainsFunc(entry.Rules["dns"], isAnyName))
		ok = ok && len(entry.Ports) > 0
		for _, p := range entry.Ports {
			protocols := []string{p.Protocol}
			if p.Protocol == "" || p.Protocol == "ANY" {
				protocols = protocolsWithPorts
			}
			for _, protocol := range protocols {
				ok = ok && r.addPorts(protocol, p.Port, string(p.EndPort))
			}
		}
	}
	return ok
}
