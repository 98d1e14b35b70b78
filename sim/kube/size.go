package kube

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// These constants limit the number of entries in the lists and maps of one object in a manifest. A real API server
// refuses most objects of this size too, because etcd stores at most 1.5 MiB.
const (
	maxEntries    = 20_000  // of one list or map
	maxAllEntries = 100_000 // of all lists together
)

// checkSize returns a Problem if the manifest has a list or map with too many entries, or too many list entries in
// total. It returns nil if the manifest is within the limits. It checks only:
//
//   - kinds that the simulated API server accepts
//   - Ingresses, and kinds whose names end in "NetworkPolicy" or "Route"
//   - objects with a spec.template or a spec.jobTemplate
func (m *Manifest) checkSize() *Problem {
	kind, _ := m.Fields["kind"].(string)
	spec, _ := m.Fields["spec"].(map[string]any)
	matters := kindByName[Kind(kind)] != nil || kind == "Ingress" || strings.HasSuffix(kind, "NetworkPolicy") ||
		strings.HasSuffix(kind, "Route") || spec["template"] != nil || spec["jobTemplate"] != nil
	if !matters || len(m.doc.JSON) < 2*maxEntries { // an entry takes two bytes or more
		return nil
	}
	p := tooManyEntries(m.Fields, "", new(int))
	if p != nil {
		p.Field = strings.TrimPrefix(p.Field, ".")
		p.Line = m.Line(p.Field)
	}
	return p
}

// tooManyEntries returns a Problem if the JSON value v, or a value nested in it, exceeds maxEntries or maxAllEntries.
// The parameter key is the map key of v, and is only used in the message. The counter total accumulates the number of
// entries in all lists.
func tooManyEntries(v any, key string, total *int) *Problem {
	switch v := v.(type) {
	case map[string]any:
		if len(v) > maxEntries {
			return &Problem{Text: fmt.Sprintf("found %d keys, allowed: at most %d", len(v), maxEntries)}
		}
		for _, key := range slices.Sorted(maps.Keys(v)) {
			if p := tooManyEntries(v[key], key, total); p != nil {
				p.Field = "." + key + p.Field
				return p
			}
		}
	case []any:
		if len(v) > maxEntries {
			return &Problem{Text: fmt.Sprintf("found %d %s, allowed: at most %d", len(v), entriesOf(key), maxEntries)}
		}
		*total += len(v)
		if *total > maxAllEntries {
			return &Problem{Text: fmt.Sprintf("with this list, the object's lists have %d entries, allowed: at most %d",
				*total, maxAllEntries)}
		}
		for i, item := range v {
			if p := tooManyEntries(item, "", total); p != nil {
				p.Field = fmt.Sprintf("[%d]%s", i, p.Field)
				return p
			}
		}
	}
	return nil
}

// entriesOf returns the noun that error messages use for the entries of the list under key, such as "peers".
func entriesOf(key string) string {
	switch key {
	case "ports":
		return "ports"
	case "ingress", "egress", "rules":
		return "rules"
	case "from", "to":
		return "peers"
	}
	return "entries"
}
