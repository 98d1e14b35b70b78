package tank_test

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

// The saved scenario has one loop for each wait, and fails at the line that the matcher's message names.
func TestFailedWithinSavesAShortScenario(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	g := NewWithT(t)
	k := withEgress(t, tank.Seed(7))
	g.Expect(k.Address(egressIP)).To(k.Throughout(30*time.Second, tank.BeHeldBy("n2")))
	message := failureOf(k.Connection("default/a", "ext"), k.Within(10*time.Second, tank.BeRejected()))

	command := regexp.MustCompile(`towtank view --seed 7 (\S+)\n`).FindStringSubmatch(k.Report())
	g.Expect(command).To(HaveLen(2))
	saved, err := os.ReadFile(command[1])
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(string(saved)).To(ContainSubstring("for attempt in 1..120 {\n  advance 250ms\n}\n"))
	g.Expect(strings.Count(string(saved), "advance")).To(Equal(2))
	failedLine, _, _ := strings.Cut(strings.TrimPrefix(message, "After 10s: "), "\n")
	g.Expect(failedLine).To(HavePrefix("test.scenario:"))
	g.Expect(replay(t, string(saved))).To(ContainSubstring(failedLine))
}

func TestAddressOfAnEgress(t *testing.T) {
	g := NewWithT(t)
	k := withEgress(t)
	g.Expect(k.Address("egress/all")).To(tank.BeHeldBy("n2"))
	k.UnlabelNode("n2", "egress").UnlabelNode("n3", "egress")
	g.Expect(k.Address("egress/all")).To(tank.BeHeldBy())
}
