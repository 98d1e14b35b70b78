package docs_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/onsi/gomega"

	"towtank/internal/agent/defaults"
)

// shownFiles are the files and directories that users read or copy from, and the scripts that install Towtank.
var shownFiles = []string{
	"README.md", "docs", "examples", "deploy", "scenarios/gallery", "scenarios/tour", "scenarios/doc.go",
	"scenarios/suites/README.md", "tank/doc.go", "tank/example_test.go", "cmd/towtank/cli/serve.go",
	"tools/kind/chart.go", "e2e/cluster/cluster.sh",
}

// historyPages describe earlier releases, so they name earlier versions.
var historyPages = []string{"../docs/reference/upgrade-notes.md", "../docs/compatibility.md"}

var (
	// selectedVersion matches the setting as an option, a value of Helm, or a line of YAML.
	selectedVersion = regexp.MustCompile(`defaults(?:=|: "?)(\d+\.\d+)`)
	// startsCluster matches a line of code that starts a cluster or installs Towtank.
	startsCluster = regexp.MustCompile(`^\W*nodes n1\b|^(\$ )?towtank serve( --|$)|helm install towtank |` +
		`(tank\.Start|tank\.Join|suite\.Start)\(`)
	// selectsVersion matches the code that selects a version. The specs of a guide may share the variable recommended.
	selectsVersion = regexp.MustCompile(`defaults=\d|Start\(recommended\b`)
)

// linesBehind returns a message for each line of text that selects another version of the recommended settings than
// latest, or that starts a cluster and selects none. The selection may also be on the line before or after.
func linesBehind(text, latest string) (messages []string) {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		for _, m := range selectedVersion.FindAllStringSubmatch(line, -1) {
			if m[1] != latest {
				messages = append(messages, fmt.Sprintf("%d: found defaults %s, want %s", i+1, m[1], latest))
			}
		}
		around := lines[max(i-1, 0):min(i+2, len(lines))]
		if startsCluster.MatchString(line) && !slices.ContainsFunc(around, selectsVersion.MatchString) {
			messages = append(messages, fmt.Sprintf("%d: starts a cluster without defaults=%s", i+1, latest))
		}
	}
	return messages
}

// After defaults.Latest is raised, this test names every line that must follow.
func TestDocsAndExamplesSelectTheLatestDefaults(t *testing.T) {
	check := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !isShown(filepath.ToSlash(path)) {
			return err
		}
		text, err := os.ReadFile(path)
		for _, message := range linesBehind(string(text), defaults.Latest) {
			t.Errorf("%s:%s", strings.TrimPrefix(filepath.ToSlash(path), "../"), message)
		}
		return err
	}
	for _, root := range shownFiles {
		if err := filepath.WalkDir(filepath.Join("..", root), check); err != nil {
			t.Fatal(err)
		}
	}
	for file, want := range map[string]string{
		"docs/reference/settings.md":      fmt.Sprintf("`%q`", defaults.Latest),
		"deploy/chart/values.schema.json": fmt.Sprintf("%q", defaults.Latest),
	} {
		text, err := os.ReadFile(filepath.Join("..", file))
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s: want %s among the values of defaults (error: %v)", file, want, err)
		}
	}
}

// isShown reports whether a path below shownFiles is meant for new installations. The tests of docs and deploy are not.
func isShown(path string) bool {
	isOwnTest := strings.HasSuffix(path, "_test.go") &&
		(strings.HasPrefix(path, "../docs/") || strings.HasPrefix(path, "../deploy/"))
	return !isOwnTest && !slices.Contains(historyPages, path)
}

func TestLinesBehind(t *testing.T) {
	const old, none = "1: found defaults 0.6, want 0.7", "1: starts a cluster without defaults=0.7"
	for text, want := range map[string]string{
		"option defaults=0.7\nnodes n1":     "",
		"option defaults=0.6\nnodes n1":     old,
		`defaults: "0.6"`:                   old,
		"nodes n1 n2":                       none,
		"k := tank.Start(t)":                none,
		"$ towtank serve":                   none,
		"helm install towtank deploy/chart": none,
		"helm install towtank deploy/chart \\\n--set settings.defaults=0.7": "",
	} {
		gomega.NewWithT(t).Expect(strings.Join(linesBehind(text, "0.7"), "\n")).To(gomega.Equal(want), text)
	}
}
