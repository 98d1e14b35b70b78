package docs_test

import (
	"io/fs"
	"os"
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

var (
	testVariable = regexp.MustCompile(`(?:Getenv|LookupEnv)\("(TOWTANK_\w+)"\)`)
	testFlag     = regexp.MustCompile(`flag\.[A-Z]\w*\("([\w-]+)"`)
)

// A test that needs an environment variable or a flag never runs unless a make target sets it.
func TestEveryGatedTestHasATarget(t *testing.T) {
	var recipes strings.Builder
	gates := map[string]string{} // maps the text that some recipe must contain to a test file that needs it
	err := filepath.WalkDir("..", func(file string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			if err == nil && (d.Name() == ".git" || d.Name() == "bin" || d.Name() == "node_modules") {
				return fs.SkipDir
			}
			return err
		}
		name := filepath.ToSlash(file)
		isTest := strings.HasSuffix(name, "_test.go")
		isMakefile := d.Name() == "Makefile" || strings.HasSuffix(name, ".mk")
		inTestRunner := strings.HasPrefix(name, "../tools/compat/") || strings.HasPrefix(name, "../tools/e2e/")
		isRecipe := isMakefile || name == "../.ci/run" || (!isTest && inTestRunner)
		if !isTest && !isRecipe {
			return nil
		}
		data, err := os.ReadFile(file)
		if isRecipe {
			recipes.Write(data)
			return err
		}
		for pattern, format := range map[*regexp.Regexp]string{testVariable: "%s=", testFlag: " -%s "} {
			for _, match := range pattern.FindAllSubmatch(data, -1) {
				if gate := string(match[1]); !slices.Contains(onlyOptions, gate) {
					gates[strings.Replace(format, "%s", gate, 1)] = name
				}
			}
		}
		return err
	})
	if err != nil || len(gates) == 0 {
		t.Fatalf("found %d variables and flags: %v", len(gates), err)
	}
	text := strings.ReplaceAll(recipes.String(), "\n", " \n")
	for gate, file := range gates {
		if !strings.Contains(text, gate) {
			t.Errorf("%s: no target of make has %q. Add one, or list it in onlyOptions if it switches no test on.",
				file, gate)
		}
	}
}
