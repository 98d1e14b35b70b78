//go:build linux

package netns

import (
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// The test takes the place of the agent's status server, so that the agent dies exactly while a request is open:
//
//	agent n1 restart ──GET /status──▶ test ──SIGKILL──▶ agent
//	                 ◀──── reset ─────┘
func TestAnAgentMayDieDuringARequest(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, "nodes n1\nsettle\n")
	m := c.machine("n1")
	dying := m.agent
	g.Expect(os.Remove(m.statusSocket())).To(Succeed())
	server, err := net.ListenUnix("unix", &net.UnixAddr{Name: m.statusSocket()})
	g.Expect(err).NotTo(HaveOccurred())
	server.SetUnlinkOnClose(false) // the next agent listens at the same path
	defer server.Close()
	requested := make(chan struct{})
	go func() {
		if conn, err := server.Accept(); err == nil {
			close(requested)
			dying.Kill()
			conn.Close()
		}
	}()

	g.Expect(c.agentOp("n1", "restart")).To(Succeed())

	g.Expect(requested).To(BeClosed())
	g.Expect(c.Problems()).To(BeEmpty())
	mustSettle(t, c)
	g.Expect(m.agentRuns()).To(BeTrue())
}

// Without its switch, an agent opens no socket.
func TestAStepMayEndAnAgentThatIsStillStarting(t *testing.T) {
	nodesOf(t, "nodes n1\nsettle\novs n1 kill\nagent n1 restart\nmark\nagent n1 kill\n")
}

func TestAFaultMayKillAnAgentBeforeItTakesCalls(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, "nodes n1\nagent n1 kill\n")
	m := c.machine("n1")
	slow := filepath.Join(t.TempDir(), "agent")
	g.Expect(os.WriteFile(slow, []byte("#!/bin/sh\nexec sleep 600\n"), 0o755)).To(Succeed())
	c.programs.agent = slow

	started := make(chan error, 1)
	go func() { started <- m.startAgent() }()
	g.Eventually(m.agentRuns, "1m").Should(BeTrue())
	c.killClient("n1")

	g.Expect(<-started).To(Succeed())
	g.Expect(c.Problems()).To(BeEmpty())
}

func TestAnAgentThatDoesNotAnswerProvesNoAbsenceOfWrites(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, "nodes n1\nsettle\nmark\n")
	m := c.machine("n1")
	g.Expect(os.Remove(m.statusSocket())).To(Succeed())

	_, err := c.Writes("n1", nil)
	g.Expect(err).To(MatchError(errNotListening))
	g.Expect(m.unlessKilled(m.checkSettled)).NotTo(BeEmpty())
	g.Expect(m.unlessKilled(func() []invariant.Result {
		c.killClient("n1")
		return m.checkSettled()
	})).To(BeEmpty())
}

// The kubelet starts the servers of a hostNetwork Pod beside the steps, one of which may power the node off.
func TestANodeMayLosePowerWhileTheKubeletUsesIt(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, "nodes n1\n")
	m := c.machine("n1")
	s := m.netns()
	g.Expect(m.powerOff()).To(Succeed())

	c.recordProblem(c.serve(s, "default/a", []kube.PodPort{{Protocol: "TCP", Port: 80}}))
	g.Expect(c.Problems()).To(BeEmpty())
	_, err := c.containers.runPlugin(m, map[string]any{}, "CNI_COMMAND=STATUS")
	g.Expect(err).To(MatchError(ContainSubstring("node n1 is off")))
}

// The signals here do not come from the backend, so they stand for crashes.
func TestACrashIsNeverExcused(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, "nodes n1\nsettle\n")
	m := c.machine("n1")
	for name, pid := range map[string]int{"n1-agent": m.agent.PID(), "controller": c.controller.process().PID()} {
		g.Expect(syscall.Kill(pid, syscall.SIGKILL)).To(Succeed())
		g.Eventually(c.Problems, "1m").Should(ConsistOf(HavePrefix(name + " has exited by itself")))
	}

	client := m.netns().Proc
	g.Expect(syscall.Kill(client.PID(), syscall.SIGKILL)).To(Succeed())
	<-client.Ended
	_, err := c.Probe(runner.Flow{From: m.describe(), To: m.transport(false), Proto: packet.ProtoTCP, Port: 80})
	g.Expect(err).To(MatchError(runner.ErrTank), "a dead client must not count as a drop")
}
