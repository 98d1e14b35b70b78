//go:build linux

package netns

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"
)

func TestJitterPausesProcessesAndResumesOnlyItsOwnPauses(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	t.Setenv(jitterVariable, "7")
	t.Setenv(logsVariable, dir)
	c := nodesOf(t, "nodes n1\nsettle\nagent n1 pause\n")
	timeline := func() string {
		c.logs.mu.Lock()
		defer c.logs.mu.Unlock()
		return c.logs.timeline.String()
	}
	before := len(timeline())
	since := func() string { return timeline()[before:] }

	for _, name := range []string{"api", "controller", "n1-ovs-vswitchd", "n1-ovsdb-server"} {
		g.Eventually(since, "1m").Should(ContainSubstring("jitter: " + name + " pauses"))
	}
	g.Expect(since()).NotTo(ContainSubstring("n1-agent pauses"))
	g.Expect(os.ReadFile(fmt.Sprintf("/proc/%d/status", c.machine("n1").agent.PID()))).To(
		ContainSubstring("T (stopped)"))
	g.Expect(c.agentOp("n1", "resume")).To(Succeed())
	g.Eventually(since, "1m").Should(ContainSubstring("jitter: n1-agent pauses"))

	c.close()
	g.Expect(os.ReadFile(filepath.Join(c.logs.dir, "timeline.log"))).To(ContainSubstring("line 3: agent n1 pause"))
	g.Expect(os.ReadFile(filepath.Join(c.logs.dir, "n1-agent.log"))).To(ContainSubstring("Ready for CNI requests"))
}

func TestJitterRefusesAnInvalidSeed(t *testing.T) {
	t.Setenv(jitterVariable, "yes")
	NewWithT(t).Expect(jitterFromEnvironment(nil)).Error().To(MatchError(ContainSubstring(`found "yes"`)))
}
