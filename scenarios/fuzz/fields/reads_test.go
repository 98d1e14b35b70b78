package fields

import (
	"cmp"
	"encoding/json"
	"go/ast"
	"go/constant"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// readers are the packages from which the search for read fields starts: the agent's loop and the controller's two
// parts. The search includes the agent's packages that they import.
var readers = []string{"towtank/agent", "towtank/agent/pools", "towtank/agent/groups"}

// reads records which parts of API objects some Go code mentions.
type reads struct {
	fields map[*types.Var]bool
	// All kinds share the type of their metadata, so the names of its fields are recorded by kind.
	metadata map[*types.Named]map[string]bool
	// keys has the constant keys of labels and annotations, as "labels" or "annotations" and the key.
	keys map[[2]string]bool
}

// add records what the type-checked code reads.
func (r *reads) add(info *types.Info) {
	for _, selection := range info.Selections {
		field, isField := selection.Obj().(*types.Var)
		if !isField {
			continue
		}
		r.fields[field] = true
		object := namedType(selection.Recv())
		if !isKind(object) {
			continue
		}
		if r.metadata[object] == nil {
			r.metadata[object] = map[string]bool{}
		}
		r.metadata[object][field.Name()] = true
	}
	for expr := range info.Types {
		index, isIndex := expr.(*ast.IndexExpr)
		if !isIndex {
			continue
		}
		selector, isSelector := index.X.(*ast.SelectorExpr)
		key := info.Types[index.Index].Value
		if isSelector && key != nil && (selector.Sel.Name == "Labels" || selector.Sel.Name == "Annotations") {
			r.keys[[2]string{strings.ToLower(selector.Sel.Name), constant.StringVal(key)}] = true
		}
	}
}

// isKind reports whether t is the type of an API object.
func isKind(t *types.Named) bool {
	if t == nil {
		return false
	}
	structure, isStruct := t.Underlying().(*types.Struct)
	return isStruct && structure.NumFields() > 1 && structure.Field(1).Name() == "ObjectMeta"
}

// namedType returns t, or the type that t points to, if that is a named type. Otherwise it returns nil.
func namedType(t types.Type) *types.Named {
	if pointer, isPointer := types.Unalias(t).(*types.Pointer); isPointer {
		t = pointer.Elem()
	}
	named, _ := types.Unalias(t).(*types.Named)
	return named
}

// pathsIn returns the paths of the read fields in a value of type t, whose own path is prefix. A field counts if the
// code mentions it and all the fields that lead to it. A label selector is one field, because a library evaluates it.
func (r *reads) pathsIn(t types.Type, prefix string) []string {
	named := namedType(t)
	if named != nil {
		t = named
	}
	if list, isList := t.Underlying().(*types.Slice); isList {
		if inner := r.pathsIn(list.Elem(), prefix+"[]"); inner[0] != prefix+"[]" {
			return inner
		}
	}
	structure, isStruct := t.Underlying().(*types.Struct)
	if !isStruct || named.Obj().Name() == "LabelSelector" {
		return []string{prefix}
	}
	var paths []string
	for i := range structure.NumFields() {
		field := structure.Field(i)
		name, _, _ := strings.Cut(reflect.StructTag(structure.Tag(i)).Get("json"), ",")
		path := strings.TrimPrefix(prefix+"."+name, ".")
		switch {
		case field.Name() == "ObjectMeta":
			only := &reads{fields: maps.Clone(r.fields)}
			for f := range field.Type().Underlying().(*types.Struct).Fields() {
				only.fields[f] = r.metadata[named][f.Name()]
			}
			paths = append(paths, remove(only.pathsIn(field.Type(), path), path)...)
		case name != "" && r.fields[field]:
			paths = append(paths, r.pathsIn(field.Type(), path)...)
		}
	}
	if len(paths) == 0 {
		return []string{prefix}
	}
	return paths
}

func remove(list []string, s string) []string {
	return slices.DeleteFunc(list, func(x string) bool { return x == s })
}

// listedPackage is the part of the output of go list that the search needs.
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// sourceImporter type-checks the agent's packages from their source, and records their reads. It loads all other
// packages from the compiler's output.
type sourceImporter struct {
	fset     *token.FileSet
	listed   map[string]listedPackage
	compiled types.Importer
	checked  map[string]*types.Package
	reads    reads
}

func newSourceImporter(t *testing.T) *sourceImporter {
	args := append([]string{"list", "-export", "-deps", "-json=ImportPath,Dir,Export,GoFiles"}, readers...)
	listing, err := exec.Command("go", args...).Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	s := &sourceImporter{
		fset:    token.NewFileSet(),
		listed:  map[string]listedPackage{},
		checked: map[string]*types.Package{},
		reads: reads{
			fields:   map[*types.Var]bool{},
			metadata: map[*types.Named]map[string]bool{},
			keys:     map[[2]string]bool{},
		},
	}
	for decoder := json.NewDecoder(strings.NewReader(string(listing))); decoder.More(); {
		var p listedPackage
		if err := decoder.Decode(&p); err != nil {
			t.Fatal(err)
		}
		s.listed[p.ImportPath] = p
	}
	s.compiled = importer.ForCompiler(s.fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(s.listed[path].Export)
	})
	return s
}

func (s *sourceImporter) Import(path string) (*types.Package, error) {
	if !strings.HasPrefix(path, "towtank/") {
		return s.compiled.Import(path)
	}
	if p := s.checked[path]; p != nil {
		return p, nil
	}
	var files []*ast.File
	for _, name := range s.listed[path].GoFiles {
		f, err := parser.ParseFile(s.fset, filepath.Join(s.listed[path].Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		if name == "zz_generated.deepcopy.go" { // it mentions every field
			for _, declaration := range f.Decls {
				if function, isFunction := declaration.(*ast.FuncDecl); isFunction {
					function.Body.List = []ast.Stmt{&ast.ForStmt{Body: &ast.BlockStmt{}}}
				}
			}
		}
		files = append(files, f)
	}
	return s.check(path, files)
}

func (s *sourceImporter) check(path string, files []*ast.File) (*types.Package, error) {
	info := &types.Info{
		Selections: map[*ast.SelectorExpr]*types.Selection{},
		Types:      map[ast.Expr]types.TypeAndValue{},
	}
	var failure error
	config := types.Config{Importer: s, Error: func(err error) {
		if !err.(types.Error).Soft { // the emptied deep copies leave unused imports
			failure = cmp.Or(failure, err)
		}
	}}
	s.checked[path], _ = config.Check(path, s.fset, files, info)
	s.reads.add(info)
	return s.checked[path], failure
}

// readFields returns the names of all fields that the checked packages read.
func (s *sourceImporter) readFields() []string {
	var names []string
	for object := range s.reads.metadata {
		for _, path := range s.reads.pathsIn(object, "") {
			names = append(names, object.Obj().Name()+" "+path)
		}
	}
	for key := range s.reads.keys {
		names = append(names, "metadata."+key[0]+"["+key[1]+"]")
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// missingRows returns the read fields that have no row. The key of a label or an annotation needs a row in some kind.
func missingRows(read []string) []string {
	return slices.DeleteFunc(slices.Clone(read), func(name string) bool {
		return slices.ContainsFunc(Table(), func(f Field) bool { return f.Name() == name || f.Path == name })
	})
}

// The table has a row for each field that the agent reads, and for no other field.
func TestTableHasTheReadFields(t *testing.T) {
	s := newSourceImporter(t)
	for _, path := range readers {
		if _, err := s.Import(path); err != nil {
			t.Fatal(err)
		}
	}
	read := s.readFields()
	for _, name := range missingRows(read) {
		t.Errorf("the agent reads %s, which has no row: see README.md", name)
	}
	for _, f := range Table() {
		// A row may also stand for a whole list or structure.
		isRead := func(name string) bool {
			inner, isInner := strings.CutPrefix(name, f.Name())
			return name == f.Path || (isInner && (inner == "" || strings.ContainsAny(inner[:1], ".[")))
		}
		if !slices.ContainsFunc(read, isRead) {
			t.Errorf("%s has a row, but the agent does not read it", f.Name())
		}
	}

	planted, err := parser.ParseFile(s.fset, "planted.go", `package planted
import corev1 "k8s.io/api/core/v1"
func _(s *corev1.Service) bool {
	return s.Spec.Ports[0].AppProtocol == nil && s.Finalizers == nil && s.Labels["example.com/new"] == ""
}`, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.check("planted", []*ast.File{planted}); err != nil {
		t.Fatal(err)
	}
	want := []string{"Service metadata.finalizers", "Service spec.ports[].appProtocol",
		"metadata.labels[example.com/new]"}
	if got := missingRows(s.readFields()); !slices.Equal(got, want) {
		t.Errorf("with three planted reads, the missing rows are %q, want %q", got, want)
	}
}
