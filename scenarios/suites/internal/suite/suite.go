// Package suite has what the three Ginkgo suites share: the choice of a backend, and the seed.
package suite

import (
	"flag"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"

	"towtank/internal/backend"
	"towtank/internal/ground/mutant"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/spec"
	"towtank/tank"
)

// Core labels the specs that CI runs on real nodes.
var Core = ginkgo.Label("core")

// Run runs the specs of a package on the backend that TOWTANK_BACKEND names. Ginkgo's seed is 1 unless a flag sets it.
func Run(t *testing.T, name string) {
	gomega.RegisterFailHandler(ginkgo.Fail)
	if os.Getenv(mutant.Variable) != "" {
		leaveToAssertions(t)
	}
	config, reporter := ginkgo.GinkgoConfiguration()
	seeded := false
	flag.Visit(func(f *flag.Flag) { seeded = seeded || f.Name == "ginkgo.seed" })
	if !seeded {
		config.RandomSeed = 1
	}
	ginkgo.RunSpecs(t, name, config, reporter)
}

// leaveToAssertions prepares a run with a planted bug. It turns the invariants off, because they would find the bug
// first, and marks each failure of a Gomega assertion in the report.
func leaveToAssertions(t *testing.T) {
	if backend.Requested() != "" {
		t.Fatalf("%s works only in the simulator", mutant.Variable)
	}
	spec.On(func(f *lang.File, o scenarios.Options, observer scenarios.Observer) (scenarios.End, error) {
		o.NoInvariants = true
		return scenarios.Run(f, o, observer)
	}, true)
	gomega.RegisterFailHandler(func(message string, callerSkip ...int) {
		ginkgo.AddReportEntry(mutant.Assertion)
		ginkgo.Fail(message, append(callerSkip, 0)[0]+1)
	})
}

// Start starts a cluster with Ginkgo's seed, whose matchers settle first.
func Start(options ...tank.Option) *tank.Tank {
	ginkgo.GinkgoHelper()
	defaults := []tank.Option{tank.AutoSettle(), tank.Seed(uint64(ginkgo.GinkgoRandomSeed()))}
	return tank.Start(ginkgo.GinkgoT(), append(defaults, options...)...)
}

// Replay chooses the changes of a seeded replay. A seed gives the same changes on every backend.
type Replay struct{ *rand.Rand }

// NewReplay returns a Replay with Ginkgo's seed.
func NewReplay() Replay { return Replay{rand.New(rand.NewPCG(uint64(ginkgo.GinkgoRandomSeed()), 0))} }

// Play makes all changes once per round, in a random order, so that no seed leaves one out. The simulator plays five
// rounds. The other backends are slower, and play the first of them.
func (r Replay) Play(check func(), changes ...func()) {
	rounds := 5
	if backend.Requested() != "" {
		rounds = 1
	}
	for range rounds {
		for _, i := range r.Perm(len(changes)) {
			changes[i]()
			check()
		}
	}
}

// Pick returns one of some values.
func Pick[T any](r Replay, values ...T) T { return values[r.IntN(len(values))] }
