package main

import (
	"go/token"
	"go/types"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

// compareGoAPI returns the changes since a release that would keep a user's Go program from compiling.
//
// Released signatures expose internal types. Users cannot name such a type, so the type may move or be renamed. Users
// can still use its fields and methods. However, apidiff identifies a type of another package by its name alone. So
// compareGoAPI temporarily gives each exposed type the same name in both versions, and compares the type's members
// separately.
func compareGoAPI(released, current *module) (breaks []string) {
	pairs := exposedTypes(released, current)
	var names renamer
	defer names.undo()
	for _, pair := range pairs {
		if isInternal(pair.current.Pkg()) {
			names.rename(pair.current, pair.released.Pkg(), pair.released.Name())
		} else {
			names.rename(pair.released, pair.current.Pkg(), pair.current.Name())
		}
	}
	for _, change := range incompatible(apidiff.ModuleChanges(released.importable(), current.importable())) {
		breaks = append(breaks, "Go API "+change)
	}
	for _, pair := range pairs {
		breaks = append(breaks, compareMembers(pair)...)
	}
	return breaks
}

// compareMembers returns the incompatible changes between the released and the current version of a type, such as
// removed fields or methods. To get them from apidiff, it puts each version into a package of its own.
func compareMembers(pair typePair) (breaks []string) {
	var names renamer
	defer names.undo()
	prefix := "Go API of " + pair.released.Pkg().Path() + ": "
	name := pair.released.Name()
	if !token.IsExported(name) {
		name = "Unexported_" + name // apidiff skips other names
	}
	packageOf := func(object *types.TypeName) *types.Package {
		p := types.NewPackage("exposed", "exposed")
		names.rename(object, p, name)
		p.Scope().Insert(object)
		return p
	}
	for _, change := range incompatible(apidiff.Changes(packageOf(pair.released), packageOf(pair.current))) {
		breaks = append(breaks, prefix+change)
	}
	return breaks
}

func incompatible(report apidiff.Report) (messages []string) {
	for _, change := range report.Changes {
		if !change.Compatible {
			messages = append(messages, change.Message)
		}
	}
	return messages
}

// renamer temporarily changes the package and name of types.TypeName objects. Its undo method restores the originals.
type renamer struct {
	originals map[*types.TypeName]types.TypeName
}

// rename moves the given type name to package p and changes its name. It does nothing if this renamer has already
// renamed that object.
func (r *renamer) rename(object *types.TypeName, p *types.Package, name string) {
	if _, done := r.originals[object]; done {
		return
	}
	if r.originals == nil {
		r.originals = map[*types.TypeName]types.TypeName{}
	}
	r.originals[object] = *object
	*object = *types.NewTypeName(object.Pos(), p, name, object.Type())
}

func (r *renamer) undo() {
	for object, original := range r.originals {
		*object = original
	}
}

func isInternal(p *types.Package) bool {
	return slices.Contains(strings.Split(p.Path(), "/"), "internal")
}

// importable returns the packages that other modules can import.
func (m *module) importable() *apidiff.Module {
	isHidden := func(p *types.Package) bool { return p.Name() == "main" || isInternal(p) }
	return &apidiff.Module{Path: "towtank", Packages: slices.DeleteFunc(slices.Clone(m.packages), isHidden)}
}
