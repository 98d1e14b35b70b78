package tank

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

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

// Report returns a failure report with the errors that agents have logged, and the test's steps as a scenario file. A
// failed test logs the report when it ends, unless the test has called Report itself. Package [towtank/tank/suite]
// appends the report to the message of a failed assertion.
func (k *Tank) Report() string {
	k.lock.Lock()
	defer k.lock.Unlock()
	k.reported = true
	return fmt.Sprintf("%sTo replay, save the text below as %s and run: towtank run --seed %d %[2]s\n\n%[4]s",
		k.failureContext(), fileName, k.seed, k.file.Format())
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

// logFailure logs the report of a failed test. Under Ginkgo, it saves the scenario to a temporary file instead of
// logging it. Ginkgo prints the log first, so a long scenario would bury the failed assertion.
func (k *Tank) logFailure() {
	k.t.Helper()
	if _, is := k.t.(ginkgoT); is {
		if path, err := saveScenario(k.Scenario()); err == nil {
			k.lock.Lock()
			defer k.lock.Unlock()
			k.t.Logf("%sTo replay, run: towtank run --seed %d %s", k.failureContext(), k.seed, path)
			return
		}
	}
	k.t.Logf("%s", k.Report())
}

func saveScenario(text string) (path string, err error) {
	f, err := os.CreateTemp("", "towtank-*.scenario")
	if err != nil {
		return "", err
	}
	_, err = f.WriteString(text)
	return f.Name(), errors.Join(err, f.Close())
}
