package report_test

import (
	"strings"
	"testing"
	"time"

	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

var (
	failed = runner.Step{
		File: "x.scenario", Line: 4, Index: 3, Iter: map[string]string{"N": "n1", "A": "x"}, Text: "probe a -> b",
		Time:    time.Second,
		Outcome: runner.Fail, Want: map[string]string{"expect": "ok source=10.0.0.1"},
		Got: runner.Got{Verdict: "drop", Backends: map[string]int{"default/a:80": 2}}, Detail: "want ok, got drop",
		Why: "no Pod has the address 1.2.3.4",
		Trace: []runner.TraceLine{
			{Node: "n1", Where: "table 0 Root", Text: "cookie=0x1f, table=0, priority=200,ip actions=goto_table:10",
				Owner: "host"},
			{Node: "n1", Where: "table 20 UnSNAT", Text: "cookie=0x1f, table=20, priority=0 actions=goto_table:21",
				Owner: "host"},
			{Node: "n1", Where: "table 33 ServiceLB", Text: "cookie=0x2f, table=33, priority=1 actions=group:7",
				Owner: "Service default/web"},
			{Node: "n2", Where: "local", Text: "delivered: udp 1 -> 2 {tcp 3 -> 4 [SYN]}",
				Event: packet.Delivered{Outer: true}},
			{Node: "b", Where: "local", Text: "delivered: tcp 3 -> 4 [SYN]", Event: packet.Delivered{}},
			{Node: "b", Where: "route", Text: "no route", Drop: true},
		},
	}
	broken = runner.Invariant{ID: 3, Node: "n1", After: 4, Detail: "172.18.0.50 is on n1 and n2",
		Trace: failed.Trace[5:]}
	end = runner.End{
		File: "x.scenario", Backend: "sim", Seed: 9, Outcome: runner.Fail, Steps: 4, Failed: 2,
		Time: 61*time.Second + 123*time.Millisecond,
		Wall: 4567 * time.Microsecond, LogHash: "0123456789abcdef", FaultsUnused: []string{"n1 switch"},
		Replay: "towtank run --seed 9 x.scenario",
	}
)

func feedResults(o runner.Observer) {
	o.Step(runner.Step{File: "x.scenario", Line: 1, Text: "nodes n1", Outcome: runner.Pass})
	o.Step(failed)
	o.Invariant(broken)
	o.Invariant(runner.Invariant{ID: 1, Node: "n1", After: 4, OK: true})
	o.End(end)
}

func TestText(t *testing.T) {
	const head = `x.scenario:4 FAIL probe a -> b  # A=x N=n1
  No Pod has the address 1.2.3.4.
  want  ok source=10.0.0.1
  got   drop backends=default/a:80×2
`
	const tail = `    b
      local               delivered: tcp 3 -> 4 [SYN]
  reply
    b
    ✗ route               no route
x.scenario:4 FAIL invariant 3 on n1: each Egress IP has the right holder, and connections to the outside arrive
  172.18.0.50 is on n1 and n2
  request
    b
    ✗ route  no route
x.scenario: note: not every effect that this fault was for came: n1 switch
FAIL sim seed=9 steps=4 virtual=1m1.1s wall=5ms hash=0123456789ab  x.scenario
replay: towtank run --seed 9 x.scenario
`
	for _, c := range []struct {
		verbose bool
		want    string
	}{
		{false, head + `  request
    n1
      table 33 ServiceLB  priority=1  ← Service default/web
` + tail},
		{true, "x.scenario:1 ok nodes n1\n" + head + `  request
    n1
      table 0 Root        priority=200,ip actions=goto_table:10
      table 33 ServiceLB  priority=1 actions=group:7  ← Service default/web
    n2
      local               delivered: udp 1 -> 2 {tcp 3 -> 4 [SYN]}
` + tail},
	} {
		var b strings.Builder
		feedResults(&report.Text{W: &b, Verbose: c.verbose})
		if b.String() != c.want {
			t.Errorf("verbose=%t: found:\n%s\nwant:\n%s", c.verbose, b.String(), c.want)
		}
	}
}

func TestTextLimitsFailures(t *testing.T) {
	var b strings.Builder
	o := &report.Text{W: &b, Max: 1}
	o.Step(failed)
	o.Step(failed)
	o.Step(failed)
	if strings.Count(b.String(), "FAIL") != 1 || strings.Count(b.String(), "further failures") != 1 {
		t.Errorf("found:\n%s", b.String())
	}
}

func TestOnlyTheRealDropIsMarked(t *testing.T) {
	bystander := runner.TraceLine{Node: "n3", Where: "link eth0", Text: "other MAC", Event: packet.OtherMAC{},
		Drop: true}
	dropped := runner.TraceLine{Node: "n2", Where: "route", Text: "no route", Drop: true}
	for want, trace := range map[string][]runner.TraceLine{
		"✗ route":     {bystander, dropped, bystander},
		"✗ link eth0": {bystander},
	} {
		for _, stages := range []bool{false, true} {
			var b strings.Builder
			report.Path{Drop: true, Stages: stages}.Write(&b, trace)
			if strings.Count(b.String(), "✗") != 1 || !strings.Contains(b.String(), want) {
				t.Errorf("want only %q, found:\n%s", want, b.String())
			}
		}
	}
}

func TestColours(t *testing.T) {
	var b strings.Builder
	(&report.Text{W: &b, Color: true}).Step(failed)
	if !strings.Contains(b.String(), "\x1b[31;1mFAIL\x1b[0m") {
		t.Errorf("found:\n%q", b.String())
	}
}

func TestJSON(t *testing.T) {
	var b strings.Builder
	o := &report.JSON{W: &b}
	feedResults(o)
	if o.Err != nil {
		t.Fatal(o.Err)
	}
	lines := strings.Split(strings.TrimSpace(b.String()), "\n")
	want := []string{
		`{"v":1,"kind":"step","file":"x.scenario","line":1,"index":0,"iter":{},"text":"nodes n1",` +
			`"t_ns":0,"result":"pass","want":{},"got":{},"trace":[]}`,
		`{"v":1,"kind":"step","file":"x.scenario","line":4,"index":3,"iter":{"A":"x","N":"n1"},` +
			`"text":"probe a -> b","t_ns":1000000000,"result":"fail",` +
			`"want":{"expect":"ok source=10.0.0.1"},"got":{"verdict":"drop","backends":{"default/a:80":2}},` +
			`"detail":"want ok, got drop","why":"no Pod has the address 1.2.3.4","trace":[{"node":"n1"`,
		`{"v":1,"kind":"invariant","file":"x.scenario","id":3,"node":"n1","after":4,"result":"fail",` +
			`"detail":"172.18.0.50 is on n1 and n2","trace":[{"node":"b"`,
		`{"v":1,"kind":"invariant","file":"x.scenario","id":1,"node":"n1","after":4,"result":"pass","detail":""}`,
		`{"v":1,"kind":"end","file":"x.scenario","backend":"sim","seed":9,"result":"fail","steps":4,"failed":2,` +
			`"t_ns":61123000000,"wall_ms":4,` +
			`"logHash":"0123456789abcdef","faultsUnused":["n1 switch"],"replay":"towtank run --seed 9 x.scenario",` +
			`"skipped":0,"notes":[]}`,
	}
	if len(lines) != len(want) {
		t.Fatalf("found %d lines, want %d", len(lines), len(want))
	}
	for i := range want {
		if !strings.HasPrefix(lines[i], want[i]) {
			t.Errorf("found %s\nwant  %s", lines[i], want[i])
		}
	}
}
