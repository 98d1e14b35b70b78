package main

import (
	"go/types"
	"slices"
)

// typePair holds two versions of one type: the type in a release, and the type that the working tree's API has in its
// place.
type typePair struct {
	released *types.TypeName
	current  *types.TypeName
}

// exposedTypes returns the internal types that users can reach through exported names, for example as a function's
// result. Each pair has the released and the current version of a type. A type is included if either version is in an
// internal package.
func exposedTypes(released, current *module) []typePair {
	w := &apiWalker{module: released, visited: map[*types.TypeName]bool{}}
	currentPackages := map[string]*types.Package{}
	for _, p := range current.importable().Packages {
		currentPackages[p.Path()] = p
	}
	for _, p := range released.importable().Packages {
		counterpart := currentPackages[p.Path()]
		if counterpart == nil {
			continue
		}
		for _, name := range p.Scope().Names() {
			w.walkObject(p.Scope().Lookup(name), counterpart.Scope().Lookup(name))
		}
	}
	return w.pairs
}

// apiWalker traverses the APIs of a release and of the working tree in parallel, and collects the exposed internal
// types. It does not descend where the APIs differ, because apidiff reports such differences.
type apiWalker struct {
	module  *module // the release
	visited map[*types.TypeName]bool
	pairs   []typePair
}

// walkObject walks the types of the released and the current version of a declaration, field or method. It skips an
// object that is unexported, or whose current version is nil because it was removed.
func (w *apiWalker) walkObject(released, current types.Object) {
	if released.Exported() && current != nil {
		w.walk(released.Type(), current.Type())
	}
}

func (w *apiWalker) walk(released, current types.Type) {
	current = types.Unalias(current)
	switch released := types.Unalias(released).(type) {
	case *types.Named:
		if current, ok := current.(*types.Named); ok {
			w.walkNamed(released, current)
		}
	case *types.Signature:
		if current, ok := current.(*types.Signature); ok {
			w.walkTuple(released.Params(), current.Params())
			w.walkTuple(released.Results(), current.Results())
		}
	case *types.Map:
		if current, ok := current.(*types.Map); ok {
			w.walk(released.Key(), current.Key())
			w.walk(released.Elem(), current.Elem())
		}
	case container:
		if current, ok := current.(container); ok {
			w.walk(released.Elem(), current.Elem())
		}
	case *types.Struct, *types.Interface:
		w.walkMembers(released, current)
	}
}

// container is a pointer, a slice, an array or a channel.
type container interface{ Elem() types.Type }

func (w *apiWalker) walkTuple(released, current *types.Tuple) {
	for i := range min(released.Len(), current.Len()) {
		w.walk(released.At(i).Type(), current.At(i).Type())
	}
}

func (w *apiWalker) walkNamed(released, current *types.Named) {
	for i := range min(released.TypeArgs().Len(), current.TypeArgs().Len()) {
		w.walk(released.TypeArgs().At(i), current.TypeArgs().At(i))
	}
	pair := typePair{released: released.Obj(), current: current.Obj()}
	isOurs := slices.Contains(w.module.packages, pair.released.Pkg())
	if !isOurs || w.visited[pair.released] || pair.current.Pkg() == nil {
		return
	}
	w.visited[pair.released] = true
	if isInternal(pair.released.Pkg()) || isInternal(pair.current.Pkg()) {
		w.pairs = append(w.pairs, pair)
	}
	w.walkMembers(released.Origin(), current.Origin())
	w.walk(released.Origin().Underlying(), current.Origin().Underlying())
}

// walkMembers walks the fields and methods of a type, including those that it gets by embedding.
func (w *apiWalker) walkMembers(released, current types.Type) {
	for _, member := range members(released, map[types.Type]bool{}) {
		counterpart, _, _ := types.LookupFieldOrMethod(current, true, nil, member.Name())
		w.walkObject(member, counterpart)
	}
}

// members returns the fields and methods that can be selected on a variable of type t, including promoted ones.
func members(t types.Type, seen map[types.Type]bool) (found []types.Object) {
	if seen[t] {
		return nil
	}
	seen[t] = true
	var candidates []types.Object
	if named, ok := types.Unalias(t).(*types.Named); ok {
		for method := range named.Methods() {
			candidates = append(candidates, method)
		}
	}
	switch underlying := t.Underlying().(type) {
	case *types.Interface:
		for method := range underlying.Methods() {
			candidates = append(candidates, method)
		}
	case *types.Struct:
		for field := range underlying.Fields() {
			candidates = append(candidates, field)
			if field.Embedded() {
				candidates = append(candidates, members(pointee(field.Type()), seen)...)
			}
		}
	}
	for _, candidate := range candidates {
		if member, _, _ := types.LookupFieldOrMethod(t, true, nil, candidate.Name()); member != nil {
			found = append(found, member)
		}
	}
	return found
}
