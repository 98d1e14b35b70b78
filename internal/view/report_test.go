package view_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"towtank/internal/view"
	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

const failingScenario = `nodes n1 n2
pod default/client node=n1
pod default/web node=n2 app=web
apply web.yaml
settle
probe default/client -> svc/default/web expect ok
-- web.yaml --
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: webb}, ports: [{port: 80}]}
`

// report writes a report to a file, and returns its name.
func report(t *testing.T, title string, runs []*record.Run) string {
	t.Helper()
	data, err := view.Report(title, runs)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "run.html")
	if err := os.WriteFile(file, data, 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

// A report opens from disk without a network, and shows the failed step.
func TestReport(t *testing.T) {
	f, err := lang.Parse("</script>.scenario", []byte(failingScenario))
	if err != nil {
		t.Fatal(err)
	}
	r := record.New(f, failingScenario)
	run(t, failingScenario, r, r.Watch(runner.Options{Seed: 1}))
	file := report(t, "A report", []*record.Run{r.Run, {File: "other.scenario", Result: runner.Pass}})
	p := open(t)
	p.ok(p.Call("Network.emulateNetworkConditions",
		map[string]any{"offline": true, "latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}, nil))
	p.ok(p.Open("file://" + file))
	p.wait("globalThis.towtankPage?.packet")
	if got := p.text("document.getElementById('answer').textContent"); !strings.Contains(got,
		"selector app=webb matches no Pod") {
		t.Errorf("found %q", got)
	}
	newAxe(t).check(p, "a report")
	for _, r := range p.Requests() {
		if !strings.HasPrefix(r, "file://") && !strings.HasPrefix(r, "data:") && r != "about:blank" {
			t.Errorf("the report asked for %s", r)
		}
	}
}

// A report has only the results of passed runs. The page explains that at once, and still does after a resize.
func TestReportOfPassedRuns(t *testing.T) {
	held := &record.Run{File: "a.scenario", Source: "nodes n1\n", Result: runner.Pass,
		Steps: []record.Step{{Line: 1, Text: "nodes n1", Result: runner.Pass}}}
	file := report(t, "All is well", []*record.Run{held, {File: "b.scenario", Result: runner.Pass}})
	p := open(t)
	p.ok(p.Open("file://" + file))
	p.wait("globalThis.towtankPage?.run")
	p.ok(p.Size(1200, 900, false))
	p.wait("innerWidth === 1200")
	p.ok(p.Eval("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))", nil))
	if got := p.text("document.getElementById('board').textContent"); got !=
		"It passed. Only failed runs are drawn here." {
		t.Errorf("found %q", got)
	}
}

// A report without a failed step opens at the violated invariant. Findings of towtank fuzz produce such reports.
func TestReportBeginsAtABrokenInvariant(t *testing.T) {
	const text = "nodes n1\nsettle\npod default/a node=n1\nsettle\nadvance 5s\n"
	f, err := lang.Parse("x.scenario", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	r := record.New(f, text)
	run(t, text, r, r.Watch(runner.Options{Seed: 1}))
	r.Run.Result = runner.Fail
	r.Run.Invariants = []record.Invariant{{ID: 2, Title: "nothing is left over", Node: "n1", After: 2}}
	file := report(t, "A finding", []*record.Run{r.Run})
	p := open(t)
	p.ok(p.Open("file://" + file))
	p.wait("globalThis.towtankPage?.run")
	if got := p.text("document.getElementById('answer').textContent"); got !=
		"After line 2 this invariant fails on n1: nothing is left over." {
		t.Errorf("found %q at %s", got, p.text("document.getElementById('now').textContent"))
	}
}
