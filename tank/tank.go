// Package tank gives a Go test a simulated Kubernetes cluster with a network: it applies objects, breaks things, and
// asks what a packet experiences. It runs on virtual time, needs no root, and does the same every time.
//
//	k := tank.Start(t, tank.AutoSettle())
//	k.Apply(deployment, service).CreatePod("default/client", "n1")
//	g.Expect(k.Connection("default/client", "svc/default/web")).To(tank.BeAnswered())
//
// Each call is a step of the scenario language (docs/reference/scenarios.md), so a test that fails prints a file that
// replays it.
// [Join] puts the same nodes under a real API server, such as envtest's. docs/simulator/go.md is the guide.
package tank

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"

	"k8s.io/client-go/kubernetes"

	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/internal/backend"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
)

// T is what a test has to be: *testing.T, or GinkgoT().
type T interface {
	Helper()
	Cleanup(func())
	Failed() bool
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	Skipf(format string, args ...any)
}

// Option changes how a tank starts.
type Option func(*setup)

type setup struct {
	nodes              []string
	settings           []string
	seed               uint64
	beside             bool
	volumes, balancers bool
	autoSettle         bool
}

// Nodes names the nodes. Without it they are n1 and n2.
func Nodes(names ...string) Option { return func(s *setup) { s.nodes = names } }

// With sets options of the scenario language: "ip=dual", "networkPolicy=audit".
func With(settings ...string) Option {
	return func(s *setup) { s.settings = append(s.settings, settings...) }
}

// Seed picks the order of what happens at the same time. Without it, it is 1.
func Seed(seed uint64) Option { return func(s *setup) { s.seed = seed } }

func setupOf(options []Option) setup {
	s := setup{nodes: []string{"n1", "n2"}, seed: 1}
	for _, o := range options {
		o(&s)
	}
	return s
}

// Tank is a running cluster. Its methods are for the test's goroutine, and end the test if a step fails. Its Client is
// for any goroutine.
type Tank struct {
	t      T
	lock   sync.Locker
	live   *scenarios.Live
	heard  *results
	file   lang.File // all steps so far
	client kubernetes.Interface
	crds   clientset.Interface
	remote *remote // nil unless the tank has joined an API server
	settling
	history history
	foreign map[string]foreignPolicy // by kind and name
}

// fileName is the name of the scenario in reports.
const fileName = "test.scenario"

// Start starts a cluster that ends with the test. Then all is deleted, and the test fails if something is left on a
// node. After suites.Use or spec.On it runs on that backend.
func Start(t T, options ...Option) *Tank {
	t.Helper()
	if err := backend.Check(); err != nil {
		t.Fatalf("%v", err)
	}
	s := setupOf(options)
	text := "nodes " + strings.Join(s.nodes, " ") + "\nsettle\n"
	if len(s.settings) > 0 {
		text = "option " + strings.Join(s.settings, " ") + "\n" + text
	}
	f, err := lang.Parse(fileName, []byte(text))
	if err != nil {
		t.Fatalf("%v", err)
	}
	k := &Tank{t: t, lock: &sync.Mutex{}, heard: &results{}, file: *f, settling: settling{auto: s.autoSettle}}
	run := backend.Run
	if run == nil {
		run = scenarios.Run
	}
	// A backend takes its nodes down when its run returns, so that waits for the end of the test.
	started, over, ended := make(chan *scenarios.Live), make(chan struct{}), make(chan error, 1)
	go func() {
		defer close(started)
		_, err := run(f, scenarios.Options{Seed: s.seed, NoEnd: true, Live: func(l *scenarios.Live) {
			started <- l
			<-over
		}}, k.heard)
		ended <- err
	}()
	if k.live = <-started; k.live == nil {
		if err := <-ended; err != nil {
			t.Fatalf("%v", err)
		}
		t.Skipf("%s", k.heard.end.Why)
	}
	t.Cleanup(func() {
		t.Helper()
		defer func() { close(over); <-ended }()
		k.end(s.seed)
	})
	if failed := k.heard.take(); failed != "" || k.heard.end.Err != nil {
		t.Fatalf("%s%v", failed, k.heard.end.Err)
	}
	k.client = k.newClient()
	return k
}

func (k *Tank) end(seed uint64) {
	k.t.Helper()
	k.lock.Lock()
	defer k.lock.Unlock()
	if !k.t.Failed() {
		if err := k.live.End(); err != nil {
			k.t.Errorf("%v", err)
		} else if left := k.heard.take(); left != "" {
			k.t.Errorf("at the end of the test:\n%s", left)
		}
	}
	if k.t.Failed() {
		k.t.Logf("To replay, save the text below as %s and run: towtank run --seed %d %[1]s\n\n%[3]s", fileName, seed,
			k.file.Format())
	}
}

// Do does steps of the scenario language, one a line: "agent n1 kill", "pod default/a node=n1 app=web". There are no
// loops: Go has them.
func (k *Tank) Do(lines ...string) *Tank {
	k.t.Helper()
	// The body of a loop over an iterator would be a function that is no test helper, and failures would point at it.
	split := strings.Split(strings.Join(lines, "\n"), "\n")
	for _, line := range split {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			k.do(line)
		}
	}
	return k
}

func (k *Tank) do(line string) {
	k.t.Helper()
	step, _ := lang.ParseStep(line) // must reports the error
	switch s := step.(type) {
	case lang.Apply:
		if s.Expect == nil && k.onDisk(s.File) {
			k.Apply(s.File)
			return
		}
	case lang.Delete:
		if s.File != "" && k.onDisk(s.File) {
			k.Delete(s.File)
			return
		}
	}
	if looks(step) {
		k.settleOrWarn()
	}
	if done := k.must(line); done.Outcome == scenarios.Skip {
		k.t.Logf("tank: skipped %s: %s", line, done.Detail)
	}
	if k.remote != nil {
		if err := k.remote.nodes.Sync(context.Background()); err != nil {
			k.t.Fatalf("%s: %v", line, err)
		}
	}
}

// onDisk reports whether a step names a file that is not one of the scenario's own.
func (k *Tank) onDisk(name string) bool {
	k.lock.Lock()
	defer k.lock.Unlock()
	_, embedded := k.file.Manifest(name)
	return !embedded
}

// Read does a step that shows something, and returns the text: "get service", "dump n1 switch".
func (k *Tank) Read(line string) string {
	k.t.Helper()
	k.settleIfAuto()
	return k.must(line).Detail
}

// Scenario returns all that was done so far, as a scenario file.
func (k *Tank) Scenario() string {
	k.lock.Lock()
	defer k.lock.Unlock()
	return string(k.file.Format())
}

// must does a step, and ends the test if that fails.
func (k *Tank) must(line string) scenarios.Step {
	k.t.Helper()
	done, err := k.step(line)
	if err != nil {
		k.t.Fatalf("%v", err)
	} else if done.report != "" {
		k.t.Fatalf("%s", done.report)
	}
	return done.Step
}

// done is a step that was done. report says what has failed, "" if nothing has.
type done struct {
	scenarios.Step
	report string
	broken bool // an invariant or a model has failed, whatever became of the step's expectation
	at     int  // its index in the file's lines
}

func parse(text string) (lang.Step, error) {
	step, err := lang.ParseStep(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %s", text, strings.TrimPrefix(err.Error(), "step:1: "))
	}
	return step, nil
}

func (k *Tank) step(text string) (done, error) {
	step, err := parse(text)
	if err != nil {
		return done{}, err
	}
	k.lock.Lock()
	defer k.lock.Unlock()
	line := k.note(step)
	if err := k.live.Do(line, k.file.Files...); err != nil {
		return done{}, fmt.Errorf("%s: %w", text, err)
	}
	k.history.update(k.live)
	broken := k.heard.broken || k.heard.last.ModelFailed
	return done{k.heard.last, k.heard.take(), broken, line.Number - 1}, nil
}

// note adds a step to the file.
func (k *Tank) note(step lang.Step) lang.Line {
	line := lang.Line{Number: len(k.file.Lines) + 1, Step: step}
	k.file.Lines = append(k.file.Lines, line)
	k.settling.after(step)
	return line
}

// results hears of the steps of a tank.
type results struct {
	last   scenarios.Step
	end    scenarios.End
	failed bytes.Buffer
	broken bool // failed has an invariant
}

func (r *results) Step(s scenarios.Step) {
	if r.last = s; s.Outcome == scenarios.Fail {
		(&report.Text{W: &r.failed}).Step(s)
	}
}

func (r *results) Invariant(i scenarios.Invariant) {
	if !i.OK {
		r.broken = true
		fmt.Fprint(&r.failed, fileName)
		(&report.Text{W: &r.failed}).Invariant(i)
	}
}

func (r *results) End(e scenarios.End) { r.end = e }

// take returns the report of what has failed since it was called last.
func (r *results) take() string {
	defer r.failed.Reset()
	r.broken = false
	return r.failed.String()
}
