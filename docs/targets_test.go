package docs_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// onlyOptions are the environment variables and test flags that do not enable a test. They only change a test's
// duration, output or configuration.
var onlyOptions = []string{
	"TOWTANK_HOURS", "TOWTANK_SCENARIOS", "TOWTANK_TEST_VIEW", "TOWTANK_CACHE", "TOWTANK_OTHER_AGENT",
	"before-sctp", "churn", "datapath", "ipv6", "picture", "results", "seeds", "shots", "soak", "soak-first",
	"update", "update-corpus", "update-docs",
}

// gateTexts maps each way in which a test reads a gate to the text with which a command opens it.
var gateTexts = map[*regexp.Regexp]string{
	regexp.MustCompile(`(?:Getenv|LookupEnv)\("(TOWTANK_\w+)"\)`): "%s=",
	regexp.MustCompile(`flag\.[A-Z]\w*\("([\w-]+)"`):              " -%s ",
}

// A test that needs an environment variable or a flag never runs, unless a command sets that and also selects the test.
func TestEveryGatedTestHasATarget(t *testing.T) {
	commands, testFiles := commandsAndTests(t)
	count := 0
	for _, dir := range slices.Sorted(maps.Keys(testFiles)) {
		for test, gates := range gatesByTest(t, testFiles[dir]) {
			for _, gate := range gates {
				count++
				runs := func(c string) bool { return strings.Contains(c, gate) && selects(c, dir, test) }
				if !slices.ContainsFunc(commands, runs) {
					t.Errorf("%s: no target of make runs %s with %q. Add one, or list the gate in onlyOptions if it "+
						"switches no test on.", dir, test, gate)
				}
			}
		}
	}
	if count == 0 {
		t.Error("found no gated test")
	}
}

// Specs that exist only if the label filter names them need a target too.
func TestEveryGatingLabelHasATarget(t *testing.T) {
	commands, testFiles := commandsAndTests(t)
	gating := regexp.MustCompile(`Contains\(GinkgoLabelFilter\(\), (\w+)\)`)
	count := 0
	for _, file := range slices.Concat(slices.Collect(maps.Values(testFiles))...) {
		text := readText(t, file)
		for _, use := range gating.FindAllStringSubmatch(text, -1) {
			count++
			label := regexp.MustCompile(use[1] + ` = "(.+)"`).FindStringSubmatch(text)
			hasLabel := func(command string) bool { return strings.Contains(command, "LABELS="+label[1]+" ") }
			if label == nil || !slices.ContainsFunc(commands, hasLabel) {
				t.Errorf("%s: no target of make runs the suites with the label %s", file, use[1])
			}
		}
	}
	if count == 0 {
		t.Error("found no gating label")
	}
}

func TestSelects(t *testing.T) {
	for command, want := range map[string]bool{
		"go test ./agent/addresses/ownership -deep ":                     true,
		"go test ./agent/... -run TestSearch -deep ":                     true,
		"go test ./agent/addresses/ownership -run 'TestSearch$$' -deep ": false,
		"go test ./agent/addresses/ownership -skip Faults -deep ":        false,
		"go test ./scenarios -deep ":                                     false,
	} {
		if got := selects(command, "agent/addresses/ownership", "TestSearchWithFaults"); got != want {
			t.Errorf("%s: got %t, want %t", command, got, want)
		}
	}
}

var (
	testPattern = regexp.MustCompile(` -(run|skip) '?([^' /]+)`)
	packageList = regexp.MustCompile(` \./([\w./-]+)`)
)

// selects reports whether a command runs the named test of the package in dir. What a variable of make stands for is
// assumed to select it.
func selects(command, dir, test string) bool {
	for _, m := range testPattern.FindAllStringSubmatch(command, -1) {
		pattern, err := regexp.Compile(strings.ReplaceAll(m[2], "$$", "$"))
		if err == nil && !strings.Contains(m[2], "$(") && pattern.MatchString(test) != (m[1] == "run") {
			return false
		}
	}
	packages := packageList.FindAllStringSubmatch(command, -1)
	return len(packages) == 0 || slices.ContainsFunc(packages, func(m []string) bool {
		tree, isTree := strings.CutSuffix(m[1], "...")
		return m[1] == dir || (isTree && strings.HasPrefix(dir+"/", tree))
	})
}

// commandsAndTests returns the commands of the Makefiles, of CI and of the programs that run tests, and the test files
// by directory. The source file of a program counts as one command.
func commandsAndTests(t *testing.T) (commands []string, testFiles map[string][]string) {
	testFiles = map[string][]string{}
	err := filepath.WalkDir("..", func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := strings.TrimPrefix(filepath.ToSlash(file), "../")
		switch {
		case d.IsDir() && slices.Contains([]string{".git", "bin", "node_modules", "testdata"}, d.Name()):
			return fs.SkipDir
		case d.IsDir():
		case strings.HasSuffix(name, "_test.go"):
			testFiles[path.Dir(name)] = append(testFiles[path.Dir(name)], file)
		case d.Name() == "Makefile", strings.HasSuffix(name, ".mk"), name == ".ci/run":
			for line := range strings.Lines(strings.ReplaceAll(readText(t, file), "\\\n", " ")) {
				if !strings.HasPrefix(line, "#") {
					commands = append(commands, strings.ReplaceAll(line, "\n", " "))
				}
			}
		case strings.HasPrefix(name, "tools/compat/"), strings.HasPrefix(name, "tools/e2e/"):
			commands = append(commands, readText(t, file))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return commands, testFiles
}

// gatesByTest returns the gates that each test in the files of one package reads, itself or through other declarations.
func gatesByTest(t *testing.T, files []string) map[string][]string {
	gates := map[string][]string{}
	uses := map[string][]string{}
	for _, file := range files {
		text := readText(t, file)
		syntax, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		record := func(name string, declaration ast.Node) bool {
			gates[name] = append(gates[name], gatesIn(text[declaration.Pos()-1:declaration.End()-1])...)
			ast.Inspect(declaration, func(n ast.Node) bool {
				if id, isName := n.(*ast.Ident); isName {
					uses[name] = append(uses[name], id.Name)
				}
				return true
			})
			return false
		}
		ast.Inspect(syntax, func(n ast.Node) bool {
			switch declaration := n.(type) {
			case *ast.FuncDecl:
				return record(declaration.Name.Name, declaration)
			case *ast.ValueSpec:
				return record(declaration.Names[0].Name, declaration)
			}
			return true
		})
	}
	byTest := map[string][]string{}
	for test := range uses {
		if !strings.HasPrefix(test, "Test") || test == "TestMain" {
			continue
		}
		reached := []string{test}
		for i := 0; i < len(reached); i++ {
			byTest[test] = append(byTest[test], gates[reached[i]]...)
			for _, name := range uses[reached[i]] {
				if uses[name] != nil && !slices.Contains(reached, name) {
					reached = append(reached, name)
				}
			}
		}
	}
	return byTest
}

func gatesIn(source string) (gates []string) {
	for pattern, format := range gateTexts {
		for _, match := range pattern.FindAllStringSubmatch(source, -1) {
			if !slices.Contains(onlyOptions, match[1]) {
				gates = append(gates, strings.Replace(format, "%s", match[1], 1))
			}
		}
	}
	return gates
}

func readText(t *testing.T, file string) string {
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}
