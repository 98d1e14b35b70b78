//go:build linux

package netns

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"golang.org/x/sys/unix"

	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/linux"
	"towtank/e2e/machine/space"
)

const (
	busyEntries = 250_000
	// maxJoinBytes is how much a joining Node may add to the resident memory of a busy node's agent.
	maxJoinBytes = 20_000_000
)

// TestLoadNodeJoins checks that a joining Node is cheap for a busy node, which still corrects the flows to its Pods.
func TestLoadNodeJoins(t *testing.T) {
	g := NewWithT(t)
	node := newBusyNode(t)
	const hairpinFromGateway = 0x42 // the mark of a flow that the switch has returned to the host, for lack of a route
	pod := netip.MustParseAddr("10.10.2.10")
	node.create(t, node.masqueraded(unix.IPPROTO_UDP, pod), inSwitch(unix.IPPROTO_UDP, pod, hairpinFromGateway))
	g.Expect(node.zonesWithFlowsTo(t, pod)).To(HaveLen(2))

	cost := node.join(t, 2)
	g.Expect(node.zonesWithFlowsTo(t, pod)).To(BeEmpty())
	t.Logf("%+v", cost)
	if cost.addedBytes > maxJoinBytes || cost.dumps > 0 {
		t.Errorf("the agent has grown by %d bytes and requested %d conntrack dumps, want at most %d and none",
			cost.addedBytes, cost.dumps, maxJoinBytes)
	}
}

// BenchmarkDatapathNodeJoins measures what a joining Node costs a busy node. BENCHMARKS.md describes the figures.
func BenchmarkDatapathNodeJoins(b *testing.B) {
	node := newBusyNode(b)
	var sum joinCost
	for index := 2; b.Loop(); index++ {
		cost := node.join(b, index)
		sum.addedBytes = max(sum.addedBytes, cost.addedBytes)
		sum.agentTime += cost.agentTime
		sum.switchTime += cost.switchTime
		sum.dumps += cost.dumps
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(sum.addedBytes)/1e6, "agent-MB")
	b.ReportMetric(1000*sum.agentTime.Seconds()/float64(b.N), "agent-ms")
	b.ReportMetric(1000*sum.switchTime.Seconds()/float64(b.N), "vswitchd-ms")
	b.ReportMetric(float64(sum.dumps), "dumps")
}

// busyNode is the node n1, with busyEntries conntrack entries.
type busyNode struct {
	*machine
	kernel *linux.Host // creates and lists entries
}

type joinCost struct {
	addedBytes, dumps     int
	agentTime, switchTime time.Duration
}

func newBusyNode(tb testing.TB) busyNode {
	g := NewWithT(tb)
	m := loadedNodes(tb, "option auditEvery=1h\nnodes n1\nsettle\n").machine("n1")
	g.Expect(space.Sysctl("net/netfilter/nf_conntrack_max", "1000000")).To(Succeed())
	g.Expect(space.Sysctl("net/netfilter/nf_conntrack_buckets", "262144")).To(Succeed())
	g.Expect(m.ovs.Call("vlog/set", "unixctl:file:dbg")).Error().NotTo(HaveOccurred())
	kernel, err := linux.Open(linux.Config{
		Netns: m.netns().Name, StateFile: filepath.Join(tb.TempDir(), "state.json"), Post: func(f func()) { f() },
	})
	g.Expect(err).NotTo(HaveOccurred())
	tb.Cleanup(kernel.Close)
	node := busyNode{m, kernel}

	nextServer := newAddresses()
	entries := make([]datapath.OpenConnection, 0, busyEntries)
	for len(entries) < busyEntries {
		server := nextServer()
		for _, proto := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			entries = append(entries, node.masqueraded(proto, server), inSwitch(proto, server, 0))
		}
	}
	node.create(tb, entries...)
	return node
}

// inSwitch returns the switch's entry for a connection from a Pod of n1 to the server.
func inSwitch(proto uint8, server netip.Addr, mark uint32) datapath.OpenConnection {
	from, to := netip.MustParseAddrPort("10.10.1.10:40000"), netip.AddrPortFrom(server, 443)
	return datapath.OpenConnection{Replied: true, Seconds: 3600, ConntrackEntry: datapath.ConntrackEntry{
		Zone: pipeline.ServiceZone(false), Proto: proto, Mark: mark,
		OrigSrc: from, OrigDst: to, ReplySrc: to, ReplyDst: from,
	}}
}

// masqueraded returns the host's entry for a connection from a Pod of n1 to a server outside the cluster.
func (n busyNode) masqueraded(proto uint8, server netip.Addr) datapath.OpenConnection {
	e := inSwitch(proto, server, 0)
	e.Zone = 0
	e.ReplyDst = netip.AddrPortFrom(n.transport(false), e.OrigSrc.Port())
	return e
}

func (n busyNode) create(tb testing.TB, entries ...datapath.OpenConnection) {
	result := make(chan error)
	n.kernel.RestoreConnections(entries, func(err error) { result <- err })
	NewWithT(tb).Expect(<-result).To(Succeed())
}

// zonesWithFlowsTo returns the zone of each UDP entry that has the given address.
func (n busyNode) zonesWithFlowsTo(tb testing.TB, server netip.Addr) (zones []uint16) {
	r := ctscan.Request{Zones: []uint16{ctscan.HostZone, pipeline.ServiceZone(false)}}
	r.Scope.Add(netip.PrefixFrom(server, server.BitLen()))
	result := make(chan error)
	n.kernel.ScanConntrack(r, func(b ctscan.Batch) {
		for _, e := range b.Entries {
			zones = append(zones, e.Zone)
		}
	}, func(err error) { result <- err })
	NewWithT(tb).Expect(<-result).To(Succeed())
	return zones
}

// join adds the node with the given index, and checks that n1 keeps its busyEntries.
func (n busyNode) join(tb testing.TB, index int) joinCost {
	g := NewWithT(tb)
	// Writing 5 resets the peak of the resident memory, VmHWM; see proc(5).
	g.Expect(os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", n.agent.PID()), []byte("5"), 0)).To(Succeed())
	before := n.readCounters(tb)
	doSteps(tb, n.c, fmt.Sprint("node-join n", index), "settle")
	after := n.readCounters(tb)

	var left int
	count := script(tb, n.netns(), "cat /proc/sys/net/netfilter/nf_conntrack_count")
	g.Expect(fmt.Sscan(count, &left)).Error().NotTo(HaveOccurred())
	g.Expect(left).To(BeNumerically(">=", busyEntries))
	return joinCost{after.addedBytes - before.addedBytes, after.dumps - before.dumps,
		after.agentTime - before.agentTime, after.switchTime - before.switchTime}
}

// readCounters returns the absolute values of which a joinCost is the difference.
func (n busyNode) readCounters(tb testing.TB) joinCost {
	g := NewWithT(tb)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.agent.PID()))
	g.Expect(err).NotTo(HaveOccurred())
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	var kibibytes int
	g.Expect(fmt.Sscan(peak, &kibibytes)).Error().NotTo(HaveOccurred())

	// ovs-vswitchd writes its log asynchronously, so wait until it shows a request of this call.
	marker := fmt.Sprint("marker", time.Now().UnixNano())
	_, _ = n.ovs.Call("dpctl/show", marker) // there is no such datapath
	var log []byte
	g.Eventually(func() (string, error) {
		log, err = os.ReadFile(filepath.Join(n.ovs.Dir(), "ovs-vswitchd.log"))
		return string(log), err
	}, time.Minute).Should(ContainSubstring(`received request dpctl/show["` + marker))
	dumps := strings.Count(string(log), "received request dpctl/dump-conntrack")
	return joinCost{kibibytes * 1024, dumps, processorTime(tb, n.agent.PID()), processorTime(tb, n.ovs.PID())}
}
