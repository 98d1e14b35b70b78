package tank

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"towtank/lib/escape"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
)

// AgentLog returns the log so far of the agents on the given nodes. Without arguments, it includes all nodes and the
// controller. Each line has the virtual time, the node, and I or E for the severity. The log is empty on real nodes and
// in a cluster from [Join].
func (k *Tank) AgentLog(nodes ...string) string {
	k.t.Helper()
	for _, node := range nodes {
		if !k.nodeEverExisted(node) {
			k.t.Fatalf("tank: AgentLog: there has never been a node %s", node)
		}
	}
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.log.Text(nodes...)
}

// Report returns a failure report with the errors that agents have logged, and the test's steps as a scenario file. It
// also saves that file in a temporary directory, and names the command that opens it in a browser. A failed test logs
// the report when it ends, unless the test has called Report itself. Package [towtank/tank/suite] appends the report to
// the message of a failed assertion.
func (k *Tank) Report() string {
	k.lock.Lock()
	defer k.lock.Unlock()
	k.reported = true
	replay, err := k.saveScenario()
	if err != nil {
		replay = fmt.Sprintf("To replay, save the text below as %s (%v) and run: towtank view --seed %d %[1]s",
			fileName, err, k.seed)
	}
	return k.failureContext() + replay + k.hints() + "\n\n" + k.scenarioText()
}

// failureContext returns the first part of a failure report, which lists the errors that agents have logged. If the
// test has called Holders since its last step, the text first explains why those nodes have the address. The caller
// must hold k.lock.
func (k *Tank) failureContext() string {
	if !k.lastHoldersQuery.IsValid() {
		return k.log.Errors()
	}
	holders := cmp.Or(strings.Join(k.live.Holders(k.lastHoldersQuery), " and "), "no node")
	why := report.Sentence(k.live.WhyHeld(k.lastHoldersQuery))
	return fmt.Sprintf("%s is on %s. %s\n\n%s", k.lastHoldersQuery, holders, why, k.log.Errors())
}

// failedStep is the text of a step that failed, and its index in Tank.file.Lines.
type failedStep struct {
	index int
	text  string
}

// noteFailedStep records that the last step of the scenario fails. The caller must hold k.lock.
func (k *Tank) noteFailedStep() {
	last := len(k.file.Lines) - 1
	k.failedSteps = append(k.failedSteps, failedStep{last, k.file.Lines[last].Step.String()})
}

// hints returns advice about the recorded scenario, with a newline before each sentence. The caller must hold k.lock.
func (k *Tank) hints() (text string) {
	isRecorded := func(s failedStep) bool {
		step := k.file.Lines[s.index].Step
		return step != nil && step.String() == s.text
	}
	if k.violations == 0 && !slices.ContainsFunc(k.failedSteps, isRecorded) {
		text = "\nNo step of this scenario has failed: it does not record NotTo, or assertions on Go values. " +
			"Add an expectation before you shrink or keep it."
	}
	if node := k.justPoweredOff(); node != "" {
		text += "\nThe test has not waited since " + node + " was powered off, and settling does not wait for a " +
			"failover. If the test needs one, use k.Within or k.Advance."
	}
	return text
}

// justPoweredOff returns the name of a node that was powered off after the test last advanced the clock, or "".
func (k *Tank) justPoweredOff() string {
	for _, line := range slices.Backward(k.file.Lines) {
		switch step := line.Step.(type) {
		case lang.Advance, lang.NodeUp:
			return ""
		case lang.NodeDown:
			return step.Node.String()
		}
	}
	return ""
}

// ginkgoT distinguishes the result of GinkgoT() from a *testing.T, which lacks this method.
type ginkgoT interface {
	AddReportEntryVisibilityAlways(name string, args ...any)
}

// logFailure logs the report of a failed test. Under Ginkgo, it omits the text of the saved scenario. Ginkgo prints the
// log first, so a long scenario would bury the failed assertion.
func (k *Tank) logFailure() {
	k.t.Helper()
	if _, is := k.t.(ginkgoT); is {
		k.lock.Lock()
		replay, err := k.saveScenario()
		report := k.failureContext() + replay + k.hints()
		k.lock.Unlock()
		if err == nil {
			k.t.Logf("%s", report)
			return
		}
	}
	k.t.Logf("%s", k.Report())
}

// saveScenario writes the recorded scenario to a temporary directory that outlives the test. It returns a sentence with
// the command that opens the file. The caller must hold k.lock.
func (k *Tank) saveScenario() (replay string, err error) {
	if k.savedIn == "" {
		if k.savedIn, err = os.MkdirTemp("", "towtank-failed-"); err != nil {
			return "", err
		}
	}
	path := filepath.Join(k.savedIn, fileName)
	if err := os.WriteFile(path, []byte(k.scenarioText()), 0o600); err != nil {
		return "", err
	}
	return fmt.Sprintf("To replay, run: towtank view --seed %d %s", k.seed, escape.Word(path)), nil
}
