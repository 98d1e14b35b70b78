package plan_test

import (
	"runtime"
	"strings"
	"testing"

	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
)

// Decoding these rules would allocate several hundred times their size.
func TestLongListsAreRefusedBeforeTheyAreDecoded(t *testing.T) {
	const head = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p}\nspec:\n  ingress:"
	peers := "from: [" + strings.Repeat("{podSelector: {}}, ", 30) + "]"
	for name, text := range map[string]string{
		"dashes":   head + "\n" + strings.Repeat("  - "+peers+"\n    # a comment\n", 20_002),
		"brackets": head + " [" + strings.Repeat("{"+peers+"},\n    ", 20_001) + "{}]\n",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := plan.New("", lang.Manifest{Name: "p.yaml", Data: []byte(text)})
		runtime.ReadMemStats(&after)
		const want = "p.yaml:5: NetworkPolicy p: spec.ingress: found 20002 rules, allowed: at most 20000"
		if err == nil || err.Error() != want {
			t.Errorf("%s: found %.200v, want %s", name, err, want)
		}
		if times := int(after.TotalAlloc-before.TotalAlloc) / len(text); times > 20 {
			t.Errorf("%s: allocated %d times the size of the file", name, times)
		}
	}
}

func TestLongListsInTextsAreAccepted(t *testing.T) {
	text := "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndata:\n  hosts: |\n" +
		strings.Repeat("    - a\n", 20_001) + "  more: '[" + strings.Repeat("a,", 20_001) + "]'\n"
	if _, err := plan.New("", lang.Manifest{Name: "c.yaml", Data: []byte(text)}); err != nil {
		t.Error(err)
	}
}
