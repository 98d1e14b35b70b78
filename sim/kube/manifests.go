package kube

import (
	"encoding/json"
	"errors"
	"fmt"

	"towtank/lib/manifest"
)

// Manifest is an object as written in a file, without defaults. It has not been validated as the API server would do.
// ReadManifests checks only the YAML syntax, the size of the object and the types of its values.
type Manifest struct {
	Fields map[string]any
	File   string
	// InList is set if the object is an item of a List.
	InList bool
	// Warnings are the warnings for the whole file, each with file name and line. Only the file's first object has
	// them.
	Warnings []string
	doc      manifest.Object
}

// Line returns the line number of the field with the given path. If the field is missing, it returns the line of the
// nearest parent field.
func (m *Manifest) Line(field string) int { return lineOf(m.doc, field) }

// ReadManifests parses the YAML text data and returns its objects, including the items of Lists. The file name is used
// in messages.
func ReadManifests(data []byte, file string) ([]Manifest, error) {
	f := manifest.Read(data)
	errs := documentErrors(f, file)
	var out []Manifest
	for _, doc := range f.Objects {
		m := Manifest{File: file, InList: doc.InList(), doc: doc}
		if err := m.decode(); err != nil {
			errs = append(errs, err)
		}
		if len(m.Fields) > 0 {
			out = append(out, m)
		}
	}
	for _, w := range f.Warnings {
		if len(out) > 0 {
			out[0].Warnings = append(out[0].Warnings, fmt.Sprintf("%s:%d: %s", file, w.Line, w.Text))
		}
	}
	return out, errors.Join(errs...)
}

// decode fills m.Fields from the parsed document. It returns an error if the object is too large, or if a value has the
// wrong type. Types are checked this early because the error messages quote the original YAML text.
func (m *Manifest) decode() error {
	var h header
	data := m.doc.JSON
	_ = json.Unmarshal(data, &m.Fields) // if data is not a map, decoding the header fails below
	err := json.Unmarshal(data, &h)
	if p := m.checkSize(); p != nil {
		return &InvalidError{File: m.File, Document: m.doc.Document(), Object: h.describe(), Problems: []Problem{*p}}
	}
	if err == nil {
		err = json.Unmarshal(data, h.decodeTarget())
	}
	if err == nil {
		return nil
	}
	return &InvalidError{File: m.File, Document: m.doc.Document(), Object: h.describe(),
		Problems: typeProblems(h.decodeTarget(), m.doc, data, err)}
}
