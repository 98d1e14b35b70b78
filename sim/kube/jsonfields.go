package kube

import (
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"towtank/internal/lib/spelling"
)

// fieldHint returns a suggestion such as `; did you mean "x"?` for the unknown field at path. It returns "" if the type
// of o has no field with a similar name at that position.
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

// jsonFields maps the JSON names of a struct's fields to their types. t may also be a pointer to, or a slice of, the
// struct. For any other type it returns nil.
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
