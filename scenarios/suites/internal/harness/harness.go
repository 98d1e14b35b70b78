// Package harness adds to package [towtank/tank/suite] what Towtank's own Ginkgo suites need: the real backends, the
// latest recommended settings, and a mode for runs with planted bugs. Each suite's test function calls [Run], and each
// spec calls [Start].
package harness

import (
	"os"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"

	"towtank/internal/agent/defaults"
	"towtank/internal/lib/mutant"
	"towtank/internal/scenarios/backend"
	"towtank/internal/scenarios/slowmachine"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/spec"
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
		spec.On(slowmachine.Run, true)
	}
	if os.Getenv("GOGC") == "" { // less garbage collection saves a third of the run time
		defer debug.SetGCPercent(debug.SetGCPercent(400))
	}
	backend.Defaults = defaults.Latest
	ginkgo.BeforeEach(skipVariants)
	suite.Run(t, name)
}

// Start is like [suite.Start], but selects the latest recommended settings, unless the spec has the label
// [suite.ReleasedDefaults].
func Start(options ...tank.Option) *tank.Tank {
	ginkgo.GinkgoHelper()
	if !suite.HasReleasedDefaults() {
		options = append([]tank.Option{tank.With("defaults=" + defaults.Latest)}, options...)
	}
	return suite.Start(options...)
}

// variantsVariable is the environment variable that adds the specs on other kinds of clusters to a run.
const variantsVariable = "TOWTANK_VARIANTS"

// otherCluster labels the replays on all kinds of clusters but the first.
const otherCluster = "other-cluster"

// skipVariants skips the current spec if it repeats another spec with the default settings of the first releases, or on
// another kind of cluster. A run that selects specs by their labels, or that has a planted bug, skips none.
func skipVariants() {
	isVariant := suite.HasReleasedDefaults() || slices.Contains(ginkgo.CurrentSpecReport().Labels(), otherCluster)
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
	spec.On(func(f *lang.File, o scenarios.Options, observer scenarios.Observer) (scenarios.End, error) {
		o.NoInvariants = true
		return scenarios.Run(f, o, observer)
	}, true)
	ginkgo.BeforeSuite(func() {
		gomega.RegisterFailHandler(func(message string, callerSkip ...int) {
			ginkgo.AddReportEntry(mutant.Assertion)
			suite.Fail(message, append(callerSkip, 0)[0]+1)
		})
	})
}
