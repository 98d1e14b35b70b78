package main

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"slices"
)

// module is the type-checked source of a release or of the working tree, without tests.
type module struct {
	packages []*types.Package
	files    map[*types.Package][]*ast.File
	info     *types.Info
}

// listedPackage is one package in the output of go list -json.
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
	Module                  struct{ Main bool }
}

// goList runs go list with the given arguments in the directory dir, and returns the listed packages.
func goList(dir string, args ...string) (packages []listedPackage, err error) {
	args = append([]string{"list", "-json=ImportPath,Dir,Export,GoFiles,Module"}, args...)
	out, err := run(dir, "go", args...)
	for d := json.NewDecoder(bytes.NewReader(out)); err == nil && d.More(); {
		var p listedPackage
		err = d.Decode(&p)
		packages = append(packages, p)
	}
	return packages, err
}

// load parses and type-checks the module in the given directory. It does not use go/packages, because that library
// would first compile the whole module, which takes minutes for a release. Only the dependencies are loaded from
// compiler export data, which is in the build cache.
func load(tree string) (*module, error) {
	all, err := goList(tree, "-deps", "./...") // in dependency order
	if err != nil {
		return nil, err
	}
	args := []string{"-export"}
	for _, p := range all {
		if !p.Module.Main {
			args = append(args, p.ImportPath)
		}
	}
	compiled, err := goList(tree, args...)
	if err != nil {
		return nil, err
	}
	fset := token.NewFileSet()
	imports := sourceImporter{fromSource: map[string]*types.Package{}}
	imports.compiled = importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) {
		i := slices.IndexFunc(compiled, func(p listedPackage) bool { return p.ImportPath == path })
		return os.Open(compiled[i].Export)
	})
	m := &module{files: map[*types.Package][]*ast.File{}, info: &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}}
	for _, p := range all {
		if !p.Module.Main || len(p.GoFiles) == 0 {
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			f, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				return nil, err
			}
			files = append(files, f)
		}
		pkg, err := (&types.Config{Importer: imports}).Check(p.ImportPath, fset, files, m.info)
		if err != nil {
			return nil, err
		}
		imports.fromSource[p.ImportPath] = pkg
		m.files[pkg] = files
		m.packages = append(m.packages, pkg)
	}
	return m, nil
}

// sourceImporter is a types.Importer. It returns the module's own packages from the map fromSource, which the function
// load fills as it type-checks them. It reads all other packages from compiler export data.
type sourceImporter struct {
	fromSource map[string]*types.Package
	compiled   types.Importer
}

func (i sourceImporter) Import(path string) (*types.Package, error) {
	if p := i.fromSource[path]; p != nil {
		return p, nil
	}
	return i.compiled.Import(path)
}

// inspect calls f for every syntax tree node in every file of the module.
func (m *module) inspect(f func(p *types.Package, n ast.Node)) {
	for _, p := range m.packages {
		for _, file := range m.files[p] {
			for n := range ast.Preorder(file) {
				f(p, n)
			}
		}
	}
}
