//go:build linux

package daemon_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	goruntime "runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/membership"
	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/sim/kube"
)

// BenchmarkStartAmongNodes starts the agent, with a real Open vSwitch and kernel, among 500 and among 5,000 Nodes that
// are all members. It fails if ten times the nodes cost more than 13 times the CPU time, or if /healthz takes over a
// second. It measures the whole process, which includes the API server and the other members.
func BenchmarkStartAmongNodes(b *testing.B) {
	for b.Loop() {
		few := startAmong(b, 500)
		many := startAmong(b, 5000)
		ratio := many.cpu.Seconds() / few.cpu.Seconds()
		b.ReportMetric(few.cpu.Seconds(), "500-cpu-s")
		b.ReportMetric(many.cpu.Seconds(), "5000-cpu-s")
		b.ReportMetric(ratio, "5000/500-cpu")
		b.ReportMetric(many.wall.Seconds(), "5000-s")
		b.ReportMetric(many.healthz.Seconds(), "5000-healthz-s")
		b.ReportMetric(many.streams, "5000-connections")
		b.ReportMetric(many.streamed/1e3, "5000-joined-kB")
		b.ReportMetric(many.packets, "5000-packets/s")
		b.ReportMetric(many.sent/1e3, "5000-kB/s")
		if slowest := max(few.healthz, many.healthz); ratio > 13 || slowest > time.Second {
			b.Errorf("%s for 500 nodes, %s for 5,000; /healthz took up to %s", few.cpu, many.cpu, slowest)
		}
	}
}

// startCost is the cost of one start of the agent. streams and streamed are the number of gossip connections and their
// bytes. packets and sent are the UDP packets and bytes per second that the agent sends afterwards.
type startCost struct {
	cpu, wall, healthz               time.Duration
	streams, streamed, packets, sent float64
}

func startAmong(b *testing.B, nodes int) (cost startCost) {
	node := newBenchNode(b, fmt.Sprint("among", nodes))
	others := map[string]netip.Addr{}
	node.api.Do(func(c *kube.Cluster) {
		for i := range nodes - 1 {
			name := fmt.Sprintf("worker-%04d", i)
			addr := netip.AddrFrom4([4]byte{172, 18, byte(1 + i/250), byte(1 + i%250)})
			others[name] = addr
			if _, err := c.Create(&corev1.Node{
				ObjectMeta: metav1.ObjectMeta{Name: name},
				Spec:       corev1.NodeSpec{PodCIDRs: []string{fmt.Sprintf("10.%d.%d.0/24", 128+i/256, i%256)}},
				Status: corev1.NodeStatus{
					Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: addr.String()}}},
			}); err != nil {
				b.Fatal(err)
			}
		}
	})
	c := newFakeMembers(b, others)
	defer c.close()
	own := c.listen(netip.MustParseAddr("172.18.0.11"))
	var counted atomic.Bool
	node.options.Wrap = func(ctx context.Context, q *shell.Queue, s agent.Seams,
		handle func(any)) (agent.Seams, func(any)) {
		m, err := shell.NewMembers(q, shell.MembersConfig{
			Node: "n1", Bind: own.addr, Key: benchGossipKey, Transport: own,
			Ping: func(netip.Addr) bool { return true },
		}, func(ev any) {
			e := ev.(boundary.MembersEvent)
			counted.Store(e.Joined && len(e.Alive) == nodes)
			handle(ev)
		}, klog.Background())
		if err != nil {
			b.Error(err)
			return s, handle
		}
		context.AfterFunc(ctx, m.Close)
		s.Members, s.Switch = m, noResolveSwitch{s.Switch}
		return s, handle
	}
	goruntime.GC()
	began := time.Now()
	before := processorTime(b)
	defer start(b, node.options)()
	// Poll /healthz as the kubelet does. /status costs time for each unit, so it is requested only near the end.
	for r := (shell.Report{}); !r.Settled; time.Sleep(20 * time.Millisecond) {
		asked := time.Now()
		resp, err := http.Get("http://" + node.options.MetricsAddress + "/healthz")
		if err != nil || resp.StatusCode != http.StatusOK || time.Since(began) > 2*time.Minute {
			b.Fatalf("after %s: /healthz: %v, %v; all members are counted: %t", time.Since(began), resp, err,
				counted.Load())
		}
		_ = resp.Body.Close()
		cost.healthz = max(cost.healthz, time.Since(asked))
		if counted.Load() && node.flows(b) > nodes {
			if err := shell.Ask(b.Context(), node.options.StatusSocket, "/status", &r); err != nil {
				b.Fatal(err)
			}
			if !r.Settled {
				time.Sleep(time.Since(began) / 10)
			}
		}
	}
	cost.wall, cost.cpu = time.Since(began), processorTime(b)-before
	cost.streams, cost.streamed = float64(own.dialled.Load()), float64(own.streamed.Load())
	packets := own.packets.Load()
	sent := own.sent.Load()
	time.Sleep(2 * time.Second) // the measurement window
	cost.packets, cost.sent = float64(own.packets.Load()-packets)/2, float64(own.sent.Load()-sent)/2
	return cost
}

func processorTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// noResolveSwitch is a switch that skips resolving tunnel neighbours, as with the kernel datapath.
type noResolveSwitch struct{ datapath.Switch }

func (noResolveSwitch) ResolveTunnel(_ []netip.Addr, done func(error)) { done(nil) }

var benchGossipKey = bytes.Repeat([]byte{1}, 32)

// fakeMembers simulates the other members. Each is a memberlist that knows only itself and answers probes. The first
// one knows all members, and accepts the TCP connections to any of them.
type fakeMembers struct {
	at    sync.Map // "host:port" to *port
	first *port
	lists []*memberlist.Memberlist
}

func newFakeMembers(b *testing.B, members map[string]netip.Addr) *fakeMembers {
	c := &fakeMembers{}
	first := ""
	for name, addr := range members {
		p := c.listen(addr)
		cfg := memberlist.DefaultLANConfig()
		cfg.Name = name
		cfg.Transport = p
		cfg.SecretKey = benchGossipKey
		cfg.LogOutput = io.Discard
		cfg.Delegate = levelDelegate{}
		cfg.ProbeInterval = 0
		cfg.GossipInterval = 0
		cfg.PushPullInterval = 0
		cfg.ProbeTimeout = time.Millisecond
		if first == "" {
			first, c.first = name, p
			p.in = make(chan *memberlist.Packet, len(members))
			cfg.HandoffQueueDepth = len(members)
		} else {
			cfg.Alive = singleNodeFilter(name)
		}
		list, err := memberlist.Create(cfg)
		if err != nil {
			b.Fatal(err)
		}
		c.lists = append(c.lists, list)
		// The probe also carries the message that its sender is alive.
		_, _ = list.Ping(first, net.UDPAddrFromAddrPort(c.first.addr))
	}
	gomega.NewWithT(b).Eventually(c.lists[0].NumMembers, "20s", "10ms").Should(gomega.Equal(len(members)))
	return c
}

func (c *fakeMembers) close() {
	for _, list := range c.lists {
		_ = list.Shutdown()
	}
}

// singleNodeFilter admits one member.
type singleNodeFilter string

func (name singleNodeFilter) NotifyAlive(n *memberlist.Node) error {
	if n.Name != string(name) {
		return errors.New("another member")
	}
	return nil
}

// levelDelegate is a memberlist.Delegate that advertises a ready agent.
type levelDelegate struct{}

func (levelDelegate) NodeMeta(int) []byte             { return []byte(membership.MetadataOf(boundary.Ready)) }
func (levelDelegate) NotifyMsg([]byte)                {}
func (levelDelegate) GetBroadcasts(int, int) [][]byte { return nil }
func (levelDelegate) LocalState(bool) []byte          { return nil }
func (levelDelegate) MergeRemoteState([]byte, bool)   {}

// port is the memberlist.Transport of one member. It counts the member's traffic.
type port struct {
	c                                *fakeMembers
	addr                             netip.AddrPort
	in                               chan *memberlist.Packet
	streams                          chan net.Conn
	packets, sent, dialled, streamed atomic.Int64
}

func (c *fakeMembers) listen(addr netip.Addr) *port {
	p := &port{c: c, addr: netip.AddrPortFrom(addr, shell.DefaultGossipPort), in: make(chan *memberlist.Packet, 16),
		streams: make(chan net.Conn, 16)}
	c.at.Store(p.addr.String(), p)
	return p
}

func (p *port) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return p.addr.Addr().AsSlice(), int(p.addr.Port()), nil
}

func (p *port) WriteTo(b []byte, to string) (time.Time, error) {
	p.packets.Add(1)
	p.sent.Add(int64(len(b)))
	if dest, ok := p.c.at.Load(to); ok {
		select {
		case dest.(*port).in <- &memberlist.Packet{Buf: slices.Clone(b), From: net.UDPAddrFromAddrPort(p.addr),
			Timestamp: time.Now()}:
		default: // dropped, as by a full socket
		}
	}
	return time.Now(), nil
}

func (p *port) DialTimeout(string, time.Duration) (net.Conn, error) {
	p.dialled.Add(1)
	here, there := net.Pipe()
	p.c.first.streams <- there
	return meteredConn{here, &p.streamed}, nil
}

func (p *port) PacketCh() <-chan *memberlist.Packet { return p.in }
func (p *port) StreamCh() <-chan net.Conn           { return p.streams }
func (p *port) Shutdown() error                     { return nil }

// meteredConn counts the bytes of both directions.
type meteredConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}
