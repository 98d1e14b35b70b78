package policy

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
)

// Selector selects Pods by their labels and their namespace.
type Selector struct {
	// Namespace is set instead of Namespaces if the selector is for the namespace of its policy.
	Namespace        string
	Namespaces, Pods labels.Selector
	// Key is the same for equal selectors.
	Key string
}

// NewSelector returns a Selector for the Pods whose labels match podSelector. If the argument namespace is not empty,
// the Pods must be in that namespace. If it is empty, the labels of the Pods' namespace must match namespaceSelector.
func NewSelector(namespace string, namespaceSelector, podSelector labels.Selector) *Selector {
	s := &Selector{namespace, namespaceSelector, podSelector, namespace + "|" + podSelector.String()}
	if namespaceSelector != nil {
		s.Key = "{" + namespaceSelector.String() + "}" + s.Key
	}
	return s
}

// PodsIn returns a Selector for the Pods in the given namespace that match the given label selector. A nil label
// selector matches all Pods of the namespace.
func PodsIn(namespace string, pods *metav1.LabelSelector) *Selector {
	return NewSelector(namespace, nil, parseSelector(pods))
}

// PodsOf combines a label selector for namespaces and a label selector for Pods into a Selector that requires both. A
// nil argument matches everything.
func PodsOf(namespaces, pods *metav1.LabelSelector) *Selector {
	return NewSelector("", parseSelector(namespaces), parseSelector(pods))
}

func parseSelector(s *metav1.LabelSelector) labels.Selector {
	parsed, err := metav1.LabelSelectorAsSelector(cmp.Or(s, &metav1.LabelSelector{}))
	if err != nil {
		return labels.Nothing()
	}
	return parsed
}

// Matches reports whether the Pod p satisfies both the namespace condition and the Pod label selector of s.
func (s *Selector) Matches(p *Pod) bool {
	return s.InNamespace(p.Namespace, p.NamespaceLabels) && s.Pods.Matches(p.Labels)
}

// InNamespace reports whether s can select Pods in the namespace with the given name. The parameter "has" holds the
// labels of that namespace.
func (s *Selector) InNamespace(name string, has labels.Set) bool {
	if s.Namespace != "" {
		return s.Namespace == name
	}
	return s.Namespaces.Matches(has)
}

// IsPositive reports whether the label requirement r has the operator Equals, In or Exists. Such a requirement can be
// met only if its label is present.
func IsPositive(r labels.Requirement) bool {
	return r.Operator() == selection.Equals || r.Operator() == selection.In || r.Operator() == selection.Exists
}

// anyValue is the value that an invented Pod or namespace gets for a label if a selector requires the label but no
// particular value.
const anyValue = "assumed"

// Satisfy returns a minimal set of labels that s matches. It reports false if s cannot match any labels.
func Satisfy(s labels.Selector) (labels.Set, bool) {
	needs, _ := s.Requirements()
	has := labels.Set{}
	for _, r := range needs {
		if !IsPositive(r) || has.Has(r.Key()) {
			continue
		}
		var values []string
		for _, other := range needs {
			if other.Key() == r.Key() {
				values = append(values, other.ValuesUnsorted()...)
			}
		}
		slices.Sort(values)
		fresh := anyValue
		for slices.Contains(values, fresh) {
			fresh += "x"
		}
		for _, value := range append(values, fresh) {
			one := labels.Set{r.Key(): value}
			rejects := func(other labels.Requirement) bool { return other.Key() == r.Key() && !other.Matches(one) }
			if !slices.ContainsFunc(needs, rejects) {
				has[r.Key()] = value
				break
			}
		}
	}
	return has, s.Matches(has)
}

// ByValue returns narrower copies of the selector: one copy for each value of each "In" expression that lists several
// values. For example, "app in (a, b)" yields "app=a" and "app=b". The result is nil if there is no such expression.
func (s *Selector) ByValue() (out []*Selector) {
	narrowed := func(s labels.Selector) (out []labels.Selector) {
		needs, _ := s.Requirements()
		for _, r := range needs {
			if values := slices.Sorted(slices.Values(r.ValuesUnsorted())); IsPositive(r) && len(values) > 1 {
				for _, value := range values {
					out = append(out, s.Add(requirement(r.Key(), selection.Equals, value)))
				}
			}
		}
		return out
	}
	for _, pods := range narrowed(s.Pods) {
		out = append(out, NewSelector(s.Namespace, s.Namespaces, pods))
	}
	if s.Namespaces != nil {
		for _, namespaces := range narrowed(s.Namespaces) {
			out = append(out, NewSelector("", namespaces, s.Pods))
		}
	}
	return out
}

// requirement returns a label requirement. It ignores validation errors, so the caller must pass a valid key and valid
// values.
func requirement(key string, op selection.Operator, values ...string) labels.Requirement {
	r, _ := labels.NewRequirement(key, op, values)
	return *r
}

var opposite = map[selection.Operator]selection.Operator{
	selection.Equals: selection.NotIn, selection.In: selection.NotIn, selection.NotIn: selection.In,
	selection.Exists: selection.DoesNotExist, selection.DoesNotExist: selection.Exists,
}

// Example invents a Pod that the selector matches, in a namespace whose name the function isTaken does not report as
// taken. It returns nil if no such Pod is possible. The Pod's Namespace is "" if any unused name will do. s.Namespaces
// must not be nil.
func (s *Selector) Example(isTaken func(namespace string) bool) *Pod {
	has, ok := Satisfy(s.Pods)
	namespaces := s.Namespaces.Add(requirement(corev1.LabelMetadataName, selection.Exists))
	for ok {
		p := &Pod{Labels: has}
		p.NamespaceLabels, ok = Satisfy(namespaces)
		name := p.NamespaceLabels[corev1.LabelMetadataName]
		if ok && !isTaken(name) {
			if name != anyValue {
				p.Namespace = name
			}
			return p
		}
		namespaces = namespaces.Add(requirement(corev1.LabelMetadataName, selection.NotIn, name))
	}
	return nil
}

// Split divides the Pods that s selects into disjoint parts, and returns a Selector for each part. The selector
// splitter matches either all Pods of a part or none. Parts may be empty. s.Namespaces must not be nil.
//
// Split is meant for namespaces that the input manifests do not contain. It therefore returns s undivided if splitter
// is limited to one named namespace.
func (s *Selector) Split(splitter *Selector) (parts []*Selector) {
	if splitter.Namespaces == nil {
		return []*Selector{s}
	}
	inside := [2]labels.Selector{s.Namespaces, s.Pods}
	for i, selector := range []labels.Selector{splitter.Namespaces, splitter.Pods} {
		needs, _ := selector.Requirements()
		for _, r := range needs {
			outside := inside
			outside[i] = inside[i].Add(requirement(r.Key(), opposite[r.Operator()], r.ValuesUnsorted()...))
			inside[i] = inside[i].Add(r)
			parts = append(parts, NewSelector("", outside[0], outside[1]))
		}
	}
	return append(parts, NewSelector("", inside[0], inside[1]))
}
