package gate

import (
	"regexp"
	"strings"

	"towtank/internal/try/plan/untyped"
)

// selectorWords is the set of words in the selectors of some objects. It has every label key that those selectors read.
type selectorWords map[string]bool

var (
	// selectorField matches the names of the fields that refer to labels, in any kind of object.
	selectorField = regexp.MustCompile(`(?i)(selector|matchLabels|matchExpressions|topologyKey|labelKeys)$`)
	// labelWord also finds the keys in Calico's expressions, and after Cilium's prefix "k8s:".
	labelWord = regexp.MustCompile(`[\w./-]+`)
	// systemLabel matches the labels that take effect without a selector, such as a node's zone or the Service of an
	// EndpointSlice.
	systemLabel = regexp.MustCompile(`^((service|topology|node|endpointslice)\.)?kubernetes\.io/|^gateway\.`)
)

// collect adds the words of all selectors in a decoded JSON value. inSelector is set if the value is part of one.
func (s selectorWords) collect(value any, inSelector bool) {
	switch v := value.(type) {
	case untyped.Fields:
		s.collect(map[string]any(v), inSelector)
	case map[string]any:
		for key, inner := range v {
			s.collect(key, inSelector)
			s.collect(inner, inSelector || selectorField.MatchString(key))
		}
	case []any:
		for _, inner := range v {
			s.collect(inner, inSelector)
		}
	case string:
		if inSelector {
			for _, word := range labelWord.FindAllString(v, -1) {
				s[strings.TrimPrefix(word, "io.cilium.k8s.namespace.labels.")] = true
			}
		}
	}
}

// isUnreadLabel reports whether the field at the given path of an object is a label that cannot affect a connection.
// Selectors read only the labels of Pods, Namespaces and Nodes.
func (s selectorWords) isUnreadLabel(object untyped.Fields, path string) bool {
	parent, key, isLabel := strings.Cut(path, "metadata.labels.")
	if !isLabel || systemLabel.MatchString(key) {
		return false
	}
	kind := object.Text("kind")
	isPodTemplate := parent != ""
	isSelectable := isPodTemplate || kind == "Pod" || kind == "Namespace" || kind == "Node"
	return !isSelectable || !s[key]
}
