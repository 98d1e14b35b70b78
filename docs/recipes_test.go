package docs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// An agent enforces policies only if its settings enable them. A recipe that writes the whole settings file, or starts
// an agent without one, could otherwise disable policies silently.
func TestRecipesEnforcePolicies(t *testing.T) {
	pages, err := filepath.Glob("plugin/*.md")
	if err != nil {
		t.Fatal(err)
	}
	pages = append(pages, "reference/nodes.md")
	recipes := 0
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for block := range strings.SplitSeq(string(text), "\n\n") {
			if !strings.Contains(block, "settings.yaml: |") && !strings.Contains(block, "towtank-agent --node") {
				continue
			}
			recipes++
			if !strings.Contains(block, "networkPolicy: enforce") {
				t.Errorf("%s: this recipe lacks networkPolicy: enforce:\n%s", page, block)
			}
		}
	}
	if recipes < 2 {
		t.Errorf("found %d recipes, want at least those of antrea.md and nodes.md", recipes)
	}
}
