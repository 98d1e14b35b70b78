package tank

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"k8s.io/client-go/kubernetes"

	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec/backend"
	"towtank/tank/internal/agentlog"
)

// T is the subset of testing.T that this package uses. Both *testing.T and the result of GinkgoT() implement it.
type T interface {
	Helper()
	Cleanup(func())
	Failed() bool
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	Skipf(format string, args ...any)
}

// An Option configures the cluster of [Start] or [Join].
type Option func(*startConfig)

// startConfig holds the values of the options passed to Start or Join.
type startConfig struct {
	nodes                  []string
	settings               []string
	seed                   uint64
	besideRealNodes        bool
	volumes, loadBalancers bool
	autoSettle             bool
	strictPolling          bool
	installed              bool
	declinesProxyAll       bool // the test itself has set proxyAll=false
}

// Nodes sets the names of the nodes. The default is two nodes, n1 and n2.
func Nodes(names ...string) Option { return func(s *startConfig) { s.nodes = names } }

// With sets cluster options of the scenario language, such as "ip=dual" or "networkPolicy=audit".
// docs/reference/scenarios.md lists them.
func With(settings ...string) Option {
	return func(s *startConfig) { s.settings = append(s.settings, settings...) }
}

// Seed sets the random seed, which decides the order of simultaneous events. The default is 1.
func Seed(seed uint64) Option { return func(s *startConfig) { s.seed = seed } }

func applyOptions(t T, options []Option) startConfig {
	t.Helper()
	s := startConfig{nodes: []string{"n1", "n2"}, seed: 1}
	for _, o := range options {
		o(&s)
	}
	s.declinesProxyAll = slices.Contains(strings.Fields(strings.Join(s.settings, " ")), "proxyAll=false")
	if s.installed {
		s.addInstallation()
	}
	return s
}

// A Tank is a running cluster. Its methods fail the test if they cannot do their work, so call them only from the
// test's goroutine. The clients that [Tank.Client] and [Tank.CRDClient] return are safe for concurrent use.
type Tank struct {
	t       T
	lock    sync.Locker
	live    *runner.Live
	results *resultCollector
	file    lang.File // the scenario recorded so far
	loops   []loop    // the repeated parts of file, in order
	client  kubernetes.Interface
	crds    clientset.Interface
	remote  *remoteAPI // nil unless the tank has joined an API server
	settleState
	subjects        *subject.Ledger
	inNoOp          bool                     // the test is inside a call of NoOp
	lineOfDo        int                      // which of the lines that were passed to Do is running
	foreignPolicies map[string]foreignPolicy // by kind and name

	polling    pollTracker
	violations int  // number of steps that have violated an invariant
	timedOut   bool // see TimedOut

	declinesProxyAll bool // the test itself has set proxyAll=false

	// failedSteps has the lines of file that failed, as they were then. A matcher may remove an expectation later.
	failedSteps []failedStep

	seed             uint64
	log              agentlog.Log
	lastHoldersQuery netip.Addr // the address passed to Holders since the last step, if any
	reported         bool       // the test has called Report
	savedIn          string     // the directory in which the scenario was saved, if any
}

// fileName is the name that reports give to the recorded scenario.
const fileName = "test.scenario"

// Start starts a cluster, and waits until its nodes are ready. When a test ends without a failure, the cluster deletes
// all objects, and fails the test if any of their state remains on a node.
//
// The cluster is simulated, unless the environment variable TOWTANK_BACKEND names another backend. In that case the
// test must first call Use from package [towtank/e2e/suites], or Start fails.
func Start(t T, options ...Option) *Tank {
	t.Helper()
	if err := backend.Check(); err != nil {
		t.Fatalf("%v", err)
	}
	s := applyOptions(t, options)
	text := "nodes " + strings.Join(s.nodes, " ") + "\nsettle\n"
	if len(s.settings) > 0 {
		text = "option " + strings.Join(s.settings, " ") + "\n" + text
	}
	f, err := lang.Parse(fileName, []byte(text))
	if err != nil {
		t.Fatalf("%v", err)
	}
	k := &Tank{
		t:           t,
		lock:        &sync.Mutex{},
		results:     &resultCollector{},
		file:        *f,
		settleState: settleState{auto: s.autoSettle},
	}
	k.seed = s.seed
	k.declinesProxyAll = s.declinesProxyAll
	k.polling = pollTracker{strict: s.strictPolling, byStack: map[string]*poll{}}
	run := backend.Run
	if run == nil {
		run = runner.Run
	}
	// A backend tears down its nodes when run returns, so the Live callback blocks until the test ends.
	started := make(chan *runner.Live)
	testDone := make(chan struct{})
	ended := make(chan error, 1)
	go func() {
		defer close(started)
		live := func(l *runner.Live) {
			started <- l
			<-testDone
		}
		_, err := run(f, runner.Options{Seed: s.seed, NoEnd: true, Live: live, AgentLog: k.log.Add}, k.results)
		ended <- err
	}()
	k.live = <-started
	if k.live == nil {
		if err := <-ended; err != nil {
			t.Fatalf("%v", err)
		}
		t.Skipf("%s", k.results.end.Why)
	}
	k.followSubjects()
	t.Cleanup(func() {
		t.Helper()
		defer func() { close(testDone); <-ended }()
		k.failVacuousPolls()
		k.end()
	})
	if failed := k.results.takeFailures(); failed != "" || k.results.end.Err != nil {
		t.Fatalf("%s%v", failed, k.results.end.Err)
	}
	if k.results.end.LacksKernelDatapath {
		t.Logf(lacksKernelDatapath, backend.Requested())
	}
	k.logNotes()
	k.client = k.newClient()
	return k
}

// logNotes logs the notes about the cluster's options.
func (k *Tank) logNotes() {
	k.t.Helper()
	for _, note := range k.results.end.Notes {
		k.t.Logf("tank: note: %s", note.Text)
	}
}

// end is called when the test ends. Unless the test has already failed, it judges the calls that had no subject,
// deletes all objects, and checks that the nodes are clean. If the test has failed by then, end logs the failure
// report, unless the test has called Report.
func (k *Tank) end() {
	k.t.Helper()
	defer func() { // Ginkgo's Errorf does not return
		k.t.Helper()
		if k.t.Failed() && !k.reported {
			k.logFailure()
		}
	}()
	if k.t.Failed() {
		return
	}
	failures := k.judgeCalls()
	k.lock.Lock()
	k.lastHoldersQuery = netip.Addr{}
	err := k.live.End()
	failures += k.results.takeFailures()
	k.lock.Unlock()
	if err != nil {
		k.t.Errorf("%v", err)
	} else if failures != "" {
		k.t.Errorf("at the end of the test:\n%s", failures)
	}
}

// Do runs commands of the scenario language, one per line. It supports the prefix [noop], but not the other prefixes
// or loops.
//
//	k.Do("agent n1 kill", "loss n1 n2 10")
func (k *Tank) Do(lines ...string) *Tank {
	k.t.Helper()
	// Do not range over an iterator here: the loop body would become a function that is not a test helper, and failures
	// would point at it.
	split := strings.Split(strings.Join(lines, "\n"), "\n")
	for i, line := range split {
		k.lineOfDo = i
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasPrefix(line, "#") {
			k.runCommand(line)
		}
	}
	k.lineOfDo = 0
	return k
}

func (k *Tank) runCommand(line string) {
	k.t.Helper()
	parsed, _ := lang.ParseLine(line) // mustRunStep reports the error
	step := parsed.Step
	switch s := step.(type) {
	case lang.Apply:
		if s.Expect == nil && k.isOnDisk(s.File) {
			k.Apply(s.File)
			return
		}
	case lang.Delete:
		if s.File != "" && k.isOnDisk(s.File) {
			k.Delete(s.File)
			return
		}
	}
	if isReadOnly(step) {
		k.settleOrWarn()
	}
	if done := k.mustRunStep(line); done.Outcome == runner.Skip {
		k.t.Logf("tank: skipped %s: %s", line, done.Detail)
	}
	if k.remote != nil {
		if err := k.remote.nodes.Sync(context.Background()); err != nil {
			k.t.Fatalf("%s: %v", line, err)
		}
	}
}

// isOnDisk reports whether the named manifest has to be read from disk, because the test's recorded scenario has no
// embedded file of that name.
func (k *Tank) isOnDisk(name string) bool {
	k.lock.Lock()
	defer k.lock.Unlock()
	_, embedded := k.file.Manifest(name)
	return !embedded
}

// Read runs one command of the scenario language, such as "get service" or "dump n1 switch", and returns its output.
func (k *Tank) Read(line string) string {
	k.t.Helper()
	k.settleIfAuto()
	return k.mustRunStep(line).Detail
}

// Scenario returns the text of a scenario file that repeats the test's calls so far.
func (k *Tank) Scenario() string {
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.scenarioText()
}

// mustRunStep runs one scenario command. It fails the test if the step fails, and skips the test if the backend does
// not support the step.
func (k *Tank) mustRunStep(line string) runner.Step {
	k.t.Helper()
	done, err := k.runStep(line)
	if unable := new(runner.UnableError); errors.As(err, &unable) {
		k.t.Skipf("%v", unable)
	} else if err != nil {
		k.t.Fatalf("%v", err)
	} else if done.report != "" {
		k.t.Fatalf("%s", k.failureOf(done))
	}
	return done.Step
}

// stepResult is the outcome of one scenario command that has run.
type stepResult struct {
	runner.Step
	report   string // describes the failures; empty if there are none
	violated bool   // an invariant or a model failed, regardless of the step's expectation
	index    int    // the step's index in Tank.file.Lines
}

// failureOf returns the message with which the step s fails the test.
func (k *Tank) failureOf(s stepResult) string {
	k.timedOut = s.TimedOut && k.violations == 0
	return s.report
}

// TimedOut reports whether the test is failing only because a reply or the end of some work did not come in time. On
// real nodes, an overloaded machine can cause such a failure.
func (k *Tank) TimedOut() bool { return k.timedOut }

func parseLine(text string) (lang.Line, error) {
	line, err := lang.ParseLine(text)
	if err != nil {
		return line, fmt.Errorf("%s: %s", text, strings.TrimPrefix(err.Error(), "step:1: "))
	}
	return line, nil
}

// runStep parses, records and runs one scenario command. It returns an error only if the command cannot run. Failed
// expectations and invariants are in the result.
func (k *Tank) runStep(text string) (stepResult, error) {
	line, err := parseLine(text)
	if err != nil {
		return stepResult{}, err
	}
	k.lock.Lock()
	defer k.lock.Unlock()
	line.NoOp = line.NoOp || k.inNoOp
	line = k.recordLine(line)
	if err := k.live.Do(line, k.file.Files...); err != nil {
		k.noteFailedStep()
		return stepResult{}, fmt.Errorf("%s: %w", text, err)
	}
	broken := k.results.violated || k.results.last.ModelFailed
	if broken {
		k.violations++
	}
	if k.results.last.Outcome == runner.Fail {
		k.noteFailedStep()
	}
	return stepResult{k.results.last, k.results.takeFailures(), broken, len(k.file.Lines) - 1}, nil
}

// recordLine appends a line to the test's recorded scenario without running it, and returns it with its number. It also
// notes whether the cluster now needs to settle. The caller must hold k.lock.
func (k *Tank) recordLine(line lang.Line) lang.Line {
	line.Number = k.nextLineNumber()
	k.file.Lines = append(k.file.Lines, line)
	k.settleState.observe(line.Step)
	k.lastHoldersQuery = netip.Addr{}
	k.timedOut = false
	return line
}

// resultCollector receives the results of steps and invariant checks from the scenario runner, and formats the failures
// as text.
type resultCollector struct {
	runner.Discard
	last     runner.Step
	end      runner.End
	failures bytes.Buffer
	violated bool // failures includes a violated invariant
}

func (r *resultCollector) Step(s runner.Step) {
	r.last = s
	if s.Outcome == runner.Fail {
		(&report.Text{W: &r.failures}).Step(s)
	}
}

func (r *resultCollector) Invariant(i runner.Invariant) {
	if !i.OK {
		r.violated = true
		fmt.Fprint(&r.failures, fileName)
		(&report.Text{W: &r.failures}).Invariant(i)
	}
}

func (r *resultCollector) End(e runner.End) { r.end = e }

// takeFailures returns the text of the failures since the previous call, and clears it.
func (r *resultCollector) takeFailures() string {
	defer r.failures.Reset()
	r.violated = false
	return r.failures.String()
}
