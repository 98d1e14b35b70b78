// Package manifest parses a file of Kubernetes manifests into JSON objects, as kubectl does and with the same decoders.
// All code that accepts manifests uses it. Start with Read.
//
//	bytes ─text.go─▶ UTF-8 ─▶ documents ─┬─ YAML ──────────┬─▶ JSON ─▶ items of lists ─▶ Objects
//	                                     └─ stream of JSON ┘
package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	kjson "sigs.k8s.io/json"
	sigsyaml "sigs.k8s.io/yaml"
)

// Object is one manifest from a file: a whole document, or an item of a list.
type Object struct {
	// JSON may be any JSON value. The code that decodes it reports an error if it is not an object.
	JSON []byte
	doc  *document
	item string // the path within the document, such as .items[0]; "" for the whole document
}

// Document returns the number of the document that contains o. The first document of a file is number 1.
func (o Object) Document() int { return o.doc.number }

// InList reports whether the object is an item of a list.
func (o Object) InList() bool { return o.item != "" }

// Problem is an error or a warning, with its position in the file.
type Problem struct {
	Document, Line int
	Text           string
	// Limit is set if the input only exceeds a limit, such as MaxDepth, rather than being malformed.
	Limit bool
	// isMissingSeparator is set for the warning that two objects are in one document.
	isMissingSeparator bool
}

// File is the result of Read. A document with an error contributes no objects, but the other documents still do.
type File struct {
	Objects          []Object
	Errors, Warnings []Problem
	aliased          int // the expanded size of the aliases so far, in bytes
}

// Read parses data as YAML documents or streams of JSON values, in UTF-8 or UTF-16. Lists are flattened into their
// items.
func Read(data []byte) *File {
	f := &File{}
	if len(data) > MaxBytes {
		f.Errors = []Problem{{Document: 1, Line: 1, Text: ErrTooLarge.Error(), Limit: true}}
		return f
	}
	for _, d := range splitDocuments(Text(data)) {
		if len(f.Errors) >= maxErrors {
			break
		}
		if !f.readJSON(d) {
			f.readYAML(d)
		}
	}
	return f
}

func (f *File) fail(d *document, line int, format string, a ...any) {
	f.Errors = append(f.Errors, Problem{Document: d.number, Line: d.line + line, Text: fmt.Sprintf(format, a...)})
}

func (f *File) failLimit(d *document, line int, format string, limit int) {
	text := fmt.Sprintf(format, limit)
	f.Errors = append(f.Errors, Problem{Document: d.number, Line: d.line + line, Text: text, Limit: true})
}

func (f *File) warn(d *document, line int, format string, a ...any) {
	f.Warnings = append(f.Warnings, Problem{Document: d.number, Line: d.line + line, Text: fmt.Sprintf(format, a...)})
}

// readJSON parses the document d as a stream of JSON values, and adds its objects and errors to f. It returns false if
// the document does not start with a valid JSON object or array. The caller then tries YAML, whose flow style also
// starts with a bracket.
func (f *File) readJSON(d *document) bool {
	start := contentOffset(d.text)
	if c := d.text[start]; c != '{' && c != '[' {
		return false
	}
	text, line := d.text[start:], d.line+countLines(d.text[:start])
	stream := json.NewDecoder(bytes.NewReader(text))
	for done := 0; len(f.Errors) < maxErrors; {
		var value json.RawMessage
		err := stream.Decode(&value)
		var syntax *json.SyntaxError
		switch {
		case errors.Is(err, io.EOF), err != nil && contentOffset(text[done:]) < 0:
			return true
		case err != nil && done == 0:
			return false
		case err != nil:
			// Parse the value again to find the error's position, because the decoder's offsets omit white space.
			end := len(bytes.TrimRight(text[done:], " \t\n"))
			if errors.As(json.Unmarshal(text[done:], &value), &syntax) {
				end = min(end, int(syntax.Offset))
			}
			f.fail(d, line-d.line+countLines(text[done:done+end])+1, "not JSON: %v", err)
			return true
		}
		end := int(stream.InputOffset())
		begin := end - len(value)
		line += countLines(text[done:begin])
		f.addJSON(&document{number: d.number, line: line, text: text[begin:end]})
		line += countLines(value)
		done = end
	}
	return true
}

// addJSON adds the objects in the document d, which is one JSON value, to f. If a key is duplicated, addJSON warns and
// keeps the last value, as is done for YAML. It also rewrites numbers such as 80.0 as integers.
func (f *File) addJSON(d *document) {
	if f.exceedsDepth(d, d.text) {
		return
	}
	first := len(f.Objects)
	f.add(Object{JSON: d.text, doc: d})
	for i := first; i < len(f.Objects); i++ {
		o := &f.Objects[i]
		var tree any
		duplicates, err := kjson.UnmarshalStrict(o.JSON, &tree, kjson.DisallowDuplicateFields)
		if err != nil || (len(duplicates) == 0 && !hasFloat(tree)) {
			continue
		}
		for _, e := range duplicates {
			if field, ok := errors.AsType[kjson.FieldError](e); ok {
				line, _ := o.Find(field.FieldPath())
				f.warn(d, line-d.line, duplicateKeyFormat, field.FieldPath())
			}
		}
		o.JSON, _ = json.Marshal(tree) // it came from JSON
	}
}

// hasFloat reports whether the decoded JSON v contains a number that was written with a decimal point or an exponent.
// Such JSON is encoded again, so that 80.0 is accepted as a port.
func hasFloat(v any) bool {
	switch v := v.(type) {
	case map[string]any:
		return slices.ContainsFunc(slices.Collect(maps.Values(v)), hasFloat)
	case []any:
		return slices.ContainsFunc(v, hasFloat)
	}
	_, ok := v.(float64)
	return ok
}

const duplicateKeyFormat = "the key %q is given twice: the last one counts"

func (f *File) readYAML(d *document) {
	if f.exceedsAliasLimit(d) {
		return
	}
	data, err := sigsyaml.YAMLToJSONStrict(d.text)
	if err != nil {
		if data, err = sigsyaml.YAMLToJSON(d.text); err == nil {
			f.warnDuplicateKeys(d, d.tree())
		}
	}
	// If the first value is in brackets or is indented, the decoder silently ignores the text after it.
	if err == nil && startsBracketedOrIndented(d.text) {
		d.tree()
		err = d.parseErr
	}
	switch {
	case err != nil:
		f.addYAMLError(d, err)
	case !f.exceedsDepth(d, data):
		f.add(Object{JSON: data, doc: d})
	}
}

// startsBracketedOrIndented reports whether the first YAML value in text starts with a bracket or is not at the start
// of its line. The text must contain more than white space and comments.
func startsBracketedOrIndented(text []byte) bool {
	start := contentOffset(text)
	bracketed := text[start] == '{' || text[start] == '['
	indented := start > 0 && text[start-1] != '\n'
	return bracketed || indented
}

var yamlLine = regexp.MustCompile(`line (\d+)`)

// addYAMLError records an error of the YAML parser for the document d. It makes the error's line number relative to the
// file instead of the document, and adds a hint for common mistakes.
func (f *File) addYAMLError(d *document, err error) {
	text := strings.TrimPrefix(strings.TrimPrefix(err.Error(), "error converting YAML to JSON: "), "yaml: ")
	line := 1
	if m := yamlLine.FindStringSubmatchIndex(text); m != nil {
		line, _ = strconv.Atoi(text[m[2]:m[3]]) // digits
		line = max(1, min(line, countLines(d.text)+1))
		text = text[:m[2]] + strconv.Itoa(d.line+line) + text[m[3]:]
	}
	text = strings.Join(strings.Fields(text), " ")
	switch {
	case strings.Contains(text, "exceeded max depth"):
		f.failLimit(d, line, tooDeepFormat, MaxDepth)
		return
	case bytes.Contains(d.text, []byte("{{")) && template.Match(d.text):
		text += "; this is a template: render it first, as helm template does"
	case fence.Match(d.text):
		text += "; remove the lines with ``` that Markdown puts around code"
	case bytes.ContainsRune(d.text, '\u00a0'):
		at := d.line + countLines(d.text[:bytes.IndexRune(d.text, '\u00a0')]) + 1
		text += fmt.Sprintf("; line %d has a no-break space (U+00A0), which is not a space in YAML", at)
	case slashComment.Match(d.text):
		text += "; neither JSON nor YAML has comments that start with // or /*"
	case strings.Contains(text, "cannot start any token") && bytes.ContainsRune(d.text, '\t'):
		text += "; a tab indents nothing in YAML, write spaces"
	case strings.Contains(text, "did not find expected <document start>") && twoFlowObjects.Match(d.text):
		text += "; is a line --- missing between two objects?"
	}
	f.fail(d, line, "not YAML: %s", text)
}

var template = regexp.MustCompile(`\{\{-?\s*(\.[A-Z]|if |include |range |with )`)

// twoFlowObjects matches two objects in braces that each start a line.
var twoFlowObjects = regexp.MustCompile(`(?ms)^\{.*^\{`)

// These match Markdown code fences and // or /* comments, which are common in text copied from a web page or an
// editor's settings.
var (
	fence        = regexp.MustCompile("(?m)^```")
	slashComment = regexp.MustCompile(`(?m)\A\s*/[/*]|\A\s*[{\[](?s:.*)^\s*/[/*]`)
)

// listHeader has the fields that distinguish a list from a single object.
type listHeader struct {
	APIVersion string          `json:"apiVersion"`
	Kind       string          `json:"kind"`
	Items      json.RawMessage `json:"items"`
}

// add appends o to f.Objects or, if o is a list, appends its items. The items of a typed list, such as a PodList,
// inherit their kind from the list.
func (f *File) add(o Object) {
	var list listHeader
	var items []json.RawMessage
	switch {
	case string(o.JSON) == "null":
		return
	case o.JSON[0] == '[' && o.item == "" && json.Unmarshal(o.JSON, &items) == nil && len(items) > 0 &&
		items[0][0] == '{':
		for i, item := range items {
			f.add(Object{JSON: item, doc: o.doc, item: fmt.Sprintf("[%d]", i)})
		}
		return
	case !bytes.Contains(o.JSON, []byte(`"items"`)), kjson.UnmarshalCaseSensitivePreserveInts(o.JSON, &list) != nil,
		list.Items == nil, list.Kind != "" && !strings.HasSuffix(list.Kind, "List"),
		json.Unmarshal(list.Items, &items) != nil:
		f.Objects = append(f.Objects, o)
		return
	}
	for i, item := range items {
		f.add(Object{JSON: list.withTypeMeta(item), doc: o.doc, item: fmt.Sprintf("%s.items[%d]", o.item, i)})
	}
}

// withTypeMeta returns item with a missing kind or apiVersion filled in from the list.
func (list *listHeader) withTypeMeta(item []byte) []byte {
	kind := strings.TrimSuffix(list.Kind, "List")
	var fields map[string]json.RawMessage
	if kind == "" || json.Unmarshal(item, &fields) != nil || fields == nil {
		return item
	}
	for _, field := range [][2]string{{"kind", kind}, {"apiVersion", list.APIVersion}} {
		if has := string(fields[field[0]]); has == "" || has == `""` || has == "null" {
			fields[field[0]], _ = json.Marshal(field[1]) // a string
		}
	}
	item, _ = json.Marshal(fields) // it came from JSON
	return item
}
