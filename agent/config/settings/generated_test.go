package settings

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite the chart's schema and the manual's tables from Table")

// A block is a generated part of a file. The first group of pattern matches it.
type block struct{ pattern, text string }

// checkBlocks compares the generated parts of a file with their wanted texts, or rewrites them with -update.
func checkBlocks(t *testing.T, path string, blocks ...block) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want := string(data)
	for _, b := range blocks {
		at := regexp.MustCompile(b.pattern).FindStringSubmatchIndex(want)
		if at == nil {
			t.Fatalf("%s has nothing that matches %s", path, b.pattern)
		}
		want = want[:at[2]] + b.text + want[at[3]:]
	}
	if *update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := gocmp.Diff(strings.Split(string(data), "\n"), strings.Split(want, "\n")); diff != "" {
		t.Errorf("%s differs from Table; run go test ./agent/config/settings -update\n%s", path, diff)
	}
}

func TestChartSchema(t *testing.T) {
	var lines []string
	for _, s := range Table {
		lines = append(lines, fmt.Sprintf("        %q: %s", s.Name, schemaOf(&s.Type)))
	}
	for _, name := range RetiredNames() {
		const schema = `{"description": "This setting is retired, and has no effect."}`
		lines = append(lines, fmt.Sprintf("        %q: %s", name, schema))
	}
	const properties = `(?s)\n    "settings": \{.*?"properties": \{\n(.*?)\n      \}`
	checkBlocks(t, "../../../deploy/chart/values.schema.json", block{properties, strings.Join(lines, ",\n")})
}

// schemaOf returns the JSON schema of a setting's value.
func schemaOf(t *Type) string {
	switch t.Kind {
	case Bool:
		return `{"type": "boolean"}`
	case Number:
		return fmt.Sprintf(`{"type": "integer", "minimum": %d, "maximum": %d}`, t.Min, t.Max)
	case Duration:
		return `{"$ref": "#/definitions/duration"}`
	case Networks:
		return `{"$ref": "#/definitions/cidrs"}`
	case ServicesOrIPs:
		return `{"type": "array", "items": {"type": "string"}}`
	case Text:
		pattern, _ := json.Marshal(t.Pattern.String())
		return fmt.Sprintf(`{"type": "string", "pattern": %s}`, pattern)
	}
	var values []string
	for _, word := range t.Choices {
		values = append(values, strconv.Quote(word))
	}
	if slices.Contains(t.Choices, "off") { // without quotes, YAML reads off as false
		values = append(values, "false")
	}
	return `{"enum": [` + strings.Join(values, ", ") + `]}`
}

func TestManual(t *testing.T) {
	rowsByTopic := map[string]string{}
	var unsimulated string
	for _, s := range Table {
		rowsByTopic[s.Topic] += fmt.Sprintf("| `%s` | %s | %s |\n", s.Name, defaultText(&s), s.Description)
		if s.Simulation != Simulated {
			option := map[Simulation]string{ScenariosOnly: "yes", NotSimulated: "no"}[s.Simulation]
			unsimulated += fmt.Sprintf("| `%s` | %s | %s |\n", s.Name, option, s.Assumption)
		}
	}
	blocks := []block{tableIn("In the simulator", "Setting", unsimulated)}
	for topic, rows := range rowsByTopic {
		blocks = append(blocks, tableIn(topic, "Setting", rows))
	}
	checkBlocks(t, "../../../docs/reference/settings.md", blocks...)
}

// tableIn returns the block for the rows of the table in a section whose first column has the given title.
func tableIn(section, firstColumn, rows string) block {
	const format = `\n## %s\n(?:[^#\n].*\n|\n)*?\| %s \|.*\n\|-.*\n((?:\|.*\n)*)`
	return block{fmt.Sprintf(format, regexp.QuoteMeta(section), firstColumn), rows}
}

// defaultText returns the value that a setting has if the settings file is empty, in Markdown.
func defaultText(s *Setting) string {
	text := Format(s.AgentDefault())
	if duration, isDuration := s.AgentDefault().(time.Duration); isDuration {
		text = fmt.Sprintf("%.0fs", duration.Seconds())
	}
	if text == "" {
		return cmp.Or(s.DefaultText, "none")
	}
	return cmp.Or(s.DefaultText, "`"+text+"`")
}
