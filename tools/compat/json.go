package main

import (
	"cmp"
	"go/ast"
	"go/types"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"towtank/agent/config/settings"
)

// jsonStruct describes the JSON encoding of a struct that has JSON tags. Such structs define the settings, statuses,
// state.json, --json output, run records and the CNI plugin's requests.
type jsonStruct struct {
	name string   // PACKAGE.TYPE, or only the package for an anonymous struct
	keys []string // each as "KEY (JSON TYPE)"
}

// jsonStructs returns all structs in the module that have a JSON tag.
func (m *module) jsonStructs() (all []jsonStruct) {
	names := map[ast.Expr]string{}
	add := func(p *types.Package, e ast.Expr) {
		if t := m.info.Types[e].Type; t != nil {
			if s, ok := t.Underlying().(*types.Struct); ok {
				if keys, tagged := jsonKeys(s); tagged {
					all = append(all, jsonStruct{p.Path() + names[e], keys})
				}
			}
		}
	}
	m.inspect(func(p *types.Package, n ast.Node) {
		switch n := n.(type) {
		case *ast.TypeSpec:
			names[n.Type] = "." + n.Name.Name
			if _, generic := n.Type.(*ast.IndexExpr); generic { // the type argument decides the types of the keys
				add(p, n.Type)
			}
		case *ast.StructType:
			add(p, n)
		}
	})
	return all
}

// jsonKeys returns the keys that encoding/json writes for s, each with its JSON type. tagged reports whether any direct
// field of s has a JSON tag.
func jsonKeys(s *types.Struct) (keys []string, tagged bool) {
	for i := range s.NumFields() {
		f := s.Field(i)
		tag, has := reflect.StructTag(s.Tag(i)).Lookup("json")
		name, _, _ := strings.Cut(tag, ",")
		tagged = tagged || has
		if inner, ok := pointee(f.Type()).Underlying().(*types.Struct); ok && f.Embedded() && name == "" {
			more, _ := jsonKeys(inner)
			keys = append(keys, more...)
		} else if f.Exported() && tag != "-" {
			keys = append(keys, cmp.Or(name, f.Name())+" ("+jsonType(f.Type())+")")
		}
	}
	return keys, tagged
}

func pointee(t types.Type) types.Type {
	if p, ok := t.Underlying().(*types.Pointer); ok {
		return p.Elem()
	}
	return t
}

// jsonType describes the kind of JSON value to which t is encoded.
func jsonType(t types.Type) string {
	t = pointee(t)
	if marshal, _, _ := types.LookupFieldOrMethod(t, true, nil, "MarshalJSON"); marshal != nil {
		withoutPackage := func(*types.Package) string { return "" }
		return "as " + types.TypeString(types.Unalias(t), withoutPackage) + " writes it"
	}
	if marshal, _, _ := types.LookupFieldOrMethod(t, true, nil, "MarshalText"); marshal != nil {
		return "string"
	}
	switch u := t.Underlying().(type) {
	case *types.Basic:
		if u.Info()&types.IsNumeric != 0 {
			return "number"
		}
		return u.Name()
	case *types.Slice:
		return "list of " + jsonType(u.Elem())
	case *types.Array:
		return "list of " + jsonType(u.Elem())
	case *types.Interface:
		return "any"
	}
	return "object"
}

// compareJSON returns a message for each JSON key of a released struct that has since been removed or has changed its
// type. Structs are matched by name. If a released struct is anonymous, or no current struct has its name, the match is
// the current struct with the most keys in common.
func compareJSON(released, current []jsonStruct) (breaks []string) {
	for _, r := range released {
		candidates := slices.DeleteFunc(slices.Clone(current), func(c jsonStruct) bool { return c.name != r.name })
		if len(candidates) == 0 || !strings.Contains(r.name, ".") {
			candidates = current
		}
		lacking := r.keys
		for _, c := range candidates {
			if rest := subtract(r.keys, c.keys); len(rest) < len(lacking) {
				lacking = rest
			}
		}
		for _, key := range lacking {
			if !isAcceptedSetting(r.name, key) {
				breaks = append(breaks, "JSON key "+key+" of "+r.name+": removed or changed")
			}
		}
	}
	return breaks
}

// isAcceptedSetting reports whether the key of a released struct is a setting that the agent still accepts. The table
// of settings defines the keys of a settings file, and no struct does.
func isAcceptedSetting(structName, key string) bool {
	name, _, _ := strings.Cut(key, " ")
	isKnown := settings.Lookup(name) != nil || settings.IsRetired(name)
	return isKnown && settingsStructs.MatchString(structName)
}

// settingsStructs matches the names of the structs in which a release has its settings.
var settingsStructs = regexp.MustCompile(`(Settings|/settings|/settings\.File|/config\.Config)$`)
