//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/e2e/machine/space"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// handoverCluster is a cluster whose Egress IP can be on n2 or n3, with real sockets between its Pods and an
// external host.
type handoverCluster struct {
	*WithT
	c        *cluster
	server   string
	accepted chan net.Conn
}

var movingIP = netip.MustParseAddr("172.18.0.50")

func newHandoverCluster(t testing.TB, traffic string) *handoverCluster {
	if !onKernel() {
		t.Skip("for the kernel's datapath: make test-guest")
	}
	m := &handoverCluster{WithT: NewWithT(t), accepted: make(chan net.Conn)}
	m.c = nodesOf(t, `option memberRejoin=1s traffic=`+traffic+`
nodes n1 n2 n3
for N in n2,n3 { label node/$N egress=yes }
external ext
for N in n1,n2,n3 { pod default/$N node=$N app=web }
pod default/beside node=n1 app=web
apply e.yaml
settle
`+egress)
	m.server = m.c.external("ext").addr(false).String()
	m.listen(t, ":9000", func(c net.Conn) { m.accepted <- c })
	m.listen(t, ":9001", func(c net.Conn) {
		for b := []byte{0}; receive(c, time.Minute) == nil; {
			_, _ = c.Write(b) // the client detects a missing reply
		}
		_ = c.Close()
	})
	return m
}

// listen and dial turn keep-alives off, because their packets would restore conntrack entries.
func (m *handoverCluster) listen(t testing.TB, port string, serve func(net.Conn)) {
	var l net.Listener
	m.Expect(m.c.external("ext").space.Do(func() (err error) {
		l, err = (&net.ListenConfig{KeepAlive: -1}).Listen(t.Context(), "tcp4", port)
		return err
	})).To(Succeed())
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go serve(c)
		}
	}()
}

func (m *handoverCluster) dial(from *space.Space, sourcePort int, port string) (c net.Conn, err error) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{Port: sourcePort}, KeepAlive: -1, Timeout: 10 * time.Second}
	err = from.Do(func() (err error) {
		c, err = d.Dial("tcp4", m.server+port)
		return err
	})
	return c, err
}

func (m *handoverCluster) pods(names ...string) (spaces []*space.Space) {
	for _, name := range names {
		pod, err := m.c.podSource("default/" + name)
		m.Expect(err).NotTo(HaveOccurred())
		spaces = append(spaces, pod.space)
	}
	return spaces
}

func (m *handoverCluster) do(format string, args ...any) {
	step, err := lang.ParseStep(fmt.Sprintf(format, args...))
	m.Expect(err).NotTo(HaveOccurred())
	m.Expect(m.c.Do(step)).Error().NotTo(HaveOccurred())
}

func (m *handoverCluster) holders() (holder, standby string) {
	m.do("settle")
	all := m.c.Holders(movingIP)
	m.Expect(all).To(HaveLen(1))
	return all[0], map[string]string{"n2": "n3", "n3": "n2"}[all[0]]
}

func (m *handoverCluster) cordon(node string, on bool) {
	m.c.API(func(k *kube.Cluster) {
		patch := fmt.Appendf(nil, `{"spec":{"unschedulable":%t}}`, on)
		m.Expect(k.Patch(kube.KindNode, "", node, patch)).Error().NotTo(HaveOccurred())
	})
}

func receive(c net.Conn, within time.Duration) error {
	_ = c.SetReadDeadline(time.Now().Add(within)) // Read fails too if the socket is closed
	_, err := c.Read([]byte{0})
	return err
}

func sendByte(from, to net.Conn) error {
	if _, err := from.Write([]byte{1}); err != nil {
		return err
	}
	return receive(to, 10*time.Second)
}

// connPair is both ends of a connection.
type connPair struct {
	pod, server net.Conn
	// shared is set if another Pod has used the same source port.
	shared bool
}

// open opens 1,000 connections from pods in turn. Every 50th reuses the previous connection's source port, so SNAT must
// change it. No Pod uses a port that SNAT has assigned to another connection, a limit that docs/reference/egress.md
// describes.
func (m *handoverCluster) open(port int, pods []*space.Space) []connPair {
	pairs := make([]connPair, 1000)
	taken := map[int]bool{}
	for i := range pairs {
		if i%50 == 49 {
			pairs[i].shared, pairs[i-1].shared = true, true
		} else {
			for taken[port] {
				port++
			}
		}
		c, err := m.dial(pods[i%len(pods)], port, ":9000")
		m.Expect(err).NotTo(HaveOccurred())
		pairs[i].pod, pairs[i].server = c, <-m.accepted
		seen := netip.MustParseAddrPort(pairs[i].server.RemoteAddr().String())
		m.Expect(seen.Addr()).To(Equal(movingIP))
		taken[int(seen.Port())] = true
	}
	return pairs
}

// exchange sends a byte each way. The server begins on every other connection.
func (p connPair) exchange(i int) error {
	first := p.pod
	second := p.server
	if i%2 == 1 {
		first, second = second, first
	}
	if err := sendByte(first, second); err != nil {
		return err
	}
	return sendByte(second, first)
}

// churn opens 100 connections a second until stop is called, which returns their errors. Each lives for 0.3 s, so some
// are opened in the middle of every move.
func (m *handoverCluster) churn(pods []*space.Space) (stop func() []error) {
	var all sync.WaitGroup
	var mu sync.Mutex
	var errs []error
	var stopped atomic.Bool
	one := func(from *space.Space) {
		c, err := m.dial(from, 0, ":9001")
		if err == nil {
			defer func() { _ = c.Close() }()
			time.Sleep(300 * time.Millisecond) // the life of the connection
			err = sendByte(c, c)
		}
		mu.Lock()
		defer mu.Unlock()
		errs = append(errs, err)
	}
	all.Go(func() {
		tick := time.Tick(10 * time.Millisecond)
		for i := 0; !stopped.Load(); i++ {
			<-tick
			all.Go(func() { one(pods[i%len(pods)]) })
		}
	})
	return func() []error {
		stopped.Store(true)
		all.Wait()
		return errs
	}
}

// Ten planned moves break no connection of Pods on the old holder, on the new one, or elsewhere.
func TestHandoverInPlannedMoves(t *testing.T) { inEachMode(t, plannedMoves) }

func inEachMode(t *testing.T, test func(*testing.T, *handoverCluster)) {
	for _, traffic := range []string{"encap", "hybrid"} {
		t.Run(traffic, func(t *testing.T) { test(t, newHandoverCluster(t, traffic)) })
	}
}

func plannedMoves(t *testing.T, m *handoverCluster) {
	pods := m.pods("n1", "n2", "n3")
	pairs := m.open(10000, pods)
	defer func() {
		for _, p := range pairs {
			_, _ = p.pod.Close(), p.server.Close()
		}
	}()
	for move := range 10 {
		holder, standby := m.holders()
		stop := m.churn(pods)
		m.do("advance 300ms")
		m.cordon(holder, true)
		m.Eventually(m.c.Holders, "20s", "100ms").WithArguments(movingIP).Should(ConsistOf(standby))
		m.do("advance 200ms")
		opened := stop()
		m.Expect(opened).To(HaveEach(Succeed()), "move %d", move)
		for i, p := range pairs {
			m.Expect(p.exchange(i)).To(Succeed(), "move %d, connection %d", move, i)
		}
		m.cordon(holder, false)
		t.Logf("move %d: %d connections were opened meanwhile", move, len(opened))
	}
}

// After each of five failures of the holder, every connection either survives or has been reset at the Pod, although
// neither end has sent anything.
func TestHandoverAfterDeaths(t *testing.T) { inEachMode(t, deaths) }

func deaths(t *testing.T, m *handoverCluster) {
	for death := range 5 {
		holder, standby := m.holders()
		pods := m.pods("n1", "beside", standby)
		pairs := m.open(10000+2000*death, pods)
		stop := m.churn(pods)
		m.do("advance 300ms")
		m.Expect(m.c.fabric.SetUp(holder, false)).To(Succeed())
		m.do("advance 2s") // the promised failover time; a guest's clock does not depend on the machine's load
		reset := map[int]bool{}
		for i, p := range pairs {
			if p.shared && errors.Is(receive(p.pod, time.Millisecond), syscall.ECONNRESET) {
				reset[i] = true
			}
		}
		m.do("node-down %s", holder)
		m.Expect(errors.Join(stop()...)).To(Or(Succeed(), Not(MatchError(os.ErrDeadlineExceeded))))
		for i, p := range pairs {
			if !reset[i] {
				m.Expect(p.exchange(i)).To(Succeed(), "death %d, connection %d", death, i)
			}
			m.Expect(errors.Join(p.pod.Close(), p.server.Close())).To(Succeed())
		}
		t.Logf("death %d: %d of %d connections were reset", death, len(reset), len(pairs))
		m.do("node-up %s", holder)
	}
}

// BenchmarkHandover drains the holder of an Egress IP that has 100,000 UDP flows. It reports how long the move
// takes, also relative to a move without flows, and the longest pause of a Pod that sends a datagram every 5 ms.
func BenchmarkHandover(b *testing.B) {
	m := newHandoverCluster(b, "encap")
	m.Expect(space.Sysctl("net/netfilter/nf_conntrack_max", "1000000")).To(Succeed())
	// The nodes share the guest's hash table, whose size follows its small memory.
	m.Expect(space.Sysctl("net/netfilter/nf_conntrack_buckets", "262144")).To(Succeed())
	for _, node := range m.c.nodes() {
		m.do("host %s : sysctl -w net.netfilter.nf_conntrack_udp_timeout=3600", node.name)
	}
	socket := func(in *space.Space, port int) (c *net.UDPConn) {
		m.Expect(in.Do(func() (err error) {
			c, err = net.ListenUDP("udp4", &net.UDPAddr{Port: port})
			return err
		})).To(Succeed())
		b.Cleanup(func() { _ = c.Close() })
		return c
	}
	pod := m.pods("n1")[0]
	server := netip.MustParseAddr(m.server)
	client := socket(pod, 0)
	echo := socket(m.c.external("ext").space, 9000)
	move := func() (took, pause time.Duration) {
		holder, standby := m.holders()
		defer m.cordon(holder, false)
		began := time.Now()
		last := began
		m.cordon(holder, true)
		for tick := time.Tick(5 * time.Millisecond); took == 0 || time.Since(began) < took+time.Second; <-tick {
			if udpRoundTrip(client, echo, netip.AddrPortFrom(server, 9000)) == nil {
				pause, last = max(pause, time.Since(last)), time.Now()
			}
			if took == 0 && m.statusNode() == standby {
				took = time.Since(began)
			}
		}
		return took, max(pause, time.Since(last))
	}
	for b.Loop() {
		empty, pause := move()
		for range 100 {
			for from, port := socket(pod, 0), uint16(20000); port < 21000; port++ {
				_, _ = from.WriteToUDPAddrPort([]byte{1}, netip.AddrPortFrom(server, port)) // counted below
			}
		}
		var full, pauseWhenFull time.Duration
		profileIfEnabled(b, "the move", func() { full, pauseWhenFull = move() })
		holder, _ := m.holders()
		count, err := m.c.machine(holder).netns().Run("sysctl", "-n", "net.netfilter.nf_conntrack_count")
		m.Expect(err).NotTo(HaveOccurred())
		m.Expect(strconv.Atoi(strings.TrimSpace(count))).To(BeNumerically(">", 195_000), "two entries for each flow")
		b.ReportMetric(full.Seconds(), "s-move")
		b.ReportMetric(float64(full)/float64(empty), "move/empty")
		b.ReportMetric(pause.Seconds()*1000, "ms-pause-empty")
		b.ReportMetric(pauseWhenFull.Seconds()*1000, "ms-pause")
	}
	b.ReportMetric(0, "ns/op")
}

// udpRoundTrip sends a datagram to a server and back.
func udpRoundTrip(client, server *net.UDPConn, at netip.AddrPort) error {
	const patience = 10 * time.Millisecond
	data := []byte{1}
	_, sent := client.WriteToUDPAddrPort(data, at)
	_ = server.SetReadDeadline(time.Now().Add(patience)) // the read fails too if the socket is closed
	_, from, received := server.ReadFromUDPAddrPort(data)
	if err := errors.Join(sent, received); err != nil {
		return err
	}
	_, sent = server.WriteToUDPAddrPort(data, from)
	return errors.Join(sent, receive(client, patience))
}

// statusNode returns the node in the status of the Egress.
func (m *handoverCluster) statusNode() (node string) {
	m.c.API(func(k *kube.Cluster) { node = k.List(kube.KindEgress)[0].(*v1beta1.Egress).Status.EgressNode })
	return node
}
