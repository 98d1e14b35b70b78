package kube

import (
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"towtank/lib/escape"
)

// Problem is a validation error in one field of an object.
type Problem struct {
	// Field is the path of the field, such as spec.ports[0].port.
	Field string
	// Text describes the error, usually as "found X, allowed: Y".
	Text string
	// Line is the line number of the field, or 0 if the object did not come from a file.
	Line int
}

// InvalidError lists the reasons why an object was rejected.
type InvalidError struct {
	// File and Document, which counts from 1, locate the object. Both are zero if it did not come from a file.
	File     string
	Document int
	// Object identifies the object as "Kind namespace/name".
	Object   string
	Problems []Problem
}

// Error returns one line for each problem: file:line: Kind namespace/name: field: found …, allowed: ….
func (e *InvalidError) Error() string {
	lines := make([]string, len(e.Problems))
	for i, p := range e.Problems {
		var b strings.Builder
		switch {
		case e.File != "" && p.Line > 0:
			fmt.Fprintf(&b, "%s:%d: ", e.File, p.Line)
		case e.File != "":
			fmt.Fprintf(&b, "%s: document %d: ", e.File, e.Document)
		}
		if e.Object != "" {
			b.WriteString(e.Object + ": ")
		}
		if p.Field != "" {
			b.WriteString(p.Field + ": ")
		}
		b.WriteString(p.Text)
		lines[i] = escape.Line(b.String())
	}
	return strings.Join(lines, "\n")
}

// Status converts e to an API status with the reason Invalid, so that apierrors.IsInvalid(e) is true.
func (e *InvalidError) Status() metav1.Status {
	kind, key, _ := strings.Cut(e.Object, " ")
	gk := schema.GroupKind{Kind: kind}
	if info := kindByName[Kind(kind)]; info != nil {
		gk.Group = info.Group
	}
	_, name := splitKey(key)
	var list field.ErrorList
	for _, p := range e.Problems {
		list = append(list, field.Invalid(field.NewPath(p.Field), "", p.Text))
	}
	return apierrors.NewInvalid(gk, name, list).Status()
}

// problems collects the validation errors of one object.
type problems struct{ list []Problem }

// invalid adds a problem with the text "found X, allowed: Y" for the given field. X is the rejected value. Y is
// allowedFormat, formatted with the remaining arguments as in fmt.Sprintf.
func (p *problems) invalid(field string, value any, allowedFormat string, a ...any) {
	p.addf(field, "found %s, allowed: %s", formatValue(value), fmt.Sprintf(allowedFormat, a...))
}

// addf adds a problem with a free-form text.
func (p *problems) addf(field, format string, a ...any) {
	p.list = append(p.list, Problem{Field: field, Text: fmt.Sprintf(format, a...)})
}

// addFieldErrors adds the errors that Kubernetes' own validation functions returned.
func (p *problems) addFieldErrors(list field.ErrorList) {
	for _, e := range list {
		p.list = append(p.list, Problem{Field: e.Field, Text: e.ErrorBody()})
	}
}

func formatValue(v any) string {
	switch v := v.(type) {
	case string:
		return fmt.Sprintf("%q", v)
	case fmt.Stringer:
		return fmt.Sprintf("%q", v.String())
	}
	return fmt.Sprint(v)
}

// oneOf adds a problem to p unless the value v is one of the allowed values.
func oneOf[T ~string](p *problems, field string, v T, allowed ...T) {
	if slices.Contains(allowed, v) {
		return
	}
	words := make([]string, len(allowed))
	for i, a := range allowed {
		words[i] = string(a)
	}
	p.invalid(field, string(v), "%s", strings.Join(words, ", "))
}
