// Package docs_test checks that the Markdown pages match the code: their links, commands, import layers and test lists.
// It also generates docs/testdata/behaviours.md.
package docs_test

import (
	"bytes"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"towtank/e2e/netns"
	"towtank/scenarios/lang"
)

var update = flag.Bool("update", false, "write behaviours.md anew")

// recordedBackends are the backends whose results are recorded. Real clusters are omitted, because their features vary.
var recordedBackends = []string{"sim", "ovsdummy", "netns"}

// scenario is a scenario file that tests a behaviour.
type scenario struct {
	name string   // below scenarios/, without .scenario
	on   []string // backends on which it passed
}

// TestBehaviours checks that behaviours.md matches the list of behaviours, and their scenarios and tests. With -update,
// it regenerates the page.
func TestBehaviours(t *testing.T) {
	files := scenarioFiles(t)
	passed := readPassed(t)
	inTable := map[string]bool{}
	due := map[string]bool{}
	var entries bytes.Buffer
	whole := 0
	partly := 0
	missing := 0
	for _, b := range behaviours {
		if prefix, first := strings.CutSuffix(b.id, "-01"); first {
			fmt.Fprintf(&entries, "\n## %s\n\n", subjects[prefix])
		}
		var examples []string
		onRealNodes := false
		for _, s := range scenariosOf(t, b, files, passed) {
			inTable[s.name] = true
			if want := supportedBackends(t, s.name); !slices.Equal(s.on, want) {
				t.Errorf("%s can run on %v and has passed on %v", s.name, want, s.on)
				due["scenarios/"+s.name+".scenario"] = true
			}
			link := fmt.Sprintf("[scenario](../../scenarios/%s.scenario)", s.name)
			if !onRealNodes && slices.Contains(s.on, "netns") {
				examples = slices.Insert(examples, 0, link)
				onRealNodes = true
			} else {
				examples = append(examples, link)
			}
		}
		for _, name := range b.tests {
			file, err := testFile(name)
			if err != nil {
				t.Errorf("%s: %v", b.id, err)
			}
			examples = append(examples, fmt.Sprintf("[%s](../../%s)", name[strings.LastIndex(name, ".")+1:], file))
		}
		words := strings.Fields(fmt.Sprintf("**%s** %s.", b.id, b.what))
		switch {
		case len(examples) > 0 && b.lacks == "":
			whole++
		case len(examples) > 0:
			partly++
			words = append(words, strings.Fields("**Not implemented:** "+b.lacks)...)
		case b.missing != "":
			missing++
			words = append(words, strings.Fields("**Missing:** "+b.missing)...)
		default:
			t.Errorf("%s: nothing shows it. Name a scenario scenarios/…/%[1]s-….scenario, "+
				"or say here what does, or why it is missing", b.id)
		}
		if len(examples) > 0 {
			if strings.HasPrefix(examples[0], "[scenario]") && !onRealNodes {
				examples[0] += ", not on real nodes"
			}
			words = append(words, "("+examples[0]+")")
		}
		entries.WriteString(listItem(words))
	}
	if len(due) > 0 {
		t.Errorf("sudo make behaviours SCENARIOS=%q", strings.Join(slices.Sorted(maps.Keys(due)), " "))
	}
	want := fmt.Appendf(nil, head, len(behaviours), whole, partly, missing, entries.Bytes())
	if *update {
		writePassed(t, passed, inTable)
		if err := os.WriteFile("testdata/behaviours.md", want, 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	got, err := os.ReadFile("testdata/behaviours.md")
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Error("behaviours.md is not what the scenarios and tests say: go test ./docs -update")
	}
}

// subjects are the headings of the page, by the prefix of an ID.
var subjects = map[string]string{"EG": "Egress", "PD": "Pod interfaces", "SV": "Services"}

// listItem returns words as an item of a Markdown list, wrapped at 120 columns.
func listItem(words []string) string {
	text := ""
	line := "-"
	for _, word := range words {
		if len(line)+1+len(word) > 120 {
			text = text + line + "\n"
			line = " "
		}
		line += " " + word
	}
	return text + line + "\n"
}

const head = `# Behaviours

This page lists what the agent must do. Of the %d behaviours, %d are implemented, %d are partly implemented, and %d are
missing.

Each entry links to one test. Unless noted, a linked scenario has passed on
[real nodes](../development/backends.md#netns), which may skip individual steps. The other tests of a behaviour are
the scenarios whose names start with its ID, and those in
[behaviours_list_test.go](../behaviours_list_test.go). [passed.txt](../testdata/passed.txt) lists the backends on which
each has passed. ` + "`sudo make behaviours`" + ` runs them and generates this page.
%s`

var idOfFile = regexp.MustCompile(`^(EG|PD|SV)-\d+`)

// scenarioFiles returns the set of all scenario names. It fails the test if a name starts with an unknown behaviour id.
func scenarioFiles(t *testing.T) map[string]bool {
	t.Helper()
	const root = "../scenarios"
	files := map[string]bool{}
	err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".scenario") {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		name := strings.TrimSuffix(filepath.ToSlash(rel), ".scenario")
		id := idOfFile.FindString(filepath.Base(path))
		if id != "" && !slices.ContainsFunc(behaviours, func(b behaviour) bool { return b.id == id }) {
			t.Errorf("%s: there is no behaviour %s", path, id)
		}
		files[name] = true
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// scenariosOf returns the scenarios that test b. The scenarios with b's id in their names come first.
func scenariosOf(t *testing.T, b behaviour, files map[string]bool, passed map[string][]string) []scenario {
	t.Helper()
	var names []string
	for name := range files {
		if idOfFile.FindString(filepath.Base(name)) == b.id {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range b.scenarios {
		if !files[name] {
			t.Errorf("%s: there is no scenarios/%s.scenario", b.id, name)
			continue
		}
		names = append(names, name)
	}
	var list []scenario
	for _, name := range names {
		list = append(list, scenario{name, passed[name]})
	}
	return list
}

// supportedBackends returns the recorded backends on which the named scenario is not skipped.
func supportedBackends(t *testing.T, name string) []string {
	t.Helper()
	path := "../scenarios/" + name + ".scenario"
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := lang.Parse(path, data)
	if err != nil {
		t.Fatal(err)
	}
	why, err := netns.Unable(f)
	if err != nil {
		t.Fatal(err)
	}
	var on []string
	for _, backend := range recordedBackends {
		limited := len(f.Backends()) > 0 && !slices.Contains(f.Backends(), backend)
		if !limited && (backend != "netns" || why == "") {
			on = append(on, backend)
		}
	}
	return on
}

// testFile returns the path of the file that defines the test name, which has the form DIRECTORY.TestNAME.
func testFile(name string) (string, error) {
	dir, test, _ := strings.Cut(name, ".")
	files, err := filepath.Glob("../" + dir + "/*_test.go")
	if err != nil {
		return "", err
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return "", err
		}
		if bytes.Contains(data, []byte("\nfunc "+test+"(t *testing.T)")) {
			return strings.TrimPrefix(filepath.ToSlash(file), "../"), nil
		}
	}
	return "", fmt.Errorf("%s has no test %s", dir, test)
}
