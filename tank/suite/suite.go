// Package suite adapts package [towtank/tank] to Ginkgo. Call [Run] from a test function, and [Start] in each spec. The
// clusters are configured like the documented installation, and use Ginkgo's seed. Towtank's own suites are written
// with this package, and docs/simulator/suites.md is a guide.
//
//	func TestShop(t *testing.T) { suite.Run(t, "Shop") }
//
//	var _ = It("connects two Pods", func() {
//		k := suite.Start().CreatePod("default/a", "n1").CreatePod("default/b", "n2")
//		Expect(k.Connection("default/a", "default/b")).To(tank.BeAnswered())
//	})
//
//	var _ = suite.Scenarios("testdata/*.scenario")
package suite

import (
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/spec/backend"
	"towtank/tank"
)

// Run runs the specs of a package, with [Fail] as Gomega's fail handler. Ginkgo's seed is 1 unless a flag sets it.
func Run(t *testing.T, name string) {
	gomega.RegisterFailHandler(Fail)
	config, reporter := ginkgo.GinkgoConfiguration()
	seeded := false
	flag.Visit(func(f *flag.Flag) { seeded = seeded || f.Name == "ginkgo.seed" })
	if !seeded {
		config.RandomSeed = 1
	}
	if backend.LacksKernelDatapath() {
		name += fmt.Sprintf(" (on the userspace datapath, because %s has no kernel datapath)", backend.Requested())
	}
	ginkgo.RunSpecs(t, name, config, reporter)
}

// runningTanks lists the clusters of the current spec. It needs no lock, because a process runs one spec at a time.
var runningTanks []*tank.Tank

// Fail is like Ginkgo's Fail, and appends the [tank.Tank.Report] of each cluster that the spec has started.
func Fail(message string, callerSkip ...int) {
	if slices.ContainsFunc(runningTanks, (*tank.Tank).TimedOut) {
		ginkgo.AddReportEntry(failure.Timeout, ginkgo.ReportEntryVisibilityNever)
	}
	for _, k := range runningTanks {
		message = strings.TrimRight(message, "\n") + "\n\n" + k.Report()
	}
	ginkgo.Fail(message, append(callerSkip, 0)[0]+1)
}

// specT is the tank.T that Start gives to a cluster. It wraps GinkgoT(), and replaces Fatalf and Errorf with calls of
// this package's function Fail. When a method of a Tank fails the spec, the message therefore includes the failure
// reports of the spec's clusters.
type specT struct{ ginkgo.FullGinkgoTInterface }

func (specT) Fatalf(format string, args ...any) { Fail(fmt.Sprintf(format, args...), skipToSpec()) }
func (specT) Errorf(format string, args ...any) { Fail(fmt.Sprintf(format, args...), skipToSpec()) }

// skipToSpec returns the number of stack frames between its caller and the spec's code, so that a failure points at the
// spec. Marking functions with GinkgoT().Helper is not enough, because a Tank can also fail inside a Gomega assertion.
func skipToSpec() (skip int) {
	var callers [64]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for ; ; skip++ {
		f, more := frames.Next()
		in := func(prefix string) bool { return strings.HasPrefix(f.Function, prefix) }
		inLibrary := in("towtank/tank.") || in("towtank/tank/suite.") || in("github.com/onsi/gomega")
		if !more || !inLibrary {
			return skip
		}
	}
}

// Start starts a cluster for the current spec, with [tank.AutoSettle], [tank.StrictPolling], [tank.Installed], Ginkgo's
// seed, and the given options.
func Start(options ...tank.Option) *tank.Tank {
	ginkgo.GinkgoHelper()
	seed := tank.Seed(uint64(ginkgo.GinkgoRandomSeed()))
	defaults := []tank.Option{tank.AutoSettle(), tank.StrictPolling(), tank.Installed(), seed}
	var k *tank.Tank
	ginkgo.DeferCleanup(func() { // runs after the cluster's own cleanup
		runningTanks = slices.DeleteFunc(runningTanks, func(other *tank.Tank) bool { return other == k })
	})
	k = tank.Start(specT{ginkgo.GinkgoT()}, append(defaults, options...)...)
	runningTanks = append(runningTanks, k)
	return k
}

// Describe declares a container of specs, as Ginkgo's Describe does.
func Describe(text string, args ...any) bool {
	return ginkgo.Describe(text, append([]any{ginkgo.Offset(1)}, args...)...)
}

// ExpectEach asserts that the slice values is not empty, and that every element satisfies matcher m. Unlike Gomega's
// HaveEach, it fails with the matcher's own message.
func ExpectEach[T any](values []T, m gomega.OmegaMatcher) {
	ginkgo.GinkgoHelper()
	gomega.Expect(values).NotTo(gomega.BeEmpty())
	for _, v := range values {
		gomega.Expect(v).To(m)
	}
}

// Simulated reports whether the specs run in the simulator. On the other backends, nodes and time are expensive.
func Simulated() bool { return backend.Requested() == "" }
