package format_test

import (
	"encoding/json"
	"strings"
	"testing"

	"towtank/internal/try/format"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/scenarios/lang"
)

const withoutPolicy = `{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}},
  spec: {containers: [{name: c, image: x}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, labels: {app: db}},
  spec: {containers: [{name: c, image: x, ports: [{containerPort: 5432}]}]}}
`

// withPolicy adds a policy on line 7, and an object whose kind contains Markdown syntax.
const withPolicy = withoutPolicy + `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: shut},
  spec: {podSelector: {matchLabels: {app: db}}}}
---
{apiVersion: example.org/v1, kind: "<img src=x>[a](b)@team|", metadata: {name: odd}}
`

func diff(t *testing.T) (*format.Table, *format.Changes) {
	t.Helper()
	var plans []*plan.Plan
	for _, text := range []string{withoutPolicy, withPolicy} {
		p, err := plan.New("", lang.Manifest{Name: "my app/all.yaml", Data: []byte(text)})
		if err != nil {
			t.Fatal(err)
		}
		plans = append(plans, p)
	}
	table, changes, err := reach.Diff(plans[0], plans[1], 1, "")
	if err != nil {
		t.Fatal(err)
	}
	return table, changes
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("want %q in\n%s", part, text)
		}
	}
}

func TestMarkdown(t *testing.T) {
	table, changes := diff(t)
	const escaped = `&lt;img src=x&gt;\[a\](b)@&#8203;team\|`
	contains(t, format.MarkdownChanges(changes), "connections failed", "| **LOST** | Pod default/web, ",
		"| Pods of Pod default/db on 5432/tcp | ✓ | blocked | NetworkPolicy default/shut", escaped)
	contains(t, format.Markdown(table), "connections is incomplete", "- db:5432 ← nobody\n", escaped)

	changes.LeftOut = strings.Fields(strings.Repeat(strings.Repeat("w", 999)+" ", 100))
	if text := format.MarkdownChanges(changes); len(text) > 65536 ||
		!strings.Contains(text, "do not fit into a comment") {
		t.Errorf("a long comment has %d bytes, and ends with %s", len(text), text[len(text)-100:])
	}
}

func TestSARIFHasTheLineOfTheCause(t *testing.T) {
	_, changes := diff(t)
	var log struct {
		Runs []struct {
			Results []struct {
				RuleID, Level string
				Locations     []struct {
					PhysicalLocation struct {
						ArtifactLocation struct{ URI string }
						Region           struct{ StartLine int }
					}
				}
			}
		}
	}
	text := format.SARIF(changes.Findings, "other.yaml")
	if err := json.Unmarshal([]byte(text), &log); err != nil {
		t.Fatal(err)
	}
	first := log.Runs[0].Results[0]
	if at := first.Locations[0].PhysicalLocation; first.RuleID != "connection-lost" || first.Level != "error" ||
		at.ArtifactLocation.URI != "my%20app/all.yaml" || at.Region.StartLine != 7 {
		t.Error(text)
	}
}

func TestDiagrams(t *testing.T) {
	table, _ := diff(t)
	table.Map.Nodes[0].Name = `db"]\`
	contains(t, format.Mermaid(table.Map), `subgraph g0["default"]`, `n0["db#34;]\"]`, `n1 -.->|"lost 5432"| n0`,
		"stroke:red", "n0 --> n1\n")
	contains(t, format.DOT(table.Map), `n0 [label="db\"]\\"]`, `n1 -> n0 [label="lost 5432" color=red`)
}
