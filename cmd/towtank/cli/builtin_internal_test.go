package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestEveryScenarioIsBuiltIn(t *testing.T) {
	const dir = "../../../scenarios/"
	want, err := scenariosBelow(dir)
	if err != nil {
		t.Fatal(err)
	}
	for i := range want {
		want[i] = "builtin:" + strings.TrimPrefix(filepath.ToSlash(want[i]), dir)
	}
	if got, err := findFiles([]string{"builtin:"}); err != nil || !slices.Equal(got, want) {
		t.Errorf("%d scenarios are built in, want %d: %v", len(got), len(want), err)
	}
}

// A failed Go test prints its scenario indented, so the command must accept indented text.
func TestIndentedScenario(t *testing.T) {
	text, err := os.ReadFile("../../../scenarios/tour/first.scenario")
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	indented := strings.NewReader(strings.ReplaceAll("\n"+string(text), "\n", "\n        "))
	if status := Main([]string{"run", "-"}, indented, &out, &out); status != exitOK {
		t.Errorf("status %d:\n%s", status, &out)
	}
}

func TestWithoutACheckout(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, c := range []struct {
		call   string
		status int
		want   string
	}{
		{"run builtin:tour", exitOK, "2 files: 2 passed"},
		{"trace builtin:tour/first.scenario default/client ext", exitOK, "172.18.0.50"},
		{"try builtin:tour/shop.yaml", exitOK, "✓"},
		{"run builtin:tuor", exitInvalid, "builtin:tuor: no such scenario or directory is built in"},
		{"run builtin:../go.mod", exitInvalid, "no such scenario"},
		{"trace builtin:none.scenario a b", exitInvalid, "builtin:none.scenario: no such file is built in"},
		{"init", exitOK, "towtank run -v first.scenario"},
		{"run first.scenario", exitOK, "PASS"},
		{"init", exitInvalid, "first.scenario exists already"},
		{"init no/such.scenario", exitInvalid, "no such file or directory"},
	} {
		var out bytes.Buffer
		status := Main(strings.Fields(c.call), nil, &out, &out)
		if status != c.status || !strings.Contains(out.String(), c.want) {
			t.Errorf("towtank %s: status %d, want %d and %q:\n%s", c.call, status, c.status, c.want, &out)
		}
	}
	if text, _ := os.ReadFile("first.scenario"); !bytes.Contains(text, []byte("towtank trace first.scenario ")) {
		t.Errorf("the first scenario does not name itself:\n%s", text)
	}
}
