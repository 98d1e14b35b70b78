// Package fields lists the fields of API objects that the agent and the controller read, with values for each. The
// generator of towtank fuzz creates the objects of some Scenes, and then gives their fields these values, one after
// another. See README.md, and start with Field and Scenes.
package fields

import (
	"slices"
	"strings"
)

// Field is one row of the table: a field of one kind of object, and how seeds change it. A row has Values, Steps,
// ChangedBy or Exempt.
type Field struct {
	Kind string
	// Path is the field's name in JSON, such as spec.ports[].port or metadata.labels[k8s-app].
	Path string

	// Of names the objects of the Scene that may get the values. The default is the first object of the kind.
	Of []string
	// Values are YAML, and may contain the variables of a Cluster. The value null removes the field.
	Values []string
	// At is the path that a value replaces, if that is not Path. In this path, [] stands for one random element. If At
	// is Merged, each value is a merge patch for the whole object.
	At string
	// With is a merge patch that makes the values valid, or makes them affect packets.
	With string
	// Steps are commands of the scenario language that change the field. They run one after another.
	Steps []string
	// Immutable is set if the API server rejects an update, so the object is deleted and created again.
	Immutable bool
	// Undone is set if some values would hide the effect of other fields, so the object gets its former content back.
	Undone bool

	// ChangedBy names the component or the part of the generator that changes a field without Values or Steps.
	ChangedBy string
	// Exempt, if set, is the reason why generated scenarios need not change the field and then test a connection.
	Exempt string
}

// Merged is the value of Field.At for values that are merge patches.
const Merged = "."

// Name returns the kind and the path, which identify the row.
func (f *Field) Name() string { return f.Kind + " " + f.Path }

// Scene is a set of objects that belong together, and the fields that the generator changes in them. Changes in
// different Scenes concern different connections, so one settle serves a change in each Scene.
type Scene struct {
	// Objects are manifests in the order of their creation. They may contain the variables of a Cluster.
	Objects []string
	Fields  []Field
}

// Scenes lists all Scenes.
var Scenes = []*Scene{Services, Egresses, Pods, Policies, ClusterPolicies, IPPools}

// Table returns all rows.
func Table() []Field {
	table := slices.Concat(indirect, exempt)
	for _, s := range Scenes {
		table = append(table, s.Fields...)
	}
	return table
}

// ofKind returns the rows with their Kind set.
func ofKind(kind string, rows ...Field) []Field {
	for i := range rows {
		rows[i].Kind = kind
	}
	return rows
}

// each returns a copy of row for each of the paths, which are separated by white space.
func each(row Field, paths string) []Field {
	var rows []Field
	for path := range strings.FieldsSeq(paths) {
		row.Path = path
		rows = append(rows, row)
	}
	return rows
}

// list returns its arguments. It keeps the rows short.
func list(items ...string) []string { return items }

// exemptIn returns an exempt row for each of the paths in each of the kinds. Both are separated by white space.
func exemptIn(kinds, paths, reason string) []Field {
	var rows []Field
	for kind := range strings.FieldsSeq(kinds) {
		rows = append(rows, each(Field{Kind: kind, Exempt: reason}, paths)...)
	}
	return rows
}
