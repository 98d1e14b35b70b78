package kube

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/lib/manifest"
	"towtank/lib/spelling"
)

// Field returns the value of the field at path as text, or "" if the field is empty or absent. Lists and objects are
// returned as JSON. The path has one of these forms:
//
//	spec.type, endpoints[0].addresses[0], data.KEY   relative to the object
//	podIP                                            relative to the status, if the object has no such field
//	condition.Ready                                  the status of the condition of type Ready
//	condition.Ready.reason                           another field of that condition
//
// A path that does not exist in the schema of the kind is an error; see CheckField.
func Field(o runtime.Object, path string) (string, error) {
	typed, ok := o.(object)
	if !ok {
		return "", fmt.Errorf("field %s: objects of type %T have no metadata", path, o)
	}
	info, err := kindOf(typed)
	if err != nil {
		return "", fmt.Errorf("field %s: %w", path, err)
	}
	parts, err := fullPath(info, typed, path)
	if err != nil {
		return "", err
	}
	data, err := json.Marshal(o)
	if err != nil {
		return "", fmt.Errorf("field %s: %w", path, err)
	}
	var tree map[string]any
	if err := json.Unmarshal(data, &tree); err != nil {
		return "", fmt.Errorf("field %s: %w", path, err)
	}
	switch parts[0] {
	case "kind":
		return string(info.kind), nil
	case "apiVersion":
		if v := fieldText(tree["apiVersion"]); v != "" {
			return v, nil
		}
		return info.apiVersion(), nil
	case "condition":
		field := "status"
		if len(parts) == 3 {
			field = parts[2]
		}
		list, _ := lookup(tree, []string{"status", "conditions"}).([]any)
		for _, c := range list {
			if fieldText(lookup(c, []string{"type"})) == parts[1] {
				return fieldText(lookup(c, []string{field})), nil
			}
		}
		return "", nil
	}
	return fieldText(lookup(tree, parts)), nil
}

// CheckField returns an error if path does not exist in the schema of the kind. See Field for the syntax of path. The
// fields of a kind without a schema are not checked.
func CheckField(kind Kind, path string) error {
	info := kindByName[kind]
	if info == nil {
		return fmt.Errorf("field %s: there is no kind %s", path, kind)
	}
	o, err := info.emptyObject(info.Versions[0])
	if err != nil {
		return fmt.Errorf("field %s: %w", path, err)
	}
	_, err = fullPath(info, o, path)
	return err
}

// fullPath splits a field path into its parts, and checks that the Go type of object o has such a field. Kinds without
// a Go type are not checked. If the path names a field of the status without the "status" prefix, fullPath adds that
// prefix. See Field for the syntax.
func fullPath(info *kindInfo, o object, path string) ([]string, error) {
	parts := manifest.PathParts(path)
	if len(parts) == 0 {
		return nil, fmt.Errorf("field %q: the path is empty", path)
	}
	if info.Untyped {
		return parts, nil
	}
	top := jsonFields(reflect.TypeOf(o))
	status, hasStatus := top["status"]
	switch {
	case parts[0] == "condition":
		if len(parts) < 2 || len(parts) > 3 {
			return nil, fmt.Errorf("field %s: found %d words, allowed: condition.TYPE or condition.TYPE.FIELD", path,
				len(parts))
		}
		if !hasStatus || jsonFields(status)["conditions"] == nil {
			return nil, fmt.Errorf("field %s: objects of kind %s have no conditions", path, info.kind)
		}
		if len(parts) == 3 {
			return parts, checkPath(info.kind, path, jsonFields(status)["conditions"].Elem(), parts[2:])
		}
		return parts, nil
	case top[parts[0]] != nil:
		return parts, checkPath(info.kind, path, reflect.TypeOf(o), parts)
	case hasStatus && jsonFields(status)[parts[0]] != nil:
		return append([]string{"status"}, parts...), checkPath(info.kind, path, status, parts)
	}
	known := slices.Sorted(maps.Keys(top))
	if hasStatus {
		known = append(known, slices.Sorted(maps.Keys(jsonFields(status)))...)
	}
	return nil, fmt.Errorf("field %s: %s has no field %q%s", path, info.kind, parts[0], spelling.Hint(parts[0], known))
}

// checkPath returns an error unless the slice parts is a valid path through the JSON fields of type t. The parameters
// kind and path are only used in the error message.
func checkPath(kind Kind, path string, t reflect.Type, parts []string) error {
	for i, part := range parts {
		for t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		switch {
		case t.Kind() == reflect.Map, t.Kind() == reflect.Interface, t == reflect.TypeFor[runtime.RawExtension]():
			return nil // a map may have any key
		case t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
			if _, err := strconv.ParseUint(part, 10, 31); err != nil {
				return fmt.Errorf("field %s: found %q, allowed: the index of a list as %s[0]", path, part,
					strings.Join(parts[:i], "."))
			}
			t = t.Elem()
		case t.Kind() == reflect.Struct && !t.Implements(marshaler) && !reflect.PointerTo(t).Implements(marshaler):
			fields := jsonFields(t)
			if fields[part] == nil {
				return fmt.Errorf("field %s: %s has no field %q%s", path, kind, strings.Join(parts[:i+1], "."),
					spelling.Hint(part, slices.Sorted(maps.Keys(fields))))
			}
			t = fields[part]
		default:
			return fmt.Errorf("field %s: %s of %s is one value, and has no %q", path, strings.Join(parts[:i], "."),
				kind, part)
		}
	}
	return nil
}

// marshaler is the reflect.Type of the interface json.Marshaler. Field paths treat a struct that implements this
// interface, such as a time or a quantity, as a single value without subfields.
var marshaler = reflect.TypeFor[json.Marshaler]()

// lookup follows the path in parts through the decoded JSON value v. It returns the value at the end of the path, or
// nil. A map key that contains dots, such as a label name, is only found at the end of the path.
func lookup(v any, parts []string) any {
	for i, part := range parts {
		switch t := v.(type) {
		case map[string]any:
			next, ok := t[part]
			if !ok {
				return t[strings.Join(parts[i:], ".")]
			}
			v = next
		case []any:
			n, err := strconv.Atoi(part)
			if err != nil || n < 0 || n >= len(t) {
				return nil
			}
			v = t[n]
		default:
			return nil
		}
	}
	return v
}

func fieldText(v any) string {
	switch v := v.(type) {
	case nil:
		return ""
	case string:
		return v
	case map[string]any:
		if len(v) == 0 {
			return ""
		}
	case []any:
		if len(v) == 0 {
			return ""
		}
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	}
	data, err := json.Marshal(v)
	if err != nil {
		return ""
	}
	return string(data)
}
