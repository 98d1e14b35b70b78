package untyped

import "slices"

// Fields is a decoded JSON object: a Kubernetes object, or a map inside one. Its accessors return the zero value if a
// path is missing or has another type.
type Fields map[string]any

func (f Fields) at(path []string) any {
	var v any = map[string]any(f)
	for _, name := range path {
		m, _ := v.(map[string]any)
		v = m[name]
	}
	return v
}

// Map returns the map at the given path of nested keys, or nil if there is none.
func (f Fields) Map(path ...string) Fields {
	m, _ := f.at(path).(map[string]any)
	return m
}

// Text returns the string at the given path of nested keys, or "" if there is none.
func (f Fields) Text(path ...string) string {
	s, _ := f.at(path).(string)
	return s
}

// Number returns the number at the given path of nested keys, or 0 if there is none. The result is clamped to the range
// of an int32.
func (f Fields) Number(path ...string) int {
	n, _ := f.at(path).(float64)
	return int(max(-1<<31, min(n, 1<<31-1)))
}

// List returns the list at the given path of nested keys, or nil if there is none.
func (f Fields) List(path ...string) []any {
	list, _ := f.at(path).([]any)
	return list
}

// Maps returns the elements of the list at the given path of nested keys. An element that is not a map becomes nil, so
// indexes are preserved.
func (f Fields) Maps(path ...string) (out []Fields) {
	for _, v := range f.List(path...) {
		m, _ := v.(map[string]any)
		out = append(out, m)
	}
	return out
}

// Texts returns the strings in the list at the given path of nested keys. It skips elements of other types.
func (f Fields) Texts(path ...string) (out []string) {
	for _, v := range f.List(path...) {
		if s, ok := v.(string); ok {
			out = append(out, s)
		}
	}
	return out
}

// EnsureMap returns the map at the given path of nested keys, and creates any maps on that path that are missing.
func (f Fields) EnsureMap(path ...string) Fields {
	for _, name := range path {
		if f.Map(name) == nil {
			f[name] = map[string]any{}
		}
		f = f.Map(name)
	}
	return f
}

func (f Fields) Remove(names ...string) {
	for _, name := range names {
		delete(f, name)
	}
}

func (f Fields) KeepOnly(names ...string) {
	for name := range f {
		if !slices.Contains(names, name) {
			delete(f, name)
		}
	}
}
