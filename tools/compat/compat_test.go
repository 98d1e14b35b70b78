package main

import (
	"maps"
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

func moduleOf(t *testing.T, source string, internal ...string) *module {
	t.Helper()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "internal"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"go.mod": "module towtank\ngo 1.27\n", "node.go": source,
		"internal/moved.go": "package internal\n" + strings.Join(internal, "\n")} {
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
	released := moduleOf(t, releasedSource)
	for _, c := range []struct{ old, new, want string }{
		{"func Open(", "func open(", "Go API Open: removed"},
		{"path string", "path string, _ int", "Go API Open: changed"},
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

func TestATypeMayMoveBehindAnAlias(t *testing.T) {
	const use = "\nfunc Last() Result { return Result{} }"
	released := moduleOf(t, "package towtank\ntype Result struct{ ID int }"+use)
	for fields, breaks := range map[string]int{"ID int; More bool": 0, "ID string": 1, "Number int": 1} {
		current := moduleOf(t, "package towtank\nimport \"towtank/internal\"\ntype Result = internal.Moved"+use,
			"type Moved struct{ "+fields+" }")
		if got := compareGoAPI(released, current); len(got) != breaks {
			t.Errorf("with %s: %q, want %d breaks", fields, got, breaks)
		}
	}
}

// Users cannot name these internal types, but they use their members.
func TestExposedInternalTypesAreComparedByTheirMembers(t *testing.T) {
	const public = `package towtank
import "towtank/internal"
type Tables struct{ Views map[string]*internal.View }
`
	const internal = `
type View struct{ base; Reporter string; cache Private }
func (*View) Rows() Table[Row] { return nil }
type base struct{ Cluster Cluster }
type Cluster struct{ Told bool }
type Table[R any] []R
func (Table[R]) Len() int { return 0 }
type Row struct{ Name string }
type Private struct{ Size int }
`
	released := moduleOf(t, public, internal)
	for _, c := range []struct{ old, new, want string }{
		{"Reporter", "Speaker", "View.Reporter: removed"},
		{"Rows", "All", "Rows: removed"},
		{"Told", "Notified", "Cluster.Told: removed"},
		{"Len()", "Count()", "Len: removed"},
		{"Name string", "Name []byte", "Row.Name: changed"},
		{"internal.View", "internal.Row", "removed"},
		// These are harmless.
		{"internal.View|type View|*View", "internal.State|type State|*State", ""},
		{"Row]|Row ", "Entry]|Entry ", ""},
		{"Size", "Bytes", ""},
		{"Told bool", "Told, More bool", ""},
	} {
		var replacements []string
		for i, old := range strings.Split(c.old, "|") {
			replacements = append(replacements, old, strings.Split(c.new, "|")[i])
		}
		edit := strings.NewReplacer(replacements...)
		got := strings.Join(compareGoAPI(released, moduleOf(t, edit.Replace(public), edit.Replace(internal))), "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%q in place of %q: got %q, want %q", c.new, c.old, got, c.want)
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

func TestRecordsMayGainKeysOnly(t *testing.T) {
	stored := map[string]any{"steps": []any{map[string]any{"line": 1.0}}}
	if !includes(map[string]any{"v": 2.0, "steps": []any{map[string]any{"line": 1.0, "more": true}}}, stored) {
		t.Error("a record with more keys lacks something")
	}
	incomplete := []any{nil, map[string]any{"steps": []any{}}, map[string]any{"steps": []any{map[string]any{}}}}
	for _, read := range incomplete {
		if includes(read, stored) {
			t.Errorf("%v has all of %v", read, stored)
		}
	}
}

func TestVariantsLackOneOption(t *testing.T) {
	const typed = "nodes n1\nhost n1 : ip rule add lookup 7\n"
	want := map[string]string{
		"a=1": "option b=2\noption c=3\n" + typed,
		"b=2": "option a=1\noption c=3\n" + typed,
		"c=3": "option a=1 b=2 # why\n\n" + typed,
	}
	if got := variantsOf("option a=1 b=2 # why\noption c=3\n" + typed); !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := variantsOf("option a=1\nnodes n1\n"); got != nil {
		t.Errorf("a scenario without a command has the variants %q", got)
	}
}

// An accepted scenario names its release, so that the line does not also accept the same file of a later release.
func TestAcceptedLinesNameARelease(t *testing.T) {
	for line := range strings.Lines(accepted) {
		namesIt := func(r release) bool { return strings.Contains(line, " of "+r.commit+": ") }
		needsOne := strings.HasPrefix(line, "scenario ") || strings.HasPrefix(line, "try ")
		if needsOne && !slices.ContainsFunc(releases, namesIt) {
			t.Errorf("accepted.txt: no release in the line %q", line)
		}
	}
}

// The upgrade tests and CI's list of changed scenarios start from RELEASED, so it must not fall behind.
func TestLastReleaseIsNamedEverywhere(t *testing.T) {
	last := releases[len(releases)-1].commit
	for file, want := range map[string]string{
		"Makefile":              "\nRELEASED = " + last + "\n",
		"docs/compatibility.md": "| " + last + " |",
	} {
		text, err := os.ReadFile("../../" + file)
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q (error %v)", file, want, err)
		}
	}
}
