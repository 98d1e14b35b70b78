//go:build linux

package netns

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onsi/gomega"
	"golang.org/x/sys/unix"

	"towtank/agent/pipeline"
	"towtank/internal/peer"
	"towtank/lib/httplimit"
	"towtank/sim/packet"
)

// These are the flood rates in frames per second. toAgentRate is three times the rate at which the switch passes
// packets to the agent. connectionRate is a rate of new connections that even a busy machine can handle.
const (
	toAgentRate, connectionRate = 3000, 1000
	// During a flood, a neighbouring Pod runs each of its probes tries times, tryEvery apart.
	tries, tryEvery = 60, 50 * time.Millisecond
	// triesFull is the number of tries while a table is full.
	triesFull = 10
)

const hostile = `
-- h.yaml --
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec:
  clusterIP: 10.96.0.99
  selector: {app: b}
  ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, protocol: UDP, port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: none, namespace: default}
spec:
  clusterIP: 10.96.0.98
  selector: {app: nobody}
  ports: [{name: tcp, port: 80}, {name: udp, protocol: UDP, port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: checked, namespace: default}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  healthCheckNodePort: 32000
  selector: {app: b}
  ports: [{port: 80, targetPort: 8080}]
`

// TestShowHostilePod floods a node from a Pod in several ways, and counts the connections that another Pod on that node
// loses. It then directly fills the tables that a Pod could fill over time, with the help of an external host that
// replies. docs/reference/security.md describes the expected losses.
func TestShowHostilePod(t *testing.T) {
	c := e2eNodes(t, `nodes n1 n2
external ext
external other
pod default/bad node=n1
pod default/good node=n1
pod default/near node=n1
pod default/b node=n2 app=b
apply h.yaml
settle
probe default/good -> svc/default/web:tcp expect ok
probe default/good -> ext expect ok
`+hostile)
	bad := podOf(t, c, "default/bad")
	good := podOf(t, c, "default/good")
	n1 := c.machine("n1")
	web := netip.MustParseAddr("10.96.0.99")
	none := netip.MustParseAddr("10.96.0.98")
	ext := c.external("ext").addr(false)
	victims := []neighbourProbe{
		{"to a Pod", peer.Flow{Proto: "udp", To: podOf(t, c, "default/near").addr(false), Port: defaultPort}, peer.OK},
		{"to a Service", peer.Flow{Proto: "tcp", To: web, Port: 80}, peer.OK},
		{"in fragments", peer.Flow{Proto: "udp", To: web, Port: 80, Size: 3000}, peer.OK},
		{"to nobody", peer.Flow{Proto: "tcp", To: none, Port: 80}, peer.Reject},
		{"outside", peer.Flow{Proto: "tcp", To: ext, Port: defaultPort}, peer.OK},
		{"elsewhere outside", peer.Flow{Proto: "tcp", To: c.external("other").addr(false), Port: defaultPort}, peer.OK},
	}
	to := func(a netip.Addr, port uint16) func(int) netip.AddrPort {
		return func(int) netip.AddrPort { return netip.AddrPortFrom(a, port) }
	}
	for _, f := range []struct {
		what    string
		rate    int
		maxLost int // except for packets to the agent, losses depend on the CPU
		proto   uint8
		to      func(i int) netip.AddrPort
	}{
		{"a Service without endpoints", toAgentRate, tries / 10, packet.ProtoUDP, to(none, 80)},
		{"a Service", connectionRate, tries / 2, packet.ProtoTCP, to(web, 80)},
		{"a machine outside", connectionRate, tries / 2, packet.ProtoUDP, to(ext, defaultPort)},
		{"addresses of the nodes' subnet", connectionRate, tries, packet.ProtoUDP, func(i int) netip.AddrPort {
			return netip.AddrPortFrom(netip.AddrFrom4([4]byte{172, 18, byte(32 + i%2000>>8), byte(i % 2000)}), 9)
		}},
	} {
		stop := bad.flood(t, f.rate, f.proto, f.to)
		lost := good.countLosses(victims, tries)
		sent := stop()
		t.Logf("%d frames to %s: of %d tries the neighbour lost %v", sent, f.what, tries, lost)
		t.Logf("connections and neighbours of the kernel, connections and flows of Open vSwitch: %s", n1.mustExec(t,
			"cat /proc/sys/net/netfilter/nf_conntrack_count; ip neigh | wc -l; ovs-appctl dpctl/ct-get-nconns; "+
				"ovs-appctl dpctl/dump-flows | wc -l"))
		for name, n := range lost {
			if n > f.maxLost {
				t.Errorf("flood to %s: %s: %d of %d were lost", f.what, name, n, tries)
			}
		}
	}

	if n, err := strconv.Atoi(n1.mustExec(t, "ip neigh | wc -l")); err != nil || n < 1000 {
		t.Errorf("want a neighbour for each address that the Pod sent to, got %d, %v", n, err)
	}
	const most = httplimit.PerClient
	if held := bad.countIdleConnections(t, netip.AddrPortFrom(n1.transport(false), 32000), 2*most); held != most {
		t.Errorf("the Pod holds %d connections to the agent, want %d", held, most)
	}

	known, err := strconv.Atoi(n1.mustExec(t, "cat /proc/sys/net/netfilter/nf_conntrack_max"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []struct {
		what string
		fill func()
		lost []string // these probes always fail, and the others must not
	}{
		{"the node's ports to one port of a machine",
			func() { n1.fillConntrack(t, 1<<16-1, netip.AddrPortFrom(ext, defaultPort)) }, []string{"outside"}},
		{"the kernel's connections", func() { n1.fillConntrack(t, known, netip.MustParseAddrPort("198.18.0.1:9")) },
			[]string{"outside", "elsewhere outside"}},
		{"the connections of Open vSwitch", func() {
			// Without the flush a try could draw the source port of an earlier one, and use its entry.
			n1.mustExec(t, "conntrack -F; ovs-appctl dpctl/ct-set-maxconns 0; ovs-appctl dpctl/flush-conntrack")
		}, []string{"to a Service", "in fragments", "outside", "elsewhere outside"}},
	} {
		f.fill()
		lost := good.countLosses(victims, triesFull)
		t.Logf("full: %s: of %d tries the neighbour lost %v", f.what, triesFull, lost)
		for name, n := range lost {
			wantAllLost := slices.Contains(f.lost, name)
			if (wantAllLost && n < triesFull) || (!wantAllLost && n > triesFull/10) {
				t.Errorf("full: %s: %s: %d of %d were lost", f.what, name, n, triesFull)
			}
		}
	}
}

const sticky = `
-- h.yaml --
apiVersion: v1
kind: Service
metadata: {name: sticky, namespace: default}
spec:
  type: NodePort
  selector: {app: a}
  sessionAffinity: ClientIP
  ports:
  - {name: flooded, protocol: UDP, port: 80, targetPort: 8080, nodePort: 30080}
  - {name: other, protocol: UDP, port: 81, targetPort: 8080, nodePort: 30081}
`

// TestShowHostileMachine checks two things that only a machine in the nodes' subnet can do. It can impersonate a Pod
// with a tunnel packet. It can also fill the session affinity table from many source addresses, which must not evict
// the client of another Service port.
func TestShowHostileMachine(t *testing.T) {
	c := e2eNodes(t, `nodes n1
external ext
pod default/a node=n1 app=a
apply h.yaml
settle
probe ext -> node/n1:30081/udp expect ok
`+sticky)
	n1 := c.machine("n1")
	ext := c.external("ext")
	a := podOf(t, c, "default/a").addr(false)
	own, err := packet.ParseMAC(macOf("ext"))
	if err != nil {
		t.Fatal(err)
	}
	node, err := packet.ParseMAC(macOf("n1"))
	if err != nil {
		t.Fatal(err)
	}
	send := func(src netip.Addr, port uint16, data []byte) {
		t.Helper()
		frame, err := packet.MarshalData(&packet.Packet{EthSrc: own, EthDst: node, EthType: packet.EthIPv4, Src: src,
			Dst: n1.transport(false), Proto: packet.ProtoUDP, TTL: 64, SrcPort: firstPort, DstPort: port}, data)
		if err == nil {
			err = ext.space.Peer.Transmit(uplink, frame)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	inside, err := packet.Marshal(&packet.Packet{EthType: packet.EthIPv4, Src: netip.MustParseAddr("10.10.2.9"), Dst: a,
		Proto: packet.ProtoUDP, TTL: 64, SrcPort: firstPort, DstPort: defaultPort})
	if err != nil {
		t.Fatal(err)
	}
	geneve := []byte{0, 0, 0x65, 0x58, 0, 0, 0, 0} // an Ethernet frame, network 0 (RFC 8926, section 3.4)
	send(ext.addr(false), genevePort, append(geneve, inside...))
	gomega.NewWithT(t).Eventually(func() string { return n1.mustExec(t, "ovs-appctl dpctl/dump-conntrack") }, "5s").
		Should(gomega.ContainSubstring("src=10.10.2.9,dst="+a.String()), "a connection in the name of a Pod")

	const clients, room = 500, 100
	table := "Flow_Table $(ovs-vsctl --bare --columns=_uuid list Flow_Table) "
	if most := n1.mustExec(t, "ovs-vsctl get "+table+"flow_limit"); most != strconv.Itoa(pipeline.MostLearned) {
		t.Errorf("the switch remembers %s clients at the most, want %d", most, pipeline.MostLearned)
	}
	n1.mustExec(t, fmt.Sprintf("ovs-vsctl set %s flow_limit=%d", table, room))
	for i := range clients {
		send(netip.AddrFrom4([4]byte{172, 18, byte(64 + i>>8), byte(i)}), 30080, nil)
	}
	flows := n1.mustExec(t, "ovs-ofctl -O OpenFlow15 dump-flows "+bridge+" table=32")
	learned := strings.Count(flows, "tp_dst=30080")
	other := strings.Count(flows, "tp_dst=30081")
	t.Logf("%d addresses dialled a Service with session affinity: the switch has %d flows for them", clients, learned)
	if learned != room-1 || other != 1 {
		t.Errorf("%d flows for the port that was flooded and %d for the other, want %d and 1", learned, other, room-1)
	}
	gomega.NewWithT(t).Eventually(func() (peer.Verdict, error) { // a busy machine may answer late
		r, err := ext.space.Peer.Dial(peer.Flow{Proto: "udp", To: n1.transport(false), Port: 30080, Token: "v"})
		return r.Verdict, err
	}, "10s").Should(gomega.Equal(peer.OK), "a client after the flood")
}

// mustExec runs a command on the node and returns what it prints, on one line.
func (m *machine) mustExec(t *testing.T, command string) string {
	t.Helper()
	out, err := m.exec(command)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(strings.Fields(out), " ")
}

// fillConntrack replaces the node's conntrack entries with n established connections of a Pod, or as many as fit. It
// creates 65,535 for each destination address, starting at first.
func (m *machine) fillConntrack(t *testing.T, n int, first netip.AddrPort) {
	t.Helper()
	var b strings.Builder
	for i, to := 0, first.Addr(); i < n; to = to.Next() {
		for port := 1; port < 1<<16 && i < n; port++ {
			fmt.Fprintf(&b, "-A -t 100 -u SEEN_REPLY,ASSURED -p tcp --state ESTABLISHED -s 10.10.1.99 -d %s -r %[1]s "+
				"-q %s --sport %d --dport %d --reply-port-src %[4]d --reply-port-dst %[3]d\n", to, m.transport(false),
				port, first.Port())
			i++
		}
	}
	m.mustExec(t, "conntrack -F")
	_ = m.space.Feed(b.String(), "conntrack", "-R", "-") // when the table is full it fails, which is wanted
	t.Logf("the kernel has %s connections", m.mustExec(t, "cat /proc/sys/net/netfilter/nf_conntrack_count"))
}

// countIdleConnections opens n connections and sends nothing on them. It returns how many are still open after 5 s.
func (s *source) countIdleConnections(t *testing.T, to netip.AddrPort, n int) int {
	t.Helper()
	var all []net.Conn
	err := s.space.Do(func() error {
		for range n {
			c, err := net.DialTimeout("tcp", to.String(), time.Second)
			if err != nil {
				return err
			}
			all = append(all, c)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	for _, c := range all {
		defer c.Close() //nolint:errcheck // nothing was written
	}
	// A close can arrive late, or need a retransmission. The agent closes idle connections only after 10 s.
	deadline := time.Now().Add(5 * time.Second)
	var open atomic.Int64
	var reads sync.WaitGroup
	for _, c := range all {
		reads.Go(func() {
			if err := c.SetReadDeadline(deadline); err != nil {
				t.Error(err)
			}
			if _, err := c.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
				open.Add(1)
			}
		})
	}
	reads.Wait()
	return int(open.Load())
}

// neighbourProbe is a connection that a neighbouring Pod tries during a flood, with its expected verdict.
type neighbourProbe struct {
	name string
	flow peer.Flow
	want peer.Verdict
}

// countLosses runs each probe tries times, and returns the number of unexpected results by probe name.
func (s *source) countLosses(victims []neighbourProbe, tries int) map[string]int {
	var all sync.WaitGroup
	lost := make([]atomic.Int64, len(victims))
	for range tries {
		for i, v := range victims {
			v.flow.Token = "v"
			all.Go(func() {
				if r, err := s.space.Peer.Dial(v.flow); err != nil || r.Verdict != v.want {
					lost[i].Add(1)
				}
			})
		}
		time.Sleep(tryEvery)
	}
	all.Wait()
	out := map[string]int{}
	for i, v := range victims {
		out[v.name] = int(lost[i].Load())
	}
	return out
}

// flood sends frames from random source ports at the given rate, until stop is called. stop returns the number sent.
func (s *source) flood(t *testing.T, rate int, proto uint8, to func(i int) netip.AddrPort) (stop func() int) {
	t.Helper()
	raw, err := s.rawSender()
	if err != nil {
		t.Fatal(err)
	}
	gateway, ok := raw.Neighbour(netip.Addr{})
	if !ok {
		t.Fatal("the gateway has no address")
	}
	var fd int
	err = s.space.Do(func() (err error) {
		fd, err = rawSocket(uplink)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	quit := make(chan struct{})
	sent := make(chan int)
	go func() {
		defer unix.Close(fd) //nolint:errcheck // it was only written to
		n := 0
		began := time.Now()
		for i := 0; ; i++ {
			if ahead := time.Duration(i)*time.Second/time.Duration(rate) - time.Since(began); ahead > time.Millisecond {
				time.Sleep(ahead)
			}
			select {
			case <-quit:
				sent <- n
				return
			default:
			}
			dst := to(i)
			frame, err := packet.Marshal(&packet.Packet{
				EthSrc: raw.MAC, EthDst: gateway, EthType: packet.EthIPv4, Src: s.addr(false), Dst: dst.Addr(),
				Proto: proto, TTL: 64, SrcPort: uint16(1024 + rand.IntN(64000)), DstPort: dst.Port(),
				TCPFlags: packet.SYN,
			})
			if err == nil {
				_, err = unix.Write(fd, frame)
			}
			if err == nil {
				n++
			}
		}
	}()
	return func() int {
		close(quit)
		return <-sent
	}
}

// rawSocket returns a socket that sends frames by a link of the calling thread's namespace.
func rawSocket(link string) (int, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
	if err != nil {
		return 0, err
	}
	ifr, err := unix.NewIfreq(link)
	if err == nil {
		err = unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, ifr)
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: int(ifr.Uint32())})
	}
	if err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}
