package docs_test

import (
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// layers lists the top-level folders in the order of the section Packages in architecture.md, from the bottom.
var layers = []string{
	"lib", "deploy", "datapath", "agent", "sim", "scenarios", "internal", "tank", "e2e", "cmd", "tools", "examples",
}

// concerns share state only through the tables and the Store.
var concerns = []string{
	"agent/addresses", "agent/egress", "agent/nodes", "agent/observe", "agent/pods", "agent/policies",
	"agent/services",
}

// layerOf returns the index of a package's layer, or -1 if it has none.
func layerOf(pkg string) int {
	folder, _, _ := strings.Cut(pkg, "/")
	return slices.Index(layers, folder)
}

// wrongImport returns the reason why the package from must not import the package to, or "" if the import is allowed.
func wrongImport(from, to string) string {
	switch {
	case layerOf(from) < 0 || layerOf(to) < 0:
		return "one of them is in no layer"
	case layerOf(to) > layerOf(from):
		return "the import points upwards"
	case slices.Contains(concerns, from) && slices.Contains(concerns, to):
		return "concerns do not import each other"
	}
	return ""
}

// The test parses the files instead of running go list, so that it covers all platforms and build tags.
func TestImportsPointDownwards(t *testing.T) {
	seen := 0
	err := filepath.WalkDir("..", func(file string, d fs.DirEntry, err error) error {
		if err != nil || file == ".." {
			return err
		}
		if d.IsDir() && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".")) {
			return fs.SkipDir
		}
		if !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") {
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		from := path.Dir(strings.TrimPrefix(filepath.ToSlash(file), "../"))
		for _, spec := range f.Imports {
			imported, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
			to, ours := strings.CutPrefix(imported+"/", "towtank/")
			if !ours {
				continue
			}
			seen++
			if why := wrongImport(from, path.Clean(to)); why != "" {
				t.Errorf("%s imports %s: %s (see Packages in architecture.md)", file, imported, why)
			}
		}
		return nil
	})
	if err != nil || seen == 0 {
		t.Fatalf("checked %d imports: %v", seen, err)
	}
}

func TestWrongImportsAreFound(t *testing.T) {
	for _, c := range [][2]string{
		{"lib/escape", "datapath"},
		{"agent/unit", "sim/kube"},
		{"scenarios/judge", "internal/try/plan"},
		{"internal/diagnose/bundle", "e2e/netns"},
		{"agent/pods", "agent/egress"},
		{"unsorted", "datapath"},
	} {
		if wrongImport(c[0], c[1]) == "" {
			t.Errorf("%s may import %s", c[0], c[1])
		}
	}
}
