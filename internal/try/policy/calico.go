package policy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/selection"
)

// orderOfNetworkPolicies is the value of spec.order at which Calico evaluates Kubernetes NetworkPolicies among its own
// policies.
const orderOfNetworkPolicies = 1000

// OfCalico translates a Calico policy, whose spec is the JSON in data. The parameter "directions" tells, for Ingress
// and for Egress, whether the policy applies in that direction; rules of another direction are skipped.
//
// The result is usually one Policy. If the policy's selectors use "||", it has one Policy for each alternative. It is
// nil if the policy cannot be translated, for example because it is not in Calico's default tier.
func OfCalico(o Origin, data []byte, directions [2]bool) (out []*Policy) {
	var spec struct {
		Selector, NamespaceSelector, Tier string
		Order                             *float64
		Types                             []string
		Ingress, Egress                   []json.RawMessage
	}
	if !decodeStrict(data, &spec) || cmp.Or(spec.Tier, "default") != "default" {
		return nil
	}
	priority := int32(math.MaxInt32)
	if spec.Order != nil {
		priority = int32(min(max(*spec.Order-orderOfNetworkPolicies, math.MinInt32), math.MaxInt32))
	}
	for _, subject := range o.calicoSelectors(o.Namespace, spec.Selector, spec.NamespaceSelector) {
		p := o.policy(subject, priority)
		p.Restricts = directions
		out = append(out, p)
		for d, rules := range [2][]json.RawMessage{spec.Ingress, spec.Egress} {
			for _, data := range rules {
				var given struct{ Action string }
				_ = json.Unmarshal(data, &given) // the action stays unknown
				switch action, known := map[string]Action{"Allow": Allow, "Deny": Deny}[given.Action]; {
				case !directions[d]:
				case given.Action == "Log":
					// matches nothing, but keeps the numbering of the rules
					p.addComputed(Direction(d), Deny, &Rule{}, nil)
				case !known:
					return nil
				default:
					r, blocks := o.calicoRule(Direction(d), data)
					p.addComputed(Direction(d), action, r, blocks)
				}
			}
		}
	}
	return out
}

// calicoRule translates one Calico rule of direction d, given as JSON in data. It returns the Rule and, separately, the
// CIDRs that the rule names as peers. Both results are nil if the rule cannot be translated.
func (o Origin) calicoRule(d Direction, data []byte) (r *Rule, blocks []Block) {
	type service struct{ Namespace, Name string }
	var given struct {
		Action, Protocol    string
		Metadata            any
		Source, Destination struct {
			Selector, NamespaceSelector string
			Nets                        []string
			Ports                       []any
			Services                    *service
		}
	}
	ok := decodeStrict(data, &given)
	peer := given.Source
	own := given.Destination
	ports := given.Destination.Ports
	if d == Egress {
		peer, own = own, peer
	}
	r = &Rule{Conditional: own.Selector+own.NamespaceSelector != "" || own.Services != nil ||
		len(own.Nets)+len(given.Source.Ports) > 0}
	if given.Protocol != "" && len(ports) == 0 {
		ports = []any{"1:65535"}
	}
	for _, port := range ports {
		first, last, _ := strings.Cut(fmt.Sprint(port), ":")
		ok = ok && r.addPorts(given.Protocol, first, last)
	}
	switch {
	case !ok, len(Prefixes(peer.Nets...)) < len(peer.Nets):
		return nil, nil
	case peer.Services != nil && *peer.Services == service{"default", "kubernetes"}:
		o.addAPIServer(r)
	case peer.Services != nil:
		r.MayMatch = Anybody
	case peer.Selector+peer.NamespaceSelector != "":
		namespace := o.Namespace
		if peer.NamespaceSelector != "" {
			namespace = ""
		}
		r.Pods = o.calicoSelectors(namespace, peer.Selector, peer.NamespaceSelector)
		r.Conditional = r.Conditional || len(peer.Nets) > 0
		if r.Pods == nil {
			r.MayMatch = Anybody
		} else if o.HasNetworkSets {
			r.MayMatch = NonPods
		}
	default:
		for _, network := range Prefixes(peer.Nets...) {
			blocks = append(blocks, Block{CIDR: network})
		}
		r.Everybody = blocks == nil
	}
	return r, blocks
}

// calicoSelectors translates two Calico selector expressions, podExpr for Pods and namespaceExpr for their namespaces,
// into a list of alternative Selectors. A Pod matches both expressions if it matches any Selector of the list. If the
// argument namespace is not empty, the Selectors are also limited to that namespace. The result is nil if an expression
// cannot be translated, or if there are more than 64 alternatives.
func (o Origin) calicoSelectors(namespace, podExpr, namespaceExpr string) (out []*Selector) {
	const maxSelectors = 64
	for _, ofPod := range calicoTerms(podExpr, false) {
		for _, ofNamespace := range calicoTerms(namespaceExpr, true) {
			s := o.selector(namespace, slices.Concat(ofPod, ofNamespace))
			if s == nil || len(out) == maxSelectors {
				return nil
			}
			out = append(out, s)
		}
	}
	return out
}

// CalicoMaySelect returns a function that reports whether a Calico policy may select a Pod. The parameter "pods" is the
// policy's selector expression for Pods, and "namespaces" is its expression for their namespaces. The Pod must match
// both. An expression that cannot be translated counts as matching.
func CalicoMaySelect(o Origin, pods, namespaces string) func(*Pod) bool {
	each := [][]*Selector{o.calicoSelectors("", pods, ""), o.calicoSelectors("", "", namespaces)}
	return func(p *Pod) bool {
		return !slices.ContainsFunc(each, func(alternatives []*Selector) bool {
			return alternatives != nil &&
				!slices.ContainsFunc(alternatives, func(s *Selector) bool { return s.Matches(p) })
		})
	}
}

const (
	calicoKey   = `([\w./-]+)`
	calicoValue = `(?:'[\w./-]*'|"[\w./-]*")`
)

var (
	calicoHas    = regexp.MustCompile(`^(!?)\s*has\(\s*` + calicoKey + `\s*\)$`)
	calicoEquals = regexp.MustCompile(`^` + calicoKey + `\s*(==|!=)\s*(` + calicoValue + `)$`)
	calicoIn     = regexp.MustCompile(
		`^` + calicoKey + `\s+(in|not\s+in)\s*\{\s*(` + calicoValue + `(?:\s*,\s*` + calicoValue + `)*)\s*\}$`)
)

// calicoTerms parses a Calico selector expression, and returns the label conditions of each "||" alternative. The
// argument ofNamespace is true for a namespaceSelector.
//
// The supported conditions are all(), has(), !has(), "==", "!=", "in" and "not in". They may be joined by "&&" and
// "||", without parentheses. The result is nil for any other syntax, and for Calico's own labels other than the
// namespace name.
func calicoTerms(text string, ofNamespace bool) (out [][]labelTerm) {
	for alternative := range strings.SplitSeq(cmp.Or(text, "all()"), "||") {
		var all []labelTerm
		for text := range strings.SplitSeq(alternative, "&&") {
			text = strings.TrimSpace(text)
			if text == "all()" {
				continue
			}
			t := calicoTerm(text)
			t.ofNamespace = ofNamespace
			switch {
			case ofNamespace && t.key == "projectcalico.org/name",
				!ofNamespace && t.key == "projectcalico.org/namespace":
				t.key = corev1.LabelMetadataName
				t.ofNamespace = true
			case t.key == "", strings.Contains(t.key, "projectcalico.org"), strings.HasPrefix(t.key, "pcns."),
				strings.HasPrefix(t.key, "pcsa."):
				return nil
			}
			all = append(all, t)
		}
		out = append(out, all)
	}
	return out
}

// IsCalicoSelectorUnderstood reports whether the Calico selector expression text can be translated. ofNamespace is true
// for a namespaceSelector.
func IsCalicoSelectorUnderstood(text string, ofNamespace bool) bool {
	return calicoTerms(text, ofNamespace) != nil
}

// calicoTerm parses a single condition of a Calico selector. It returns the zero value if text is not supported.
func calicoTerm(text string) (t labelTerm) {
	if m := calicoHas.FindStringSubmatch(text); m != nil && m[1] == "!" {
		return labelTerm{key: m[2], op: selection.DoesNotExist}
	} else if m != nil {
		return labelTerm{key: m[2], op: selection.Exists}
	}
	m := append(calicoEquals.FindStringSubmatch(text), calicoIn.FindStringSubmatch(text)...)
	if m == nil {
		return t
	}
	t = labelTerm{key: m[1], op: selection.NotIn}
	for value := range strings.SplitSeq(m[3], ",") {
		t.values = append(t.values, strings.Trim(strings.TrimSpace(value), `'"`))
	}
	if m[2] == "==" || m[2] == "in" {
		t.op = selection.In
	}
	return t
}
