package kube

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	kjson "sigs.k8s.io/json"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/lib/manifest"
	"towtank/lib/spelling"
)

// decodedObject is one decoded object of a file, with its position in the file.
type decodedObject struct {
	info             *kindInfo
	object           object
	hasStatus        bool
	explicitEgressIP bool // the object is an Egress that specifies its own IP
	doc              manifest.Object
	warnings         []string
	// custom is set in place of info and object if the manifest is a custom resource.
	custom *customResource
}

// header holds the fields of a manifest that are decoded before its Go type is known.
type header struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name      string `json:"name"`
		Namespace string `json:"namespace"`
	} `json:"metadata"`
	Status json.RawMessage `json:"status"`
}

// describe returns "Kind namespace/name", omitting the parts that the manifest lacks.
func (h *header) describe() string {
	return strings.TrimSpace(h.Kind + " " + strings.Trim(h.Metadata.Namespace+"/"+h.Metadata.Name, "/"))
}

func (h *header) version() string { return h.APIVersion[strings.LastIndexByte(h.APIVersion, '/')+1:] }

// decodeTarget returns an empty object of the kind that the header names, to decode the whole manifest into. If no Go
// type is known for the kind, it returns the header itself.
func (h *header) decodeTarget() any {
	if info, _ := headerKind(*h); info != nil {
		o, err := info.emptyObject(h.version())
		if _, untyped := o.(*unstructured.Unstructured); err == nil && !untyped {
			return o
		}
	}
	return h
}

// decode decodes all objects in the YAML text data. It returns the objects that could be decoded, and an error that
// lists the problems of the other objects. The file name is used in messages. The definitions, and those in data,
// describe the custom resources that may follow.
func decode(data []byte, file string, definitions []definition) ([]decodedObject, error) {
	f := manifest.Read(data)
	errs := documentErrors(f, file)
	if len(f.Objects)+len(errs) == 0 {
		return nil, fmt.Errorf("%s: found no object", file)
	}
	var out []decodedObject
	for _, doc := range f.Objects {
		list, err := decodeObject(doc, file, definitions)
		for _, m := range list {
			if m.custom == nil && m.info.kind == kindDefinition {
				definitions = append(definitions, definitionOf(m.object.(*unstructured.Unstructured)))
			}
		}
		out = append(out, list...)
		errs = append(errs, err)
	}
	for _, w := range f.Warnings {
		if i := slices.IndexFunc(out, func(m decodedObject) bool { return m.doc.Document() == w.Document }); i >= 0 {
			out[i].warnings = append(out[i].warnings, fmt.Sprintf("%s:%d: %s", file, w.Line, w.Text))
		}
	}
	return out, errors.Join(errs...)
}

// documentErrors returns an InvalidError for each document of f that could not be parsed.
func documentErrors(f *manifest.File, file string) (errs []error) {
	for _, p := range f.Errors {
		errs = append(errs,
			&InvalidError{File: file, Document: p.Document, Problems: []Problem{{Text: p.Text, Line: p.Line}}})
	}
	return errs
}

func decodeObject(doc manifest.Object, file string, definitions []definition) ([]decodedObject, error) {
	invalid := func(object string, p ...Problem) error {
		return &InvalidError{File: file, Document: doc.Document(), Object: object, Problems: p}
	}
	var h header
	data := doc.JSON
	if err := json.Unmarshal(data, &h); err != nil { // h still holds the fields that could be decoded
		return nil, invalid(h.describe(), typeProblems(h.decodeTarget(), doc, data, err)...)
	}
	info, problem := headerKind(h)
	if info == nil {
		if custom := findCustom(definitions, h, data, &problem); custom != nil {
			return []decodedObject{{custom: custom, doc: doc}}, nil
		}
		problem.Line = lineOf(doc, problem.Field)
		return nil, invalid(strings.Trim(h.Metadata.Namespace+"/"+h.Metadata.Name, "/"), problem)
	}
	if len(data) >= 2*maxEntries {
		large := Manifest{doc: doc}
		_ = json.Unmarshal(data, &large.Fields) // cannot fail: the header was decoded from the same data
		if p := large.checkSize(); p != nil {
			return nil, invalid(h.describe(), *p)
		}
	}
	m := decodedObject{info: info, hasStatus: !isEmptyJSON(h.Status), doc: doc}
	object := h.describe()
	var err error
	if m.object, err = info.emptyObject(h.version()); err != nil {
		return nil, invalid(object, Problem{Text: err.Error()})
	}
	if u, ok := m.object.(*unstructured.Unstructured); ok {
		if err := json.Unmarshal(data, &u.Object); err != nil {
			return nil, invalid(object, Problem{Text: err.Error()})
		}
		return []decodedObject{m}, nil
	}
	strict, err := kjson.UnmarshalStrict(data, m.object)
	if p := decodeProblems(m.object, doc, data, strict, err); len(p) > 0 {
		return nil, invalid(object, p...)
	}
	if p := requiredFields(info, data, doc); len(p) > 0 {
		return nil, invalid(object, p...)
	}
	if _, ok := m.object.(*v1beta1.Egress); ok {
		m.explicitEgressIP = hasEgressIPField(data)
	}
	return []decodedObject{m}, nil
}

// hasEgressIPField reports whether the manifest of an Egress has the field egressIP or egressIPs, even if it is empty.
func hasEgressIPField(data []byte) bool {
	var egress struct {
		Spec struct {
			EgressIP  json.RawMessage `json:"egressIP"`
			EgressIPs json.RawMessage `json:"egressIPs"`
		} `json:"spec"`
	}
	_ = json.Unmarshal(data, &egress) // cannot fail: the same data was decoded before
	return egress.Spec.EgressIP != nil || egress.Spec.EgressIPs != nil
}

// isEmptyJSON reports whether data is absent, malformed or null, or consists only of nested empty objects and nulls.
// Code generators and kubectl's dry run write such an empty status into manifests, and applying them must not erase the
// stored status.
func isEmptyJSON(data json.RawMessage) bool {
	var v any
	if len(data) == 0 || json.Unmarshal(data, &v) != nil {
		return true
	}
	var empty func(v any) bool
	empty = func(v any) bool {
		m, ok := v.(map[string]any)
		//determinism:ignore empty only looks
		for _, sub := range m {
			ok = ok && empty(sub)
		}
		return ok || v == nil
	}
	return empty(v)
}

// headerKind returns the kind that the manifest header h names. If the kind or apiVersion is missing or unknown, it
// returns nil and a Problem.
func headerKind(h header) (*kindInfo, Problem) {
	switch {
	case h.Kind == "":
		return nil, Problem{Field: "kind", Text: "is required"}
	case h.APIVersion == "":
		return nil, Problem{Field: "apiVersion", Text: "is required"}
	}
	info := kindByName[Kind(h.Kind)]
	if info == nil {
		var names []string
		for _, k := range kinds {
			names = append(names, string(k.kind))
		}
		return nil, Problem{Field: "kind",
			Text: fmt.Sprintf("unknown kind %q of %s%s", h.Kind, h.APIVersion, spelling.Hint(h.Kind, names))}
	}
	for _, v := range info.Versions {
		if info.groupVersion(v) == h.APIVersion {
			return info, Problem{}
		}
	}
	return nil, Problem{Field: "apiVersion",
		Text: fmt.Sprintf("found %q for kind %s, allowed: %s", h.APIVersion, h.Kind, info.apiVersions())}
}

// decodeProblems converts the errors from strictly decoding the JSON data into Problems. The object target was the
// destination of the decoding. The slice strictErrs has an error for each unknown field. If err is not nil, it reports
// a value of the wrong type.
func decodeProblems(target any, doc manifest.Object, data []byte, strictErrs []error, err error) []Problem {
	var out []Problem
	for _, e := range strictErrs {
		p := Problem{Text: e.Error()}
		if f, ok := errors.AsType[kjson.FieldError](e); ok {
			p.Field = f.FieldPath()
			p.Text = "unknown field" + fieldHint(target, p.Field)
			p.Line = lineOf(doc, p.Field)
		}
		out = append(out, p)
	}
	if err != nil {
		out = append(out, typeProblems(target, doc, data, err)...)
	}
	return out
}

// typeProblems returns a Problem for every value in the JSON data that does not fit the Go type of its field. Call it
// after decoding the data into the object target has failed with err. That error names only one such value.
func typeProblems(target any, doc manifest.Object, data []byte, err error) []Problem {
	var out []Problem
	// walk reports whether it found a mismatch in v or its children. key is the map key of v, or "" for a list item.
	var walk func(path, key string, t reflect.Type, v any) bool
	walk = func(path, key string, t reflect.Type, v any) (found bool) {
		for t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		switch v := v.(type) {
		case []any:
			for i := 0; t.Kind() == reflect.Slice && i < len(v); i++ {
				found = walk(fmt.Sprintf("%s[%d]", path, i), "", t.Elem(), v[i]) || found
			}
		case map[string]any:
			fields := jsonFields(t)
			for _, k := range slices.Sorted(maps.Keys(v)) {
				if f := fields[k]; f != nil {
					found = walk(path+"."+k, k, f, v[k]) || found
				} else if t.Kind() == reflect.Map {
					found = walk(path+"."+k, k, t.Elem(), v[k]) || found
				}
			}
		}
		if found {
			return true
		}
		text, _ := json.Marshal(v) // v came from JSON
		if err := json.Unmarshal(text, reflect.New(t).Interface()); err != nil {
			out = append(out, typeProblem(doc, strings.TrimPrefix(path, "."), key, v, err))
			return true
		}
		return false
	}
	var tree any
	if json.Unmarshal(data, &tree) != nil || !walk("", "", reflect.TypeOf(target), tree) {
		out = append(out, Problem{Text: strings.TrimPrefix(err.Error(), "json: ")})
	}
	return out
}

// typeProblem describes why the decoder rejected the value v at path. If a string was expected, it suggests quotes,
// because the usual cause is an unquoted number, or a word that YAML 1.1 reads as a boolean (yes, no, on, off, y, n).
func typeProblem(doc manifest.Object, path, key string, v any, err error) Problem {
	line, written := doc.Find(path)
	p := Problem{Field: path, Line: line, Text: strings.TrimPrefix(err.Error(), "json: ")}
	var wrong *json.UnmarshalTypeError
	if !errors.As(err, &wrong) {
		return p
	}
	found := ""
	yamlType := ""
	switch v := v.(type) {
	case []any:
		found = "a list"
	case map[string]any:
		found = "a map"
	case string:
		found = strconv.Quote(v)
	case bool:
		found = cmp.Or(written, fmt.Sprint(v))
		yamlType = "boolean"
	default:
		found = cmp.Or(written, fmt.Sprint(v))
		yamlType = "number"
	}
	if yamlType != "" && typeName(wrong.Type) == "a string" {
		if key != "" {
			key += ": "
		}
		p.Text = fmt.Sprintf("found %s, which YAML reads as a %s, allowed: a string; write %s%q", found, yamlType, key,
			found)
		return p
	}
	allowed := typeName(wrong.Type)
	if path == "" {
		allowed = "an object with apiVersion, kind and metadata"
	}
	p.Text = fmt.Sprintf("found %s, allowed: %s", found, allowed)
	return p
}

// typeName describes the Go type t in YAML terms for error messages, such as "a map" or "a list".
func typeName(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.Struct, reflect.Map:
		return "a map"
	case reflect.Slice:
		if t.Elem().Kind() != reflect.Uint8 { // bytes are written in base64
			return "a list"
		}
	case reflect.Int, reflect.Int32, reflect.Int64, reflect.Uint8, reflect.Uint16, reflect.Uint32:
		return fmt.Sprintf("a whole number of %d bits", t.Bits())
	}
	return "a string"
}

// requiredFields returns a Problem for each required spec field that the manifest of a custom resource, such as an
// Egress, lacks. It inspects the raw JSON data, because in a decoded object a missing field looks like an empty field.
func requiredFields(info *kindInfo, data []byte, doc manifest.Object) []Problem {
	required := map[Kind][]string{KindEgress: {"appliedTo"},
		KindExternalIPPool: {"ipRanges", "nodeSelector"}, KindIPPool: {"ipRanges"},
		KindClusterNetworkPolicy: {"tier", "priority", "subject"}}[info.kind]
	if len(required) == 0 {
		return nil
	}
	var o struct {
		Spec map[string]json.RawMessage `json:"spec"`
	}
	// It cannot fail: the same data was decoded before.
	_ = json.Unmarshal(data, &o)
	var out []Problem
	for _, f := range required {
		if _, ok := o.Spec[f]; !ok {
			out = append(out, Problem{Field: "spec." + f, Text: "is required", Line: lineOf(doc, "spec")})
		}
	}
	if info.kind == KindClusterNetworkPolicy {
		out = append(out, missingPodSelectors(data, doc)...)
	}
	return out
}

// lineOf returns the line number of the field at path, or of its nearest parent if the field is missing.
func lineOf(doc manifest.Object, path string) int {
	line, _ := doc.Find(path)
	return line
}
