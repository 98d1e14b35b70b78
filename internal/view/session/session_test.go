package session_test

import (
	"os"
	"strings"
	"testing"

	"towtank/internal/view/session"
	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
	"towtank/scenarios/runner/table"
	"towtank/sim/kube"
)

const first = "../../../scenarios/tour/first.scenario"

func read(t testing.TB, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// Recording changes nothing in a run: its event log has the same hash.
func TestRecordedRunIsTheSame(t *testing.T) {
	for _, path := range []string{first, "../../../scenarios/tour/faults.scenario"} {
		source := read(t, path)
		f, err := lang.Parse(path, []byte(source))
		if err != nil {
			t.Fatal(err)
		}
		plain, err := runner.Run(f, runner.Options{Seed: 3}, runner.Discard{})
		if err != nil {
			t.Fatal(err)
		}
		rec := record.New(f, source)
		recorded, err := runner.Run(f, rec.Watch(runner.Options{Seed: 3}), rec)
		if err != nil || plain.LogHash == "" || recorded.LogHash != plain.LogHash {
			t.Errorf("%s: recorded %s, else %s (%v)", path, recorded.LogHash, plain.LogHash, err)
		}
		ended := (&session.Session{}).Do(session.Request{Do: "end", File: path, Source: source, Seed: 3})
		if ended.Run == nil || ended.Run.LogHash != plain.LogHash {
			t.Errorf("%s: the session ends with %+v, want hash %s", path, ended, plain.LogHash)
		}
	}
}

// A session handles the page's typical requests: run, try a packet in the final and in an earlier state, dump a node.
func TestSession(t *testing.T) {
	var s session.Session
	request := func(q session.Request) session.Response {
		t.Helper()
		q.File = "first.scenario"
		q.Source = read(t, first)
		q.Seed = 1
		r := s.Do(q)
		if len(r.Errors) > 0 {
			t.Fatalf("%+v: %+v", q.Do, r.Errors)
		}
		return r
	}
	run := request(session.Request{Do: "run"}).Run
	if run.Result != runner.Pass || len(run.Steps) != 22 || len(run.Packets) != 8 {
		t.Errorf("found %s, %d steps, %d packets", run.Result, len(run.Steps), len(run.Packets))
	}
	things := map[string]record.Thing{}
	for _, m := range run.Moments {
		for _, x := range m.Set {
			things[x.ID] = x
		}
	}
	if x := things["egress/client"]; x.Node != "n2" || x.Wrong != "" || len(x.IPs) != 1 || x.IPs[0] != "172.18.0.50" {
		t.Errorf("Egress: found %+v", x)
	}
	if x := things["pod/default/web-2"]; x.Wrong != "not ready" || x.Node != "n2" {
		t.Errorf("the Pod that is not ready: found %+v", x)
	}
	if p := request(session.Request{Do: "try", From: "default/client",
		To: "svc/default/web"}).Packet; p.Backend != "default/web-1" || p.Verdict != "ok" || len(p.Way) == 0 {
		t.Errorf("found %+v", p)
	}
	// After the first three steps there is no Pod yet. After the first settle, both Pods answer.
	q := session.Request{Do: "try", File: "f", Source: read(t, first), Seed: 1, From: "default/client", To: "ext",
		Step: 3}
	if r := s.Do(q); len(r.Errors) == 0 {
		t.Errorf("a Pod that is not there sent a packet: %+v", r.Packet)
	}
	if p := request(session.Request{Do: "try", From: "default/web-2", To: "svc/default/web",
		Step: 9}).Packet; p.Verdict != "ok" {
		t.Errorf("found %+v", p)
	}
	if text := request(session.Request{Do: "dump", Node: "n1"}).Text; !strings.Contains(text, "table=33") {
		t.Errorf("found a dump without flows:\n%.300s", text)
	}
}

// An error names the file and the line, so that the page can show it there.
func TestErrorsNameFileAndLine(t *testing.T) {
	const invalidManifest = "nodes n1\napply a.yaml\n-- a.yaml --\n" +
		"apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {ports: [{port: 80, targetPort: 70000}]}\n"
	for source, want := range map[string]record.Error{
		"nodes n1\nprobee a -> b\n":                {Line: 2},
		invalidManifest:                            {File: "a.yaml", Line: 4},
		"nodes n1\nprobe default/a -> default/b\n": {Line: 2},
	} {
		var s session.Session
		r := s.Do(session.Request{Do: "run", File: "x.scenario", Source: source})
		errs := r.Errors
		if r.Run != nil {
			errs = append(errs, r.Run.Errors...)
		}
		if len(errs) != 1 || errs[0].File != want.File || errs[0].Line != want.Line || errs[0].Text == "" {
			t.Errorf("%q: found %+v, want it at %+v", source, errs, want)
		}
	}
}

// The output of kubectl get -o yaml becomes a scenario that runs, without derived objects and without secrets.
func TestPaste(t *testing.T) {
	var s session.Session
	made := s.Do(session.Request{Do: "paste", Source: read(t, "testdata/kubectl-get.yaml")})
	if len(made.Errors) > 0 {
		t.Fatal(made.Errors)
	}
	if strings.Contains(made.Text, "hunter2") {
		t.Error("a password is in the scenario")
	}
	r := s.Do(session.Request{Do: "run", File: "pasted", Source: made.Text, Seed: 1})
	if r.Run == nil || r.Run.Result != runner.Pass {
		t.Fatalf("found %+v in\n%s", r, made.Text)
	}
	p := s.Do(session.Request{Do: "try", File: "pasted", Source: made.Text, Seed: 1, From: "ext",
		To: "nodeport/worker-1/shop/web"})
	if p.Packet == nil || p.Packet.Verdict != "ok" || !strings.HasPrefix(p.Packet.Backend, "shop/web-") {
		t.Errorf("found %+v", p)
	}
}

// A container need not declare the port at which it listens.
func TestPodsWithoutDeclaredPortsAnswer(t *testing.T) {
	var s session.Session
	made := s.Do(session.Request{Do: "paste", Source: `apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{name: http, port: 80}, {name: dns, port: 53, targetPort: 5353, protocol: UDP}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: c, image: nginx}]}
`})
	for _, to := range []string{"svc/default/web:http", "svc/default/web:dns"} {
		r := s.Do(session.Request{Do: "try", File: "pasted", Source: made.Text, Seed: 1, From: "default/web-0", To: to})
		if r.Packet == nil || r.Packet.Verdict != "ok" {
			t.Errorf("%s: found %+v in\n%s", to, r, made.Text)
		}
	}
}

func BenchmarkRecord(b *testing.B) {
	source := read(b, first)
	for b.Loop() {
		var s session.Session
		s.Do(session.Request{Do: "run", Source: source, Seed: 1})
	}
}

func BenchmarkPlain(b *testing.B) {
	source := read(b, first)
	for b.Loop() {
		f, _ := lang.Parse("", []byte(source))
		runner.Run(f, runner.Options{Seed: 1, NoEnd: true}, runner.Discard{})
	}
}

// Pods in the input keep their state and are not recreated, even if their ReplicaSet is not in the input.
func TestPodsThatRanStayAsTheyWere(t *testing.T) {
	made, err := session.FromManifests(lang.Manifest{Name: "get.yaml", Data: []byte(`apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, uid: d}
  spec:
    replicas: 2
    selector: {matchLabels: {app: web}}
    template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: x}]}}
- apiVersion: v1
  kind: Pod
  metadata:
    name: web-77f-x
    labels: {app: web, pod-template-hash: 77f}
    ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-77f, uid: r, controller: true}]
  spec: {nodeName: w1, containers: [{name: c, image: x}]}
  status: {phase: Running, conditions: [{type: Ready, status: "False"}]}
- apiVersion: v1
  kind: Pod
  metadata: {name: job-x, labels: {app: web}}
  spec: {nodeName: w1, containers: [{name: c, image: x}]}
  status: {phase: Succeeded}
`)})
	if err != nil {
		t.Fatal(err)
	}
	f, err := lang.Parse("get.yaml", []byte(made.Text))
	if err != nil {
		t.Fatal(err)
	}
	var live *runner.Live
	if _, err := runner.Run(f, runner.Options{Seed: 1, NoEnd: true, Live: func(l *runner.Live) { live = l }},
		runner.Discard{}); err != nil {
		t.Fatal(err)
	}
	if got := table.Objects(kube.KindPod, live.World().Kube.List(kube.KindPod)); strings.Count(got, "\n") != 2 ||
		!strings.Contains(got, "web-77f-x   0/1 ") {
		t.Errorf("found\n%s", got)
	}
}

// The page gets the table of towtank try, and a scenario in which a cell's probe has the result that the cell shows.
func TestTable(t *testing.T) {
	var s session.Session
	r := s.Do(session.Request{Do: "table", Seed: 1, Source: `{apiVersion: v1, kind: Pod, metadata: {name: p},
  spec: {containers: [{name: c, image: x, ports: [{containerPort: 81, hostPort: 80}]}]}}`})
	if !strings.Contains(string(r.Table), `"outside":{"verdict":"reached","text":"✓","probe":{"to":"node/n1:80/tcp"`) {
		t.Fatalf("found %s %v", r.Table, r.Errors)
	}
	r = s.Do(session.Request{Do: "try", Source: r.Text, Seed: 1, From: "ext", To: "node/n1:80/tcp"})
	if r.Packet == nil || r.Packet.Backend != "default/p" {
		t.Errorf("found %+v", r)
	}
}
