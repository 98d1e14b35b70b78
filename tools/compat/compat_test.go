package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const releasedSource = `package node

type state struct {
	MACs  map[string]string ~json:"macs"~
	Count int               ~json:"count,omitempty"~
}

type server struct{}

func (server) HandleFunc(string, func())               {}
func (server) gauge(string, string, int, ...string) {}

func Open(path string) {
	server{}.HandleFunc("GET /status", nil)
	server{}.gauge("objects", "Objects.", 1, "kind", path)
}
`

func moduleOf(t *testing.T, source string) *module {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{"go.mod": "module towtank\ngo 1.27\n", "node.go": source} {
		data := []byte(strings.ReplaceAll(text, "~", "`"))
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	m, err := load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// Each kind of incompatible source change is reported. Additions and renames of private types are not.
func TestBreaksInTheSource(t *testing.T) {
	promised["towtank"] = nil
	defer delete(promised, "towtank")
	released := moduleOf(t, releasedSource)
	for _, c := range []struct{ old, new, want string }{
		{"func Open(", "func open(", "Go API of towtank: Open: removed"},
		{"path string", "path string, _ int", "Go API of towtank: Open: changed"},
		{`"macs"`, `"addresses"`, "JSON key macs (object) of towtank.state"},
		{"Count int", "Count string", "JSON key count (number) of towtank.state"},
		{"GET /status", "GET /state", "route GET /status"},
		{`"kind", path`, `"type", path`, "label kind of gauge objects"},
		{"type state struct {", "type stored struct {\nMore bool ~json:\"more\"~", ""},
		{"func Open(", "func Close() {}\nfunc Open(", ""},
	} {
		current := moduleOf(t, strings.Replace(releasedSource, c.old, c.new, 1))
		got := append(compareModules(released, current), compareGoAPI(released, current)...)
		ok := len(got) == 0
		if c.want != "" {
			ok = len(got) == 1 && strings.HasPrefix(got[0], c.want)
		}
		if !ok {
			t.Errorf("%q in place of %q: %q, want %q", c.new, c.old, got, c.want)
		}
	}
}

func TestFlagsAreReadFromTheHelp(t *testing.T) {
	lines, below := parseHelp("towtank", `In the table:
  blocked     not a command

Usage:
  towtank [command]

Examples:
      --not-a-flag

Available Commands:
  help        Help about any command
  run         Run scenarios

A group of commands:
  try         Try manifests

Flags:
      --seed uint   decides every order, as
                    --other says
  -v, --verbose[=true|false]   show every step
`)
	want := []string{"command towtank", "flag towtank --seed VALUE", "flag towtank -v", "flag towtank --verbose"}
	if !slices.Equal(lines, want) || !slices.Equal(below, []string{"run", "try"}) {
		t.Errorf("got %q and the commands %q, want %q, run and try", lines, below, want)
	}
	got := removedLines(lines, want[:3])
	if !slices.Equal(got, []string{"flag towtank --verbose: removed or changed"}) {
		t.Errorf("without a flag: %q", got)
	}
}

// An accepted scenario names its release, so that the line does not also accept the same file of a later release.
func TestAcceptedLinesNameARelease(t *testing.T) {
	for line := range strings.Lines(accepted) {
		if strings.HasPrefix(line, "scenario ") && !strings.Contains(line, " of "+last.commit+": ") {
			t.Errorf("accepted.txt: no release in the line %q", line)
		}
	}
}

// The upgrade tests and CI's list of changed scenarios start from RELEASED, so it must not fall behind.
func TestLastReleaseIsNamedEverywhere(t *testing.T) {
	for file, want := range map[string]string{
		"Makefile":              "\nRELEASED = " + last.commit + "\n",
		"docs/compatibility.md": "| " + last.commit + " |",
	} {
		text, err := os.ReadFile("../../" + file)
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q (error %v)", file, want, err)
		}
	}
}
