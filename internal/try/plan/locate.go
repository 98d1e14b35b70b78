package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Where returns the message prefix "FILE:LINE: " for a field of the object with the given ID. It returns "" if the
// input lacks the object.
func (p *Plan) Where(id, field string) string {
	if file, line := p.Place(id, field); file != "" {
		return fmt.Sprintf("%s:%d: ", file, line)
	}
	return ""
}

// Place returns the file and line of a field of the object with the given ID. It returns "" and 0 if the input lacks
// the object. For an object that was generated from an input object, it returns the position in that input object.
func (p *Plan) Place(id, field string) (file string, line int) {
	for _, id := range []string{id, p.InputIDs[id]} {
		if o := cmp.Or(p.byID[id], p.customObjects[id]); o != nil {
			return o.Manifest.File, o.Manifest.Line(originalField(o, field))
		}
	}
	return "", 0
}

// originalField converts a field path of a simulated object into the matching path of o, the input object from which
// the simulated object was generated. The paths differ only if o is a CronJob, an AdminNetworkPolicy or a
// BaselineAdminNetworkPolicy.
func originalField(o *untyped.Object, field string) string {
	if o.Is(untyped.KindCronJob) && strings.HasPrefix(field, "spec.template") {
		return "spec.jobTemplate." + field
	}
	if rule, rest, found := strings.Cut(field, ".protocols"); found && o.IsAdminPolicy() {
		index, _, _ := strings.Cut(rest, ".")
		return rule + ".ports" + index
	}
	return field
}

// Locate rewrites the validation errors in err so that they point to files and lines of the user's manifests, instead
// of the scenario's generated files. It returns err unchanged if err contains no validation error.
func (p *Plan) Locate(err error) error {
	var found []error
	for _, e := range InvalidObjects(err) {
		found = append(found, p.locateError(*e))
	}
	if len(found) == 0 {
		return err
	}
	return joinFirstErrors(found)
}

// InvalidObjects returns all kube.InvalidErrors that err wraps or joins.
func InvalidObjects(err error) (out []*kube.InvalidError) {
	for _, leaf := range leafErrors(err) {
		if e, ok := leaf.(*kube.InvalidError); ok {
			out = append(out, e)
		}
	}
	return out
}

// leafErrors unwraps err recursively, and returns the errors that wrap no others.
func leafErrors(err error) (out []error) {
	switch e := err.(type) {
	case nil:
		return nil
	case interface{ Unwrap() error }:
		return leafErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, x := range e.Unwrap() {
			out = append(out, leafErrors(x)...)
		}
		return out
	}
	return []error{err}
}

func (p *Plan) locateError(e kube.InvalidError) error {
	id := e.Object
	if p.byID[id] == nil && p.InputIDs[id] == "" {
		id = strings.Replace(id, " ", " default/", 1)
	}
	if of := p.InputIDs[id]; of != "" && p.byID[id] == nil {
		id = of
		e.Object = of
	}
	o := p.byID[id]
	if o == nil {
		i := slices.IndexFunc(p.all, func(o *untyped.Object) bool {
			return o.ID() == id ||
				strings.TrimSpace(o.Kind) == e.Object ||
				// The API server's error omits the kind if the object's apiVersion is not served.
				((o.Key() == e.Object || o.Name == e.Object) && o.Is(untyped.SimulatedKinds...) &&
					o.Text("apiVersion") != kube.Kind(o.Kind).APIVersion())
		})
		if i < 0 {
			return &e
		}
		o = p.all[i]
	}
	e.File, e.Problems = o.Manifest.File, slices.Clone(e.Problems[:min(len(e.Problems), lang.MaxErrors)])
	for i := range e.Problems {
		problem := &e.Problems[i]
		problem.Field = originalField(o, problem.Field)
		problem.Line = o.Manifest.Line(problem.Field)
	}
	return &e
}
