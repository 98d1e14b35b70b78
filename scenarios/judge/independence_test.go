package judge

import (
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// oracleFilesByPackage lists the code that decides whether the agent is correct. A nil list means all files of the
// package.
var oracleFilesByPackage = map[string][]string{
	"sim/belief": nil, "sim/netpol": nil, "scenarios/judge": nil, "scenarios/judge/reference": nil,
	"scenarios/judge/reference/egressips": nil, "scenarios/judge/invariant": nil, "sim/journey": nil,
	"sim": {"versionfilter.go", "received.go"},
}

// allowedAgentPackages are the packages of the agent whose types and constants the oracles may use: the API objects,
// the events that the agent receives, the values of its settings, and the formats of what it reports.
var allowedAgentPackages = []string{
	"towtank/agent/apis/crd/v1beta1", "towtank/agent/boundary", "towtank/agent/boundary/routerprobe",
	"towtank/agent/config", "towtank/agent/observe/flowrecord", "towtank/agent/unit",
}

// allowedAgentFunctions only request, decode or print what the agent reports, and decide nothing.
var allowedAgentFunctions = []string{
	"towtank/agent/unit.Split", "towtank/agent/unit.KindOf", "(towtank/agent/unit.Keyed[K]).Key",
	"(towtank/agent/observe/flowrecord.Query).Following", "(towtank/agent/observe/flowrecord.End).String",
}

func isAgentPackage(path string) bool { return strings.HasPrefix(path+"/", "towtank/agent/") }

// findAgentUses type-checks files, and returns each forbidden import of the agent and each use of one of its functions.
// It reports only on the files whose base name satisfies wanted.
func findAgentUses(fset *token.FileSet, imports types.Importer, files []*ast.File, wanted func(string) bool) ([]string,
	error,
) {
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}}
	if _, err := (&types.Config{Importer: imports}).Check("judge", fset, files, info); err != nil {
		return nil, err
	}
	var found []string
	note := func(at token.Pos, what string) {
		if p := fset.Position(at); wanted(filepath.Base(p.Filename)) {
			found = append(found, fmt.Sprintf("%s: %s", p, what))
		}
	}
	for _, f := range files {
		for _, spec := range f.Imports {
			path, _ := strconv.Unquote(spec.Path.Value)
			if isAgentPackage(path) && !slices.Contains(allowedAgentPackages, path) {
				note(spec.Pos(), "imports "+path)
			}
		}
	}
	for name, o := range info.Uses {
		f, isFunction := o.(*types.Func)
		if !isFunction || f.Pkg() == nil || !isAgentPackage(f.Pkg().Path()) {
			continue
		}
		if !slices.Contains(allowedAgentFunctions, f.Origin().FullName()) {
			note(name.Pos(), "uses "+f.FullName())
		}
	}
	slices.Sort(found)
	return found, nil
}

// A checker that called the agent's code would repeat the agent's mistakes, and so would not detect them.
func TestJudgeSharesNoCodeWithAgent(t *testing.T) {
	const format = "{{.ImportPath}}\t{{.Export}}{{range .GoFiles}}\t{{.}}{{end}}"
	listing, err := osexec.Command("go", "list", "-export", "-deps", "-f", format, ".").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	listed := map[string][]string{}
	for line := range strings.Lines(string(listing)) {
		words := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		listed[words[0]] = words[1:]
	}
	for path := range listed {
		if strings.HasPrefix(path, "towtank/scenarios/judge/invariant/") {
			oracleFilesByPackage[strings.TrimPrefix(path, "towtank/")] = nil
		}
	}
	fset := token.NewFileSet()
	imports := importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(listed[path][0])
	})
	parse := func(name string, source any) *ast.File {
		f, err := parser.ParseFile(fset, name, source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	for dir, only := range oracleFilesByPackage {
		var files []*ast.File
		names := listed["towtank/"+dir][1:]
		for _, name := range names {
			files = append(files, parse(filepath.Join("../..", dir, name), nil))
		}
		if slices.ContainsFunc(only, func(name string) bool { return !slices.Contains(names, name) }) {
			t.Errorf("%s lacks one of %v", dir, only)
		}
		wanted := func(name string) bool { return only == nil || slices.Contains(only, name) }
		found, err := findAgentUses(fset, imports, files, wanted)
		if err != nil || len(found) > 0 {
			t.Errorf("%s: %v\n%s", dir, err, strings.Join(found, "\n"))
		}
	}

	planted := parse("planted.go", `package judge
import ("towtank/agent/state"; "towtank/sim")
var _ state.State
func _(t sim.Told) bool { return t.Egresses["e"].Spec.FromPool("") }`)
	found, err := findAgentUses(fset, imports, []*ast.File{planted}, func(string) bool { return true })
	if err != nil || len(found) != 2 {
		t.Errorf("of a planted import and a planted call, found %q: %v", found, err)
	}
}
