package kube

import (
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"towtank/lib/spelling"
)

// fieldHint returns a suggestion such as `; did you mean "x"?` for the unknown field at the given path. It returns ""
// if the Go type of object o has no field with a similar name at that position.
func fieldHint(o any, path string) string {
	parts := strings.Split(listIndexPattern.ReplaceAllString(path, ""), ".")
	t := reflect.TypeOf(o)
	for _, p := range parts[:len(parts)-1] {
		f, ok := jsonFields(t)[p]
		if !ok {
			return "" // inside a map, which may have any key
		}
		t = f
	}
	return spelling.Hint(parts[len(parts)-1], slices.Sorted(maps.Keys(jsonFields(t))))
}

var listIndexPattern = regexp.MustCompile(`\[[^]]*\]`)

// jsonFields maps the JSON names of the fields of struct type t to their Go types. The type t may also be a pointer to
// a struct, or a slice of structs. For any other type, the result is nil.
func jsonFields(t reflect.Type) map[string]reflect.Type {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return nil
	}
	out := map[string]reflect.Type{}
	for i := range t.NumField() {
		f := t.Field(i)
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case name == "-":
		case name == "" && f.Anonymous:
			maps.Copy(out, jsonFields(f.Type))
		case name != "":
			out[name] = f.Type
		}
	}
	return out
}
