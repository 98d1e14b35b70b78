package kube

import (
	"encoding/json"
	"errors"
	"fmt"

	"towtank/internal/ground/reader"
)

// Manifest is an object as it stands in a file. That it is YAML was checked, and the types of its values.
type Manifest struct {
	Fields map[string]any
	File   string
	// InList is set if it is an item of a List.
	InList bool
	// Warnings say with file and line what is doubtful in the file. Its first object has them.
	Warnings []string
	doc      reader.Object
}

// Line returns the line of a field in the file. If the field is missing, it is the line of its nearest parent.
func (m *Manifest) Line(field string) int { return lineOf(m.doc, field) }

// ReadManifests returns the objects of a file, also those of its Lists.
func ReadManifests(data []byte, file string) ([]Manifest, error) {
	f := reader.Read(data)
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

// decode fills in the fields, and refuses values that are not of their types while it is known how they are written.
func (m *Manifest) decode() error {
	var h header
	data := m.doc.JSON
	_ = json.Unmarshal(data, &m.Fields) // what is no map is no header either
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
