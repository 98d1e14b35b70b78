package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"

	"golang.org/x/tools/cover"
)

// function is a function declaration with its statement coverage.
type function struct {
	file, name          string // the name of a method is Type.Method
	firstLine, lastLine int    // lines
	statements, reached int
}

// functionsIn lists the functions that a Go file declares, without their coverage. root is the module's directory, and
// the file's path is relative to it.
func functionsIn(root, file string) ([]function, error) {
	set := token.NewFileSet()
	parsed, err := parser.ParseFile(set, filepath.Join(root, file), nil, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var out []function
	for _, d := range parsed.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		name := f.Name.Name
		if f.Recv != nil {
			receiver, _, _ := strings.Cut(types.ExprString(f.Recv.List[0].Type), "[")
			name = strings.TrimPrefix(receiver, "*") + "." + name
		}
		out = append(out, function{file: file, name: name, firstLine: set.Position(f.Pos()).Line,
			lastLine: set.Position(f.End()).Line})
	}
	return out, nil
}

// coverageByFunction adds up the coverage profiles for each function. It omits functions without statements.
func coverageByFunction(root string, profiles []*cover.Profile) ([]function, error) {
	var out []function
	for _, p := range profiles {
		some, err := functionsIn(root, strings.TrimPrefix(p.FileName, "towtank/"))
		if err != nil {
			return nil, err
		}
		for _, f := range some {
			for _, b := range p.Blocks {
				if b.StartLine < f.firstLine || b.EndLine > f.lastLine {
					continue
				}
				f.statements += b.NumStmt
				if b.Count > 0 {
					f.reached += b.NumStmt
				}
			}
			if f.statements > 0 {
				out = append(out, f)
			}
		}
	}
	return out, nil
}
