//go:build linux

package daemon_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/ovs"
	"towtank/datapath/unixctl"
)

// These benchmarks compare the agent with kube-proxy in nftables mode. Each program serves 10,000 Services of 2
// endpoints in a network namespace of its own, and gets them from the same kind of API server.

// BenchmarkColdStart measures how long each program takes from its start until it serves all Services.
func BenchmarkColdStart(b *testing.B) {
	b.Run("agent", func(b *testing.B) { coldStart(b, agentProgram(b)) })
	b.Run("kube-proxy", func(b *testing.B) { coldStart(b, kubeProxyProgram(b, "{syncPeriod: 1h, minSyncPeriod: 0s}")) })
}

func coldStart(b *testing.B, program proxyProgram) {
	var took, floor []time.Duration
	for i := 0; b.Loop(); i++ {
		p := program.start(b, fmt.Sprint("cold", i))
		took = append(took, p.startTime)
		p.stop()
		if p.node.flows(b) > benchServices {
			floor = append(floor, sameBundle(b, p.node, newBenchNode(b, fmt.Sprint("floor", i))))
		}
	}
	slices.Sort(took)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(took[len(took)/2].Seconds(), "s-median")
	slices.Sort(floor)
	if len(floor) > 0 {
		b.ReportMetric(floor[len(floor)/2].Seconds(), "floor-s")
		b.ReportMetric(took[len(took)/2].Seconds()/floor[len(floor)/2].Seconds(), "cold/floor")
	}
}

const (
	// idleWarmUp contains two audits, and one of the garbage collections that Go forces. The memory that a program
	// needed only for its start is free by then.
	idleWarmUp = 150 * time.Second
	// idleWindow contains four audits.
	idleWindow = 4 * time.Minute
)

// BenchmarkIdleAmongServices measures the highest resident memory and the CPU time of both programs, at the same time
// and while nothing changes. With -artifacts, go test keeps the agent's heap profile.
func BenchmarkIdleAmongServices(b *testing.B) {
	running := map[string]*proxyProcess{
		"kube-proxy": kubeProxyProgram(b, "{}").start(b, "idle-proxy"),
		"agent":      agentProgram(b).start(b, "idle-agent"),
	}
	time.Sleep(idleWarmUp) // sleep, because asking the programs would wake them
	before := map[string]time.Duration{}
	for name, p := range running {
		before[name] = p.cpuTime(b)
		p.resetPeakMemory(b)
	}
	for b.Loop() {
		time.Sleep(idleWindow) // sleep, to measure
	}
	b.ReportMetric(0, "ns/op")
	for name, p := range running {
		b.ReportMetric(1000*(p.cpuTime(b)-before[name]).Seconds()/b.Elapsed().Seconds(), name+"-millicores")
		b.ReportMetric(peakMB(b, p.pid), name+"-MB")
	}
	b.ReportMetric(running["agent"].node.liveHeapMB(b, "heap.pprof"), "agent-live-MB")
}

// proxyProgram is a program that serves Services.
type proxyProgram struct {
	path string
	args func(node *realNode, kubeconfig string) []string
	// isReady reports whether the program has written all Services to the node.
	isReady func(*realNode) bool
	// served counts the Services on the node.
	served func(*realNode) int
}

// programPath returns the path in the environment variable, and skips the benchmark if there is none.
func programPath(b *testing.B, variable string) string {
	path := os.Getenv(variable)
	if path == "" {
		b.Skipf("%s does not say which program to measure; make bench-real sets it", variable)
	}
	return path
}

func agentProgram(b *testing.B) proxyProgram {
	return proxyProgram{
		path: programPath(b, "TOWTANK_AGENT"),
		args: func(node *realNode, kubeconfig string) []string {
			return []string{
				"--node", "n1",
				"--settings", node.file(b, "settings.yaml", benchServiceCIDRs),
				"--kubeconfig", kubeconfig,
				"--ovs-run-dir", filepath.Dir(node.options.Database),
				"--cni-socket", node.options.Socket,
				"--status-socket", node.options.StatusSocket,
				"--state-dir", node.options.StateDir,
				"--address-dir", node.options.AddressDir,
			}
		},
		isReady: func(node *realNode) bool {
			// The status lists all pending units, which slows the agent down. So request it only once the switch has
			// the flows.
			if node.flows(b) < benchServices*(benchEndpoints+2) {
				return false
			}
			var r shell.Report
			err := shell.Ask(b.Context(), node.options.StatusSocket, "/status", &r)
			return err == nil && r.Settled && len(node.api.Behind("n1", r.Kinds)) == 0
		},
		served: func(node *realNode) int {
			groups := node.run(b, "ovs-ofctl", "-O", "OpenFlow15", "dump-groups", node.options.OpenFlow)
			return strings.Count(groups, "group_id=")
		},
	}
}

// kubeProxyConfig makes kube-proxy leave the machine's conntrack settings alone.
const kubeProxyConfig = `
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
hostnameOverride: n1
clientConnection: {kubeconfig: %q}
metricsBindAddress: %q
conntrack: {maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
nftables: %s
`

// kubeProxyProgram returns kube-proxy with the given YAML as the section nftables of its configuration.
func kubeProxyProgram(b *testing.B, nftables string) proxyProgram {
	const metrics = "127.0.0.1:10249"
	return proxyProgram{
		path: programPath(b, "TOWTANK_KUBE_PROXY"),
		args: func(node *realNode, kubeconfig string) []string {
			config := fmt.Sprintf(kubeProxyConfig, kubeconfig, metrics, nftables)
			return []string{"--config=" + node.file(b, "kube-proxy.yaml", config)}
		},
		isReady: func(node *realNode) bool {
			// kube-proxy has written all the changes that it has received.
			text := node.get("http://" + metrics + "/metrics")
			return strings.Contains(text, "kubeproxy_sync_proxy_rules_last_timestamp_seconds{ip_family=\"IPv4\"} 1.") &&
				strings.Contains(text, "\nkubeproxy_sync_proxy_rules_endpoint_changes_pending 0\n") &&
				strings.Contains(text, "\nkubeproxy_sync_proxy_rules_service_changes_pending 0\n") &&
				node.elements() >= benchServices
		},
		served: (*realNode).elements,
	}
}

// proxyProcess is a running proxyProgram that serves all Services.
type proxyProcess struct {
	node *realNode
	pid  int
	// startTime is how long the process took to serve all Services.
	startTime time.Duration
	// stop ends the process. The end of the benchmark calls it too.
	stop func()
}

// start runs the program on a new node with the given name, and waits until it serves all Services.
func (program proxyProgram) start(b *testing.B, name string) *proxyProcess {
	node := newBenchNode(b, name)
	createServices(b, node)
	readServices(b, node)
	c := exec.Command(program.path, program.args(node, node.serveAPI(b))...)
	var stderr bytes.Buffer
	c.Stderr = &stderr
	goruntime.GC() // collect the setup's garbage now, or the GC takes a CPU from the program
	began := time.Now()
	var err error
	node.do(func() { err = c.Start() })
	if err != nil {
		b.Fatal(err)
	}
	stop := sync.OnceFunc(func() {
		_ = c.Process.Signal(syscall.SIGTERM)
		_ = c.Wait() // how it ends is not what is measured
	})
	b.Cleanup(stop)
	// Poll for at most 3 minutes, because kube-proxy does not signal when it is done.
	for end := began.Add(3 * time.Minute); !program.isReady(node); time.Sleep(pollInterval(began)) {
		if time.Now().After(end) {
			stop()
			b.Fatalf("%s is not ready after %s\n%s", program.path, time.Since(began), stderr.String())
		}
	}
	took := time.Since(began)
	if n := program.served(node); n < benchServices {
		b.Fatalf("%d Services are served, want %d", n, benchServices)
	}
	return &proxyProcess{node: node, pid: c.Process.Pid, startTime: took, stop: stop}
}

// cpuTime returns the CPU time that the process has used, without that of its child processes.
func (p *proxyProcess) cpuTime(b *testing.B) time.Duration {
	var used unix.Timespec
	clock := ^int32(p.pid)<<3 | 2 // as clock_getcpuclockid(3) computes it
	if err := unix.ClockGettime(clock, &used); err != nil {
		b.Fatal(err)
	}
	return time.Duration(used.Nano())
}

// resetPeakMemory sets the peak of the resident memory, VmHWM, to the present value; see proc(5).
func (p *proxyProcess) resetPeakMemory(b *testing.B) {
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.pid), []byte("5"), 0o600); err != nil {
		b.Fatal(err)
	}
}

// pollInterval returns the time until the next readiness check. Checks cost time too, so the interval grows, and the
// result is accurate to 2 % or 10 ms.
func pollInterval(began time.Time) time.Duration {
	return max(10*time.Millisecond, time.Since(began)/50)
}

// flows returns the number of flows in Open vSwitch, using a cheap query.
func (node *realNode) flows(tb testing.TB) (n int) {
	c, err := unixctl.Dial(node.options.Control)
	if err != nil {
		tb.Fatal(err)
	}
	defer c.Close()
	text, err := c.Call("memory/show")
	_, count, _ := strings.Cut(text, "rules:")
	if _, bad := fmt.Sscan(count, &n); err != nil || bad != nil {
		tb.Fatalf("memory/show: %q: %v", text, errors.Join(err, bad))
	}
	return n
}

// elements counts the Services that kube-proxy serves.
func (node *realNode) elements() (n int) {
	node.do(func() {
		// The map does not exist before kube-proxy's first write.
		out, _ := exec.Command("nft", "list", "map", "ip", "kube-proxy", "service-ips").Output()
		n = strings.Count(string(out), "goto ")
	})
	return n
}

// get returns the body of url, fetched from the node's namespace, or "" if the request fails.
func (node *realNode) get(url string) (text string) {
	node.do(func() {
		out, err := exec.Command("curl", "-s", url).Output()
		if err == nil {
			text = string(out)
		}
	})
	return text
}

// sameBundle copies the flows and groups of the node of to the empty switch of the node to, as one bundle. It returns
// how long the commit took.
func sameBundle(tb testing.TB, of, to *realNode) time.Duration {
	connect := func(node *realNode) *ovs.Switch {
		o := node.options
		sw, err := ovs.Connect(context.Background(),
			ovs.Config{Bridge: o.Bridge, Database: o.Database, OpenFlow: o.OpenFlow,
				Control: o.Control, Post: func(f func()) { f() }})
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(sw.Close)
		return sw
	}
	read := make(chan ovs.Tables)
	sw := connect(to)
	connect(of).DumpTables(func(t ovs.Tables, _ error) { read <- t })
	tables := <-read
	var ops []datapath.Op
	for _, m := range tables.Meters {
		done := make(chan []datapath.OpResult, 1)
		sw.Apply(datapath.StageMeterAdd, []datapath.Op{{New: m}}, func(r []datapath.OpResult) { done <- r })
		<-done
	}
	for _, g := range tables.Groups {
		ops = append(ops, datapath.Op{New: g})
	}
	for _, f := range tables.Flows {
		ops = append(ops, datapath.Op{New: f})
	}
	if len(ops) < benchServices {
		tb.Fatalf("found %d flows and groups", len(ops))
	}
	goruntime.GC()
	return commit(tb, sw, ops)
}
