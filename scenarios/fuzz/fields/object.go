package fields

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"
)

// Object is an API object as decoded JSON.
type Object map[string]any

// Decode returns the object of a manifest from the table.
func (c *Cluster) Decode(manifest string) Object { return c.decode(manifest).(map[string]any) }

// decode returns the value of some YAML from the table. It panics if the YAML is invalid.
func (c *Cluster) decode(text string) (value any) {
	if err := yaml.Unmarshal([]byte(c.expandYAML(text)), &value); err != nil {
		panic(fmt.Sprintf("the table of fields has the invalid YAML %q: %v", text, err))
	}
	return value
}

// With returns a copy of o in which the field f has the given value, which is one of f.Values. If the value goes into
// an element of a list, element modulo the length of the list is its index.
func (c *Cluster) With(o Object, f *Field, value string, element int) Object {
	changed := runtime.DeepCopyJSON(o)
	if f.With != "" {
		merge(changed, c.Decode(f.With))
	}
	switch f.At {
	case Merged:
		merge(changed, c.Decode(value))
	case "":
		set(changed, splitPath(f.Path), c.decode(value), element)
	default:
		set(changed, splitPath(f.At), c.decode(value), element)
	}
	return changed
}

// elements is the part of a path that stands for the elements of a list.
const elements = "[]"

// splitPath returns the names of fields and the keys of maps in a path, and elements for each list.
func splitPath(path string) (parts []string) {
	for path != "" {
		length := strings.IndexAny(path+".", ".[")
		if path[0] == '[' {
			length = strings.Index(path, "]") + 1
		}
		part := path[:length]
		if part != elements {
			part = strings.Trim(part, "[]")
		}
		parts = append(parts, part)
		path = strings.TrimPrefix(path[length:], ".")
	}
	return parts
}

// set replaces what is at the path in parent with value, and returns parent. It creates missing maps and lists.
func set(parent any, path []string, value any, element int) any {
	if len(path) == 0 {
		return value
	}
	if path[0] == elements {
		items, _ := parent.([]any)
		if len(items) == 0 {
			items = []any{nil}
		}
		i := element % len(items)
		items[i] = set(items[i], path[1:], value, element)
		return items
	}
	members, _ := parent.(map[string]any)
	if members == nil {
		members = map[string]any{}
	}
	members[path[0]] = set(members[path[0]], path[1:], value, element)
	if members[path[0]] == nil {
		delete(members, path[0])
	}
	return members
}

// merge applies a JSON merge patch (RFC 7386) to target.
func merge(target, patch map[string]any) {
	//determinism:ignore each key is merged by itself
	for key, value := range patch {
		inner, isMap := value.(map[string]any)
		switch {
		case value == nil:
			delete(target, key)
		case isMap:
			if _, exists := target[key].(map[string]any); !exists {
				target[key] = map[string]any{}
			}
			merge(target[key].(map[string]any), inner)
		default:
			target[key] = value
		}
	}
}

// PatchFrom returns the JSON merge patch that turns old into o.
func (o Object) PatchFrom(old Object) string {
	patch, _ := json.Marshal(difference(old, o)) // decoded JSON can be encoded
	return string(patch)
}

func difference(old, next map[string]any) map[string]any {
	patch := map[string]any{}
	//determinism:ignore each key is compared by itself
	for key := range old {
		if next[key] == nil {
			patch[key] = nil
		}
	}
	//determinism:ignore each key is compared by itself
	for key, value := range next {
		oldMap, wasMap := old[key].(map[string]any)
		nextMap, isMap := value.(map[string]any)
		switch {
		case reflect.DeepEqual(old[key], value):
		case wasMap && isMap:
			patch[key] = difference(oldMap, nextMap)
		default:
			patch[key] = value
		}
	}
	return patch
}

// Get returns the values at a path, one for each element of the lists on the way that has the field.
func (o Object) Get(path string) []any {
	values := []any{map[string]any(o)}
	for _, part := range splitPath(path) {
		var inner []any
		for _, value := range values {
			switch value := value.(type) {
			case []any:
				inner = append(inner, value...)
			case map[string]any:
				if value[part] != nil {
					inner = append(inner, value[part])
				}
			}
		}
		values = inner
	}
	return values
}

// Texts returns the result of Get as text.
func (o Object) Texts(path string) (texts []string) {
	for _, value := range o.Get(path) {
		texts = append(texts, fmt.Sprint(value))
	}
	return texts
}

// Text returns the value at a path without lists as text, or "" if there is none.
func (o Object) Text(path string) string { return strings.Join(o.Texts(path), "") }

// Kind returns the kind of the object.
func (o Object) Kind() string { return o.Text("kind") }

// Name returns the name of the object.
func (o Object) Name() string { return o.Text("metadata.name") }

// Key returns NAMESPACE/NAME, or the name of an object without a namespace.
func (o Object) Key() string {
	return strings.TrimPrefix(o.Text("metadata.namespace")+"/"+o.Name(), "/")
}

// Manifest returns the object as YAML. It leaves out the fields of a Service that its other fields do not allow.
func (o Object) Manifest() string {
	if o.Kind() == "Service" {
		o = validService(o)
	}
	manifest, _ := yaml.Marshal(o) // decoded JSON can be encoded
	return string(manifest)
}
