//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"towtank/agent/shell"
	"towtank/e2e/machine/space"
)

const (
	// idleWarmUp lets the agents finish their start. idleWindow contains two audits, and one of the garbage collections
	// that Go forces.
	idleWarmUp = 15 * time.Second
	idleWindow = 2 * time.Minute
	// pingerVariable makes the test program run pingForever towards the address in the variable.
	pingerVariable = "TOWTANK_PING_TO"
)

// BenchmarkIdle measures the CPU time and the context switches of an idle agent in a cluster of three nodes, with
// encrypted gossip. The floor is a Go program that only exchanges UDP packets at the rate of the gossip's probes. If
// TOWTANK_OTHER_AGENT names another build of towtank-agent, the third node runs it, and it is measured too.
func BenchmarkIdle(b *testing.B) {
	if to := os.Getenv(pingerVariable); to != "" {
		b.Fatal(pingForever(netip.MustParseAddr(to)))
	}
	c := idleCluster(b)
	n1 := c.machine("n1")
	n2 := c.machine("n2")
	startPinger(b, n2, n1)
	measured := map[string]*space.Process{"agent": n1.agent, "floor": startPinger(b, n1, n2)}
	if other := os.Getenv("TOWTANK_OTHER_AGENT"); other != "" {
		c.programs.agent = other
		doSteps(b, c, "agent n3 restart", "settle")
		measured["other"] = c.machine("n3").agent
	}
	time.Sleep(idleWarmUp) // sleep, because asking the agents would wake them
	before := map[string]processUsage{}
	for name, p := range measured {
		before[name] = usageOf(b, p)
	}
	for b.Loop() {
		time.Sleep(idleWindow) // sleep, to measure
	}
	seconds := b.Elapsed().Seconds()
	b.ReportMetric(0, "ns/op")
	for name, p := range measured {
		after := usageOf(b, p)
		b.ReportMetric(1000*(after.cpu-before[name].cpu).Seconds()/seconds, name+"-millicores")
		b.ReportMetric(float64(after.wakeups-before[name].wakeups)/seconds, name+"-wakeups/s")
	}
	for _, m := range c.nodes() {
		var r shell.Report
		if err := m.getJSON("/status", &r); err != nil || len(r.Alive) != len(c.nodes()) {
			b.Errorf("%s has the members %v: %v", m.name, r.Alive, err)
		}
	}
}

// idleCluster starts three nodes with the production agent, two Pods, a Service and an Egress. The pool selects every
// node, so each agent probes its router.
func idleCluster(b *testing.B) *cluster {
	c := nodesOf(b, `nodes n1 n2 n3
external router next=none
for N in n1,n2,n3 {
  host $N : ip route add default via 172.18.0.101
  label node/$N egress=yes
}
pod default/a node=n1 app=web
pod default/b node=n3 app=b
apply s.yaml
apply e.yaml
settle
`+service+egress)
	c.fabric.StopCapture()
	keys := b.TempDir()
	if err := os.WriteFile(filepath.Join(keys, "key"), []byte(strings.Repeat("k", 32)), 0o600); err != nil {
		b.Fatal(err)
	}
	c.programs.agent = strings.TrimSuffix(c.programs.agent, "-faults")
	c.programs.agentFlags = []string{"--gossip-keys", keys}
	for _, m := range c.nodes() {
		m.killAgent()
	}
	doSteps(b, c, "agent n1 start", "agent n2 start", "agent n3 start", "settle")
	return c
}

func startPinger(b *testing.B, on, to *machine) *space.Process {
	self, err := os.Executable()
	if err != nil {
		b.Fatal(err)
	}
	env := []string{pingerVariable + "=" + to.transport(false).String()}
	p, err := on.netns().Start(env, nil, nil, self, "-test.run=^$", "-test.bench=^BenchmarkIdle$")
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(p.Kill)
	return p
}

// pingForever sends a UDP request to peer every 150 ms, and replies to the requests of peer.
func pingForever(peer netip.Addr) error {
	const port = 10999
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{Port: port})
	if err != nil {
		return err
	}
	send := func(text string) { _, _ = conn.WriteToUDPAddrPort([]byte(text), netip.AddrPortFrom(peer, port)) }
	go func() {
		for range time.Tick(150 * time.Millisecond) {
			send("request")
		}
	}()
	buffer := make([]byte, 16)
	for {
		n, err := conn.Read(buffer)
		if err != nil {
			return err
		}
		if string(buffer[:n]) == "request" {
			send("reply")
		}
	}
}

// processUsage is the CPU time and the wakeups of a process, without its child processes.
type processUsage struct {
	cpu     time.Duration
	wakeups int // how often a thread got a processor
}

func usageOf(b *testing.B, p *space.Process) (sum processUsage) {
	var used unix.Timespec
	clock := ^int32(p.PID())<<3 | 2 // as clock_getcpuclockid(3) computes it
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", p.PID()))
	if err := errors.Join(err, unix.ClockGettime(clock, &used)); err != nil {
		b.Fatalf("%v\n%s", err, p.Log)
	}
	sum.cpu = time.Duration(used.Nano())
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // The thread has just ended.
		}
		var running, waiting, wakeups int
		if _, err := fmt.Sscan(string(text), &running, &waiting, &wakeups); err != nil {
			b.Fatalf("%s: %v", file, err)
		}
		sum.wakeups += wakeups
	}
	return sum
}
