package tank

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"towtank/internal/lib/escape"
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
	return k.failureContext() + replay + "\n\n" + k.scenarioText()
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
		report := k.failureContext() + replay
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
