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

// NewSelector returns a selector for one namespace, or else for the namespaces with some labels.
func NewSelector(namespace string, namespaces, pods labels.Selector) *Selector {
	s := &Selector{namespace, namespaces, pods, namespace + "|" + pods.String()}
	if namespaces != nil {
		s.Key = "{" + namespaces.String() + "}" + s.Key
	}
	return s
}

// PodsIn selects Pods of one namespace. A nil selector selects all.
func PodsIn(namespace string, pods *metav1.LabelSelector) *Selector {
	return NewSelector(namespace, nil, parseSelector(pods))
}

// PodsOf selects Pods of some namespaces. A nil selector selects all.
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

// Matches reports whether a Pod is selected.
func (s *Selector) Matches(p *Pod) bool {
	return s.InNamespace(p.Namespace, p.NamespaceLabels) && s.Pods.Matches(p.Labels)
}

// InNamespace reports whether Pods of a namespace may be selected.
func (s *Selector) InNamespace(name string, has labels.Set) bool {
	if s.Namespace != "" {
		return s.Namespace == name
	}
	return s.Namespaces.Matches(has)
}

// IsPositive reports whether a requirement needs a label to be there.
func IsPositive(r labels.Requirement) bool {
	return r.Operator() == selection.Equals || r.Operator() == selection.In || r.Operator() == selection.Exists
}

// anyValue is the value of a label for which a selector accepts any.
const anyValue = "assumed"

// Satisfy returns the fewest labels that a selector matches, and reports whether it matches any.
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

// ByValue returns the selector narrowed to each value of each expression that lists several.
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

// requirement must get a key and values that were validated before.
func requirement(key string, op selection.Operator, values ...string) labels.Requirement {
	r, _ := labels.NewRequirement(key, op, values)
	return *r
}

var opposite = map[selection.Operator]selection.Operator{
	selection.Equals: selection.NotIn, selection.In: selection.NotIn, selection.NotIn: selection.In,
	selection.Exists: selection.DoesNotExist, selection.DoesNotExist: selection.Exists,
}

// Example returns a Pod that the selector matches, in a namespace whose name isTaken rejects. It returns nil if there
// is none. The namespace is "" if any new name will do. The selector must be one for the labels of namespaces.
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

// Split divides the Pods of a selector into disjoint parts, so that another selector matches all Pods of a part or
// none. Parts may be empty. s must be a selector for the labels of new namespaces.
func (s *Selector) Split(by *Selector) (parts []*Selector) {
	if by.Namespaces == nil {
		return []*Selector{s}
	}
	inside := [2]labels.Selector{s.Namespaces, s.Pods}
	for i, selector := range []labels.Selector{by.Namespaces, by.Pods} {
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
