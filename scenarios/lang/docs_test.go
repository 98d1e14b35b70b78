package lang

import (
	goflag "flag"
	"os"
	"regexp"
	"strings"
	"testing"

	agentsettings "towtank/agent/config/settings"
)

var updateDocs = goflag.Bool("update-docs", false, "write the usage of the commands into docs/reference/scenarios.md")

var (
	// commandsInDocs is the part of the document that has the commands.
	commandsInDocs = regexp.MustCompile(`(?s)\n## Topology\n.*\n## Invariants`)
	// usagesInDocs matches the code spans at the start of a list item or paragraph.
	usagesInDocs = regexp.MustCompile("(?:\n- |\n\n)`[^`]*`(?:[\\s·…]+`[^`]*`)*")
	code         = regexp.MustCompile("`[^`]*`")
)

// docs/reference/scenarios.md must show the generated usage text of every command. The rest of that page is written by
// hand.
func TestDocsHaveEveryCommand(t *testing.T) {
	const name = "../../docs/reference/scenarios.md"
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]int{}
	write := func(span string) string {
		words := strings.Fields(strings.Trim(span, "`"))
		c := commandNamed(words[0])
		if c == nil {
			return span
		}
		seen[c.name]++
		n := seen[c.name]
		if n > len(c.forms) {
			t.Errorf("%s: %s is written %d times, and has %d forms", name, c.name, n, len(c.forms))
			return span
		}
		if strings.Join(words, " ") == c.forms[n-1] {
			return span // ignore differences in line breaks
		}
		return "`" + c.forms[n-1] + "`"
	}
	docs := commandsInDocs.ReplaceAllStringFunc(string(data), func(section string) string {
		return usagesInDocs.ReplaceAllStringFunc(section, func(usages string) string {
			return code.ReplaceAllStringFunc(usages, write)
		})
	})
	for command, c := range commandsByName {
		for n := seen[command]; n < len(c.forms); n++ {
			t.Errorf("%s does not say what this does:\n- `%s`: %s", name, c.forms[n], c.meaning)
		}
	}
	for _, o := range new(Options).parts() {
		if s := agentsettings.Lookup(o.name); s != nil && s.Name == o.name && s.ScenarioDefault == nil {
			continue // settings.md describes it
		}
		if !strings.Contains(docs, "`"+o.name+"`") && !agentsettings.IsRetired(o.name) {
			t.Errorf("%s does not say what option %s does", name, o.usage())
		}
	}
	switch {
	case docs == string(data):
	case *updateDocs:
		if err := os.WriteFile(name, []byte(docs), 0o644); err != nil {
			t.Fatal(err)
		}
	default:
		t.Errorf("%s shows commands otherwise than they are: go test ./scenarios/lang -update-docs writes them", name)
	}
}
