// Package harness adds to package [towtank/tank/suite] what Towtank's own Ginkgo suites need: the real backends, a
// second run on the userspace datapath, and a mode for runs with planted bugs. Each suite's test function calls [Run],
// and each spec calls [Start].
package harness

import (
	"os"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"

	"towtank/scenarios/lang"
	"towtank/scenarios/museum/mutant"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec/backend"
	"towtank/scenarios/spec/slowmachine"
	"towtank/tank"
	"towtank/tank/suite"
)

// Core labels the specs that CI runs on real nodes.
var Core = ginkgo.Label("core")

// Run runs the specs of a package on the backend that TOWTANK_BACKEND names.
func Run(t *testing.T, name string) {
	if os.Getenv(mutant.Variable) != "" {
		prepareMutantRun(t)
	}
	if isSlowMachine() {
		backend.Run = slowmachine.Run
	}
	if os.Getenv("GOGC") == "" { // less garbage collection saves a third of the run time
		defer debug.SetGCPercent(debug.SetGCPercent(400))
	}
	ginkgo.BeforeEach(skipVariants)
	suite.Run(t, name)
}

// userspace labels the specs that run on the simulated userspace datapath.
const userspace = "userspace"

// OnUserspace reports whether the current spec runs on the simulated userspace datapath.
func OnUserspace() bool { return slices.Contains(ginkgo.CurrentSpecReport().Labels(), userspace) }

// Describe is like Ginkgo's Describe. In the simulator, it adds the specs a second time, on the userspace datapath.
func Describe(text string, args ...any) bool {
	ginkgo.Describe(text, append([]any{ginkgo.Offset(1)}, args...)...)
	if suite.Simulated() {
		ginkgo.Describe("On the userspace datapath:", ginkgo.Offset(1), ginkgo.Label(userspace), func() {
			ginkgo.Describe(text, args...)
		})
	}
	return true
}

// Start is like [suite.Start], but selects the datapath of the current spec.
func Start(options ...tank.Option) *tank.Tank {
	ginkgo.GinkgoHelper()
	if OnUserspace() {
		options = append(options, tank.With("datapath=userspace"))
	}
	return suite.Start(options...)
}

// variantsVariable is the environment variable that adds the specs on other kinds of clusters to a run.
const variantsVariable = "TOWTANK_VARIANTS"

// otherCluster labels the replays on all kinds of clusters but the first.
const otherCluster = "other-cluster"

// skipVariants skips the current spec if it repeats another spec on the userspace datapath, or on another kind of
// cluster. A run that selects specs by their labels, or that has a planted bug, skips none.
func skipVariants() {
	isVariant := OnUserspace() || slices.Contains(ginkgo.CurrentSpecReport().Labels(), otherCluster)
	wantsAll := os.Getenv(variantsVariable) != "" || os.Getenv(mutant.Variable) != "" || ginkgo.GinkgoLabelFilter() != ""
	if isVariant && !wantsAll {
		ginkgo.Skip("this variant runs with make test-variants, or with " + variantsVariable + "=1")
	}
}

// prepareMutantRun prepares a run with a planted bug. It turns the invariants off, because they would find the bug
// first, and marks each failure of a Gomega assertion in the report.
func prepareMutantRun(t *testing.T) {
	if !suite.Simulated() {
		t.Fatalf("%s works only in the simulator", mutant.Variable)
	}
	backend.Run = func(f *lang.File, o runner.Options, observer runner.Observer) (runner.End, error) {
		o.NoInvariants = true
		return runner.Run(f, o, observer)
	}
	ginkgo.BeforeSuite(func() {
		gomega.RegisterFailHandler(func(message string, callerSkip ...int) {
			ginkgo.AddReportEntry(mutant.Assertion)
			suite.Fail(message, append(callerSkip, 0)[0]+1)
		})
	})
}
