package cli_test

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"towtank/cmd/towtank/cli"
	"towtank/e2e/machine/vswitchd"
	"towtank/scenarios/report"
)

// good is a scenario that passes. Each test changes the part that it checks.
const good = `# Two Pods and a Service.
nodes n1 n2
external ext
pod default/client node=n1
pod default/web node=n2 app=web
apply web.yaml
settle
probe default/client -> svc/default/web expect ok backend=default/web
probe default/client -> 10.96.0.99:80 expect drop
-- web.yaml --
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
`

// unmet is good with a failing expectation in line 8.
var unmet = strings.Replace(good, "expect ok backend=default/web", "expect ok backend=default/client", 1)

// broken has two mistakes, in lines 2 and 3.
const broken = "nodes n1\npodd default/a node=n1\nprobe default/a -> ext exepct ok\n"

// dir writes files to a temporary directory, and returns that directory.
func dir(t *testing.T, files map[string]string) string {
	t.Helper()
	d := t.TempDir()
	for name, text := range files {
		path := filepath.Join(d, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return d
}

func file(t *testing.T, text string) string {
	t.Helper()
	return filepath.Join(dir(t, map[string]string{"x.scenario": text}), "x.scenario")
}

// call runs the command line with the given standard input, and returns its exit status and output.
func call(t testing.TB, stdin string, args ...string) (code int, out, errs string) {
	var o, e bytes.Buffer
	code = cli.Main(args, strings.NewReader(stdin), &o, &e)
	return code, o.String(), e.String()
}

func contains(t *testing.T, what, text string, want ...string) {
	t.Helper()
	for _, w := range want {
		if !strings.Contains(text, w) {
			t.Errorf("%s lacks %q:\n%s", what, w, text)
		}
	}
}

func TestRunPrintsTheResultOnly(t *testing.T) {
	path := file(t, good)
	code, out, errs := call(t, "", "run", "--seed", "7", path)
	if code != 0 || errs != "" {
		t.Errorf("status %d, stderr %q", code, errs)
	}
	line := regexp.MustCompile(`^PASS sim seed=7 steps=8 virtual=\S+ wall=\S+ hash=[0-9a-f]{12}  \S+x\.scenario\n$`)
	if !line.MatchString(out) {
		t.Errorf("found %q, want %s", out, line)
	}
}

func TestVerboseShowsEveryStep(t *testing.T) {
	_, out, _ := call(t, "", "run", "-v", file(t, good))
	contains(t, "stdout", out, ":2 ok nodes n1 n2\n", ":9 ok probe default/client -> 10.96.0.99:80 expect drop\n")
}

func TestUnmetExpectationShowsWhatWasSeenAndTheWay(t *testing.T) {
	path := file(t, unmet)
	code, out, errs := call(t, "", "run", "--seed", "3", path)
	if code != 1 || errs != "" {
		t.Errorf("status %d, stderr %q", code, errs)
	}
	contains(t, "stdout", out,
		path+":8 FAIL probe default/client -> svc/default/web expect ok backend=default/client\n",
		"  want  ok backend=default/client\n", "  got   ok ", "backends=default/web:8080",
		"want backend=default/client",
		"  Service default/web does not select Pod default/client.\n",
		"  request\n", "    n1\n", "table 33 ServiceLB", "← Service default/web", "    n2\n",
		"FAIL sim seed=3", "replay: towtank run --seed 3 "+path+"\n")
	if strings.Contains(out, " ok nodes") {
		t.Errorf("steps that held are shown without -v:\n%s", out)
	}
	_, out, _ = call(t, "", "run", "--seed", "3", "-v", path)
	contains(t, "stdout with -v", out, "table 43 DecTTL", "  reply\n", "    n2\n", "default via 10.10.2.1")
}

func TestBrokenFileNamesEveryLine(t *testing.T) {
	path := file(t, broken)
	code, out, errs := call(t, "", "run", path)
	if code != 2 || out != "" {
		t.Errorf("status %d, stdout %q", code, out)
	}
	contains(t, "stderr", errs, path+":2: ", `"podd"`, `"pod"`, path+":3: ", `"expect"`)
}

func TestWhatOnlyTheRunShowsToBeWrong(t *testing.T) {
	path := file(t, "nodes n1\nsettle\nprobe default/ghost -> node/n1 expect ok\n")
	code, _, errs := call(t, "", "run", path)
	if code != 2 || !strings.HasPrefix(errs, path+":3: ") {
		t.Errorf("status %d, stderr %q", code, errs)
	}
}

func TestDirectories(t *testing.T) {
	d := dir(t, map[string]string{
		"b/two.scenario": unmet, "a/one.scenario": good, "c/three.scenario": "backends netns\nnodes n1\n",
		"a/notes.txt": "", "a/testdata/x.scenario": broken, ".git/x.scenario": broken,
	})
	for _, jobs := range []string{"1", "4"} {
		code, out, errs := call(t, "", "run", "--jobs", jobs, d)
		if code != 1 || errs != "" || strings.Contains(out, "PASS sim") || strings.Contains(out, "SKIP sim") {
			t.Errorf("status %d, stderr %q; want nothing of files that passed or were skipped:\n%s", code, errs, out)
		}
		contains(t, "stdout", out, "\n3 files: 1 passed, 1 failed, 1 skipped (sim, seed 1, ",
			"  1 skipped: for netns only\n")
		code, out, errs = call(t, "", "run", "-v", "--jobs", jobs, d)
		if code != 1 || errs != "" {
			t.Errorf("status %d, stderr %q", code, errs)
		}
		one := strings.Index(out, "PASS sim")
		two := strings.Index(out, "FAIL sim")
		three := strings.Index(out, "SKIP sim")
		if one < 0 || two < one || three < two {
			t.Errorf("results are not in the order of the files:\n%s", out)
		}
		contains(t, "stdout", out, "\n3 files: 1 passed, 1 failed, 1 skipped (sim, seed 1, ")
	}
	code, out, errs := call(t, "", "run", filepath.Join(d, "a"), filepath.Join(d, "a", "testdata", "x.scenario"))
	if code != 2 {
		t.Errorf("status %d, want 2: a file is broken", code)
	}
	contains(t, "stdout", out, "2 files: 1 passed, 0 failed, 0 skipped, 1 invalid")
	contains(t, "stderr", errs, "x.scenario:2: ")
}

func TestJUnit(t *testing.T) {
	d := dir(t, map[string]string{"a.scenario": good, "b.scenario": unmet, "c.scenario": "backends netns\nnodes n1\n",
		"d.scenario": broken})
	results := filepath.Join(t.TempDir(), "results.xml")
	if code, _, errs := call(t, "", "run", "--junit", results, d); code != 2 {
		t.Errorf("status %d, stderr %q", code, errs)
	}
	data, err := os.ReadFile(results)
	if err != nil {
		t.Fatal(err)
	}
	var suite report.JUnit
	if err := xml.Unmarshal(data, &suite); err != nil {
		t.Fatal(err)
	}
	if suite.Tests != 4 || suite.Failures != 1 || suite.Errors != 1 || suite.Skipped != 1 {
		t.Errorf("found %+v", suite)
	}
	contains(t, "results", string(data), "b.scenario:8 FAIL probe",
		"Service default/web does not select Pod default/client.", "d.scenario:2: ",
		`<skipped message="for netns only">`)
}

func TestStandardInput(t *testing.T) {
	code, out, _ := call(t, unmet, "run", "-")
	if code != 1 {
		t.Errorf("status %d", code)
	}
	contains(t, "stdout", out, "stdin:8 FAIL ", "replay: towtank run --seed 1 - ")
}

func TestStatusOfCalls(t *testing.T) {
	skipped := file(t, "backends netns\nnodes n1\n")
	path := file(t, good)
	for _, c := range []struct {
		args []string
		code int
		errs string
	}{
		{[]string{"run", skipped}, 3, ""},
		{[]string{"run", "--backend", "cluster", "--kubeconfig", "no-such-file", path}, 3, "no-such-file"},
		{[]string{"run", "--kubeconfig", "f", path}, 2,
			"--kubeconfig, --image and --free-addresses are for --backend cluster"},
		{[]string{"run", "--backend", "ovsdumy", path}, 2, `did you mean "ovsdummy"?`},
		{[]string{"run", "no-such.scenario"}, 2, "no-such.scenario: no such file"},
		{[]string{"run", t.TempDir()}, 2, "there is no .scenario file below it"},
		{[]string{"run"}, 2, "towtank run: give files"},
		{[]string{"run", "--sede", "1", path}, 2, "towtank run: unknown flag: --sede; see towtank run --help"},
		{[]string{"run", "--seed", "x", path}, 2, "seed"},
		{[]string{"run", "--events", "e", path, path}, 2, "--events: want one scenario file, found 2"},
		{[]string{"rum", path}, 2, `unknown command "rum"; did you mean "run"?`},
		{[]string{"trace", path, "default/client"}, 2, "usage: towtank trace [FILE] FROM TO"},
		{[]string{"trace", path, "default/client", "-"}, 2, "redirection"},
		{[]string{"trace", path, "default/client", "exd"}, 2, `did you mean "ext"?`},
		{[]string{"trace", path, "default/ghost", "ext"}, 2, "default/ghost"},
		{[]string{"trace", "--line", "99", path, "default/client", "ext"}, 2, "--line 99"},
		{[]string{"dump", path, "n7"}, 2, `unknown node "n7"`},
		{[]string{"dump", path, "n1", "swtch"}, 2, `did you mean "switch"?`},
		{[]string{"fmt", "--check", file(t, broken)}, 2, ":2: "},
		{[]string{"--help"}, 0, ""},
		{[]string{"help", "run"}, 0, ""},
		{[]string{"language"}, 0, ""},
	} {
		code, _, errs := call(t, "", c.args...)
		if code != c.code || !strings.Contains(errs, c.errs) {
			t.Errorf("towtank %s: status %d, stderr %q; want %d, %q", strings.Join(c.args, " "), code, errs, c.code,
				c.errs)
		}
	}
}

// TestJSON checks the keys that a consumer may rely on.
func TestJSON(t *testing.T) {
	looped := strings.Replace(unmet, "probe default/client -> 10.96.0.99:80 expect drop",
		"for X in a,b {\n  label node/n1 k=$X\n}", 1)
	code, out, _ := call(t, "", "run", "--json", file(t, looped))
	if code != 1 {
		t.Errorf("status %d", code)
	}
	keys := map[string][]string{
		"step":      {"v", "kind", "file", "line", "index", "iter", "text", "t_ns", "result", "want", "got", "trace"},
		"invariant": {"v", "kind", "id", "node", "after", "result", "detail"},
		"end": {"v", "kind", "file", "backend", "seed", "result", "steps", "failed", "t_ns", "wall_ms", "logHash",
			"faultsUnused", "replay"},
	}
	seen := map[string]int{}
	var failed, loop map[string]any
	for line := range strings.SplitSeq(strings.TrimSpace(out), "\n") {
		var v map[string]any
		if err := json.Unmarshal([]byte(line), &v); err != nil {
			t.Fatalf("%v: %s", err, line)
		}
		kind, _ := v["kind"].(string)
		seen[kind]++
		if keys[kind] == nil || v["v"] != 1.0 {
			t.Errorf("kind or version is not known: %s", line)
		}
		for _, k := range keys[kind] {
			if v[k] == nil {
				t.Errorf("%s lacks %s: %s", kind, k, line)
			}
		}
		if v["result"] == "fail" && kind == "step" {
			failed = v
		}
		if text, _ := v["text"].(string); strings.HasSuffix(text, "k=b") {
			loop = v
		}
	}
	if seen["step"] == 0 || seen["end"] != 1 {
		t.Errorf("kinds: %v", seen)
	}
	got, _ := failed["got"].(map[string]any)
	if got["verdict"] != "ok" || got["backends"].(map[string]any)["default/web:8080"] != 1.0 ||
		len(failed["trace"].([]any)) < 10 {
		t.Errorf("the failed step is %v", failed)
	}
	if iter, _ := loop["iter"].(map[string]any); iter["X"] != "b" {
		t.Errorf("the step of the loop is %v", loop)
	}
}

// TestJSONWants checks that the JSON output has the expected value of each expectation, the losses of a stream, and a
// description of each fault that never triggered.
func TestJSONWants(t *testing.T) {
	_, out, _ := call(t, "", "run", "--json", file(t, `nodes n1
external ext
pod default/a node=n1
settle
mark
fail n1 flush
stream s ext -> node/n1 every=100ms
advance 1s
stream-stop s expect lost<=0 source=ext
expect-status pod default/a status.phase=Running
expect-event pod default/a reason=Nothing count=0
expect-writes n1 switch<=9 host=0
expect-objects n1 unit=pod/default/a count>=1
expect-dump n1 host lacks "99.0.0.0/8"
expect-clean n1
probe ext -> node/n1 expect ok source=ext
keep
`))
	want := map[string]string{
		"stream-stop": "lost<=0 source=ext", "expect-status": "status.phase=Running",
		"expect-event":  "reason=Nothing count=0",
		"expect-writes": "switch<=9 host=0", "expect-objects": "unit=pod/default/a count>=1",
		"expect-dump":  "host lacks 99.0.0.0/8",
		"expect-clean": "clean", "probe": "ok source=ext",
	}
	for line := range strings.SplitSeq(strings.TrimSpace(out), "\n") {
		var v struct {
			Kind, Text   string
			Result       string
			Want         map[string]string
			Got          map[string]any
			FaultsUnused []string
		}
		if err := json.Unmarshal([]byte(line), &v); err != nil {
			t.Fatalf("%v: %s", err, line)
		}
		command, _, _ := strings.Cut(v.Text, " ")
		if v.Want["expect"] != want[command] {
			t.Errorf("%s: wants %q, want %q", v.Text, v.Want["expect"], want[command])
		}
		if lost, ok := v.Got["lost"]; command == "stream-stop" && (!ok || lost != 0.0 || v.Result != "pass") {
			t.Errorf("%s: %s", v.Text, line)
		}
		if v.Kind == "end" && (len(v.FaultsUnused) != 1 || !strings.Contains(v.FaultsUnused[0], "mode=refuse")) {
			t.Errorf("unused faults: %v", v.FaultsUnused)
		}
	}
}

func TestSameSeedSameEvents(t *testing.T) {
	path := file(t, good)
	logs := [2]string{}
	for i := range logs {
		name := filepath.Join(t.TempDir(), "events")
		if code, _, errs := call(t, "", "run", "--events", name, path); code != 0 {
			t.Fatalf("status %d: %s", code, errs)
		}
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		logs[i] = string(data)
	}
	if logs[0] != logs[1] || strings.Count(logs[0], "\n") < 20 {
		t.Errorf("the logs have %d and %d bytes", len(logs[0]), len(logs[1]))
	}
}

func TestADashNamesNoOutputFile(t *testing.T) {
	path := file(t, good)
	t.Chdir(t.TempDir())
	_, out, _ := call(t, "", "run", "--events", "-", path)
	contains(t, "the output", out, " flush zone=0 source=10.10.")
	for _, flag := range []string{"--junit", "--pcap", "--report"} {
		_, _, errs := call(t, "", "run", flag, "-", path)
		contains(t, "the error", errs, flag+": found -, allowed: the name of a file")
	}
	if _, err := os.Stat("-"); err == nil {
		t.Error("a file named - was created")
	}
}

func TestEventsDescribeFlushes(t *testing.T) {
	name := filepath.Join(t.TempDir(), "events")
	if code, _, errs := call(t, "", "run", "--events", name, file(t, good)); code != 0 {
		t.Fatalf("status %d: %s", code, errs)
	}
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	contains(t, "the event log", string(data), " flush zone=0 source=10.10.")
	if strings.Contains(string(data), "invalid ") {
		t.Errorf("the event log has unset fields:\n%s", data)
	}
}

func TestAgentLogKeepsTheHash(t *testing.T) {
	path := file(t, "nodes n1\nsettle\nfail n1 switch\npod default/a node=n1\nsettle\n")
	for _, command := range []string{"run", "replay"} {
		code, _, log := call(t, "", command, "--agent-log", path)
		if code != 0 || !regexp.MustCompile(`(?m)^ +[\d.]+s n1 E .*refused`).MatchString(log) {
			t.Errorf("%s: status %d, log %q", command, code, log)
		}
	}
	_, with, _ := call(t, "", "replay", "--agent-log", path)
	if _, without, _ := call(t, "", "replay", path); with != without || !strings.Contains(with, "hash=") {
		t.Errorf("with the log: %s\nwithout: %s", with, without)
	}
}

func TestFmt(t *testing.T) {
	untidy := strings.Replace(good, "nodes n1 n2", "nodes   n1  n2", 1)
	path := file(t, untidy)
	if code, out, _ := call(t, untidy, "fmt"); code != 0 || out != good {
		t.Errorf("status %d, found:\n%s", code, out)
	}
	if code, out, _ := call(t, "", "fmt", "--check", path); code != 1 || out != filepath.ToSlash(path)+"\n" {
		t.Errorf("--check: status %d, found %q", code, out)
	}
	_, out, _ := call(t, "", "fmt", "-d", path)
	contains(t, "diff", out, "\n-nodes   n1  n2\n", "\n+nodes n1 n2\n", "\n external ext\n")
	if code, out, errs := call(t, "", "fmt", "-w", path); code != 0 || out+errs != "" {
		t.Errorf("-w: status %d, found %q", code, out+errs)
	}
	if data, err := os.ReadFile(path); err != nil || string(data) != good {
		t.Errorf("the file is now %v\n%s", err, data)
	}
	if code, out, _ := call(t, "", "fmt", "--check", path); code != 0 || out != "" {
		t.Errorf("--check after -w: status %d, found %q", code, out)
	}
}

// A change that the API rejects is reported with its file and line, and the rest of the scenario still runs. The exit
// status is 2, because the scenario did not run as written.
func TestRefusedChangeDoesNotEndTheScenario(t *testing.T) {
	refused := strings.Replace(good, "settle\n",
		"delete egress nosuch\nsettle\nprobe default/client -> default/web expect drop\n", 1)
	code, out, errs := call(t, "", "run", file(t, refused))
	if code != 2 {
		t.Errorf("exit status %d, want 2", code)
	}
	contains(t, "the output", out, `x.scenario:7 FAIL delete egress nosuch`, `"nosuch" not found`,
		`x.scenario:9 FAIL probe default/client -> default/web expect drop`)
	contains(t, "standard error", errs, `x.scenario:7: delete egress nosuch: `)
}

// needOVS fails the test if Open vSwitch is not installed. On a developer's machine it skips the test instead.
func needOVS(t *testing.T) {
	if testing.Short() {
		t.Skip("part of make test-nodes")
	}
	if err := vswitchd.Available(); err != nil {
		if os.Getenv("TOWTANK_OVS") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
}

// The good scenario behaves the same in the simulator and on Open vSwitch. If a line runs on only one backend, diff
// reports a difference: in a node's state or, without a settle, in a probe's result.
func TestDiff(t *testing.T) {
	needOVS(t)
	code, out, errs := call(t, "", "diff", file(t, good))
	if code != 0 || !strings.Contains(out, "no difference between sim and ovsdummy") {
		t.Errorf("exit status %d\n%s%s", code, out, errs)
	}
	for _, c := range []struct {
		change string
		want   []string
	}{
		{"[sim] delete service default/web\nsettle\n", []string{":8 differs: dump n1 switch", "only on sim:",
			"only on ovsdummy:", "nw_dst=10.96.0.2,tp_dst=80"}},
		{"settle\n[sim] host n2 : ip addr del 172.18.0.12/16 dev eth0\nprobe default/client -> node/n2 expect ok\n",
			[]string{
				":9 differs: probe default/client -> node/n2 expect ok", "verdict    drop", "ok", "on sim:",
				"on ovsdummy:"}},
	} {
		code, out, errs := call(t, "", "diff", file(t, strings.Replace(good, "settle\n", c.change, 1)))
		if code != 1 {
			t.Errorf("exit status %d, want 1\n%s%s", code, out, errs)
		}
		contains(t, "the output", out, c.want...)
	}
	if code, _, errs := call(t, "", "diff", "--backend", "sim", file(t, good)); code != 2 ||
		!strings.Contains(errs, "ovsdummy") {
		t.Errorf("--backend sim: exit status %d\n%s", code, errs)
	}
}

// A scenario may apply manifest files from its own directory.
func TestManifestBesideTheScenario(t *testing.T) {
	name, manifest, _ := strings.Cut(good, "-- web.yaml --\n")
	scenario := strings.Replace(name, "apply web.yaml", "apply ../deploy/web.yaml", 1)
	d := dir(t, map[string]string{"tests/a.scenario": scenario, "deploy/web.yaml": manifest})
	path := filepath.Join(d, "tests", "a.scenario")
	if code, out, errs := call(t, "", "run", path); code != 0 {
		t.Errorf("status %d\n%s%s", code, out, errs)
	}
	if code, out, errs := call(t, "", "fmt", path); code != 0 || out != scenario {
		t.Errorf("fmt: status %d, found\n%s%s\nwant\n%s", code, out, errs, scenario)
	}
	if err := os.Remove(filepath.Join(d, "deploy", "web.yaml")); err != nil {
		t.Fatal(err)
	}
	code, _, errs := call(t, "", "run", path)
	if code != 2 || !strings.Contains(errs, `a.scenario:6: apply: unknown file "../deploy/web.yaml"`) {
		t.Errorf("status %d, stderr %q", code, errs)
	}
}

// run, get events and try all report that a node has no address left for a Pod.
func TestPodsThatDoNotStart(t *testing.T) {
	text := "option podCIDRSize=29\nnodes n1\nfor I in 1..8 {\n  pod default/p${I} node=n1\n}\nsettle\n"
	path := file(t, text)
	_, out, _ := call(t, "", "run", path)
	contains(t, "run", out, "settle\n  Pod default/p6 has no address yet: ",
		"no IP addresses available in range set: 10.10.1.0/29", "The same is true of 2 other Pods.", "PASS")
	_, out, _ = call(t, "", "get", path, "events")
	contains(t, "get events", out, "Warning", "FailedCreatePodSandBox", "pod/default/p8", "no IP addresses available")
	code, out, _ := call(t, "", "try", path)
	contains(t, "try", out, "Pod default/p6 has no address yet")
	if code != 1 {
		t.Errorf("try: status %d, want 1: there are Pods that do not run", code)
	}
}

func TestReportThatCannotBeWritten(t *testing.T) {
	for _, flag := range []string{"--report", "--junit"} {
		code, out, errs := call(t, "", "run", flag, filepath.Join(t.TempDir(), "no", "file"), file(t, good))
		contains(t, "errors", errs, flag+": open ", "no such file or directory")
		if code != 2 || out != "" {
			t.Errorf("%s: status %d and %q, want 2 before anything ran", flag, code, out)
		}
	}
}
