package runner_test

import (
	"io"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec/slowmachine"
	"towtank/sim"
)

const twoPods = "nodes n1 n2\npod default/a node=n1\npod default/b node=n2\nsettle\n"

func runText(t *testing.T, text string, opts runner.Options) runner.End {
	t.Helper()
	f, err := lang.Parse("test.scenario", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	end, err := runner.Run(f, opts, &report.Text{W: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	return end
}

// A plain sleep of 400 ms is a bet on the machine, and the step advance is not.
func TestAdvanceWaitsForThePodOfASlowMachine(t *testing.T) {
	g := NewWithT(t)
	var world *sim.World
	hasAddress := func() bool {
		pod, err := world.PodSource("default/c")
		return err == nil && pod.Addr(false).IsValid()
	}
	opts := runner.Options{Slowdown: slowmachine.Slowdown, NoEnd: true, Hook: func(w *sim.World) { world = w }}
	runText(t, twoPods+"pod default/c node=n1", opts)
	g.Expect(world.Advance(400 * time.Millisecond)).To(Succeed())
	g.Expect(hasAddress()).To(BeFalse())

	runText(t, twoPods+"pod default/c node=n1\nadvance 400ms", opts)
	g.Expect(hasAddress()).To(BeTrue())

	runText(t, twoPods+"fail n1 link mode=timeout\npod default/c node=n1\nadvance 400ms", opts)
	g.Expect(hasAddress()).To(BeFalse(), "a fault holds the Pod up")
}

func TestOnlyAMissingReplyIsATimeout(t *testing.T) {
	const lost = "partition n1 | n2\nprobe default/a -> default/b expect ok\nheal\nsettle\n"
	const stream = "stream s default/a -> default/b every=100ms\npartition n1 | n2\nadvance 300ms\nheal\nadvance 1s\n"
	for steps, isTimeout := range map[string]bool{
		lost:                                   true,
		stream + "stream-stop s expect lost=0": true,
		stream + "stream-stop s expect outage<=200ms":           true,
		stream + "stream-stop s expect lost=0 source=node/n1":   false,
		stream + "stream-stop s expect lost=1000":               false,
		stream + "stream-stop s expect arrived=0":               false,
		lost + "probe default/a -> default/b expect drop":       false,
		"probe default/a -> default/b:81 expect ok":             false,
		"probe default/a -> default/b expect ok source=node/n2": false,
	} {
		end := runText(t, twoPods+steps, runner.Options{Seed: 1})
		NewWithT(t).Expect(end).To(And(HaveField("Outcome", runner.Fail), HaveField("TimedOut", isTimeout)), steps)
	}
}

func TestFileWithoutAnyCheckOnThisBackendIsSkipped(t *testing.T) {
	const probe = "probe default/a -> default/b expect ok\n"
	for steps, want := range map[string]runner.Outcome{
		"[netns] " + probe:         runner.Skip,
		"[netns] " + probe + probe: runner.Pass,
		"":                         runner.Pass, // the invariants are its checks
	} {
		NewWithT(t).Expect(runText(t, twoPods+steps, runner.Options{Seed: 1}).Outcome).To(Equal(want), steps)
	}
}
