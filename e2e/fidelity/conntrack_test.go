//go:build linux

package fidelity

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// Three routers get the same packets: Linux, the host model, and the switch model with the kernel datapath, whose ct
// action uses Linux's conntrack. Each router translates one address, and encodes the packet's conntrack state in the
// destination MAC.
//
//	client ── r1 ── conntrack, DNAT ── r2 ── server
//
// Connections open and close normally, mixed with lost, repeated and stray packets, ICMP errors and fragments. After
// each connection, Linux and the host model must have the same entries, with the same state and timeout.
func TestConntrackIsAsLinux(t *testing.T) {
	err := checkRootAndTools()
	if err == nil {
		_, err = exec.LookPath("conntrack")
	}
	if err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
	linux := newKernelRouter(t)
	host := newModelRouter()
	sw := newTrackingSwitch(t)
	defer linux.close()
	for _, c := range trackingCommands() {
		if a, b := host.do(c), linux.do(c); a != nil || b != nil {
			t.Fatalf("%s: the model says %v, Linux %v", c, a, b)
		}
	}
	first := envInt("TOWTANK_SEED", 1)
	count := connectionsPerHost * envInt("TOWTANK_HOSTS", 8)
	coverage := map[string]int{}
	for i, differ := 0, 0; i < count && differ < 5; i++ {
		c := newConversation(first+i/connectionsPerHost, i)
		if why := c.compare(t, linux, host, sw, coverage); why != "" {
			differ++
			t.Errorf("TOWTANK_SEED=%d TOWTANK_HOSTS=1, connection %d: %s", first+i/connectionsPerHost,
				i%connectionsPerHost, why)
		}
	}
	t.Logf("%d connections: %v", count, coverage)
	if count < 20*connectionsPerHost { // a small sample may miss rare cases by chance
		return
	}
	for _, what := range append(ctStates[1:], "fragments", "translated", "entry TIME_WAIT", "entry CLOSE") {
		if coverage[what] == 0 {
			t.Errorf("%d connections, and none met %s", count, what)
		}
	}
}

// connectionsPerHost is multiplied by TOWTANK_HOSTS to give the number of connections to test.
const connectionsPerHost = 10

// ctStates lists the conntrack states. The index is the last byte of the destination MAC that encodes the state.
var ctStates = []string{1: "NEW", "ESTABLISHED", "RELATED", "INVALID"}

func stateMAC(state int) packet.MAC { return packet.MAC{2, 0, 0, 0, 3, byte(state)} }

// peerAddr returns the address of the client (link 0) or of the server (link 1).
func peerAddr(link int, v6 bool) netip.Addr { return netip.MustParseAddr(onLink(link, v6, 2)) }

// serviceAddr returns the virtual address that the routers translate to the server's address.
func serviceAddr(v6 bool) netip.Addr { return netip.MustParseAddr(onLink(1, v6, 9)) }

// trackingCommands returns the commands that configure a router. Each conntrack state sets a mark, and each mark
// selects a next hop with that state's MAC.
func trackingCommands() (list []string) {
	add := func(format string, a ...any) { list = append(list, fmt.Sprintf(format, a...)) }
	add("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
	add("sysctl -w net.netfilter.nf_conntrack_udp_timeout_stream=30") // the timeout must not depend on test speed
	for _, v6 := range []bool{false, true} {
		ip := "ip"
		iptables := "iptables"
		bits := 24
		nodad := ""
		if v6 {
			ip = "ip -6"
			iptables = "ip6tables"
			bits = 64
			nodad = " nodad"
		}
		add("%s -t nat -A PREROUTING -d %s -j DNAT --to-destination %s", iptables, serviceAddr(v6), peerAddr(1, v6))
		for link := range 2 {
			add("%s addr add %s/%d dev %s%s", ip, onLink(link, v6, 1), bits, linkName(link), nodad)
		}
		for state := 1; state < len(ctStates); state++ {
			add("%s -t mangle -A PREROUTING -m conntrack --ctstate %s -j MARK --set-xmark %#x/0xff", iptables,
				ctStates[state], state)
			add("%s rule add fwmark %#x/0xff lookup %d", ip, state, 100+state)
			for link := range 2 {
				hop := onLink(link, v6, 20+state)
				add("%s neigh add %s lladdr %s dev %s nud permanent", ip, hop, stateMAC(state), linkName(link))
				add("%s route add %s via %s table %d", ip, netip.PrefixFrom(peerAddr(link, v6), bits).Masked(), hop,
					100+state)
			}
		}
	}
	return list
}

// trackingSwitch is a switch model whose flows are equivalent to trackingCommands. Link i is port i+1.
type trackingSwitch struct {
	sw  *ovs.Switch
	out []string
}

func newTrackingSwitch(t *testing.T) *trackingSwitch {
	s := &trackingSwitch{}
	now := time.Now()
	s.sw = ovs.New(ovs.Config{Name: "br", Datapath: "system", Now: func() time.Time { return now },
		Output: func(_ uint32, p *packet.Packet) { s.out = append(s.out, describeTracked(p)) }})
	s.sw.ApplyPorts(portOps(t))
	flows := []string{
		"table=2, priority=1,in_port=1 actions=output:2", "table=2, priority=1,in_port=2 actions=output:1"}
	for _, ip := range []struct {
		match, dst string
		v6         bool
	}{{"ip", "nw_dst", false}, {"ipv6", "ipv6_dst", true}} {
		on := func(priority int, state, match string, mac int, then string) {
			flows = append(flows, fmt.Sprintf(
				"table=1, priority=%d,ct_state=%s+trk,%s%s actions=set_field:%s->eth_dst,%s",
				priority, state, ip.match, match, stateMAC(mac), then))
		}
		flows = append(flows, fmt.Sprintf("table=0, priority=1,%s actions=ct(zone=1,nat,table=1)", ip.match))
		on(2, "+new", fmt.Sprintf(",%s=%s", ip.dst, serviceAddr(ip.v6)), 1,
			fmt.Sprintf("ct(commit,zone=1,nat(dst=%s),table=2)", peerAddr(1, ip.v6)))
		on(1, "+new", "", 1, "ct(commit,zone=1,nat(src),table=2)")
		on(3, "+est", "", 2, "goto_table:2")
		on(4, "+rel", "", 3, "ct(commit,zone=1,nat,table=2)")
		on(5, "+inv", "", 4, "goto_table:2")
	}
	var ops []datapath.Op
	for _, text := range flows {
		f, err := openflow.ParseFlow(text)
		if err != nil {
			t.Fatal(err)
		}
		ops = append(ops, datapath.Op{New: f})
	}
	for _, r := range s.sw.ApplyBundle(ops) {
		if r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	return s
}

// describeTracked returns the conntrack state that is encoded in the destination MAC of p, followed by the text of p.
func describeTracked(p *packet.Packet) string {
	state := p.EthDst.String()
	if i := int(p.EthDst[5]); i < len(ctStates) && p.EthDst == stateMAC(i) {
		state = ctStates[i]
	}
	return state + " " + p.String()
}

// describeFrames applies describeTracked to frames. It skips multicast frames and all fragments but the first.
func describeFrames(frames []outputFrame) (out []string) {
	for _, l := range frames {
		if p, _, err := packet.Unmarshal(l.frame); err != nil {
			out = append(out, err.Error())
		} else if p.Frag != 3 && !p.EthDst.IsMulticast() {
			out = append(out, describeTracked(p))
		}
	}
	return out
}

// conversation generates the packets of one connection, which has a unique client port.
type conversation struct {
	generator
	v6      bool
	proto   uint8
	port    uint16
	dialled netip.Addr
}

func newConversation(seed, i int) *conversation {
	c := &conversation{generator: generator{Rand: rand.New(rand.NewPCG(uint64(seed), uint64(i%connectionsPerHost)))}}
	c.v6 = c.chance(35)
	c.port = uint16(2000 + i%60000)
	c.proto = []uint8{packet.ProtoTCP, packet.ProtoTCP, packet.ProtoTCP, packet.ProtoUDP, packet.ProtoICMP}[c.IntN(5)]
	c.dialled = peerAddr(1, c.v6)
	if c.chance(50) {
		c.dialled = serviceAddr(c.v6)
	}
	return c
}

// turn is a packet of the client (link 0) or of the server.
type turn struct {
	link  int
	flags uint8
}

// turns returns the packets of a normal connection, with some lost or repeated, and with stray packets in between.
func (c *conversation) turns() (list []turn) {
	const syn, ack, fin, rst = packet.SYN, packet.ACK, packet.FIN, packet.RST
	closer := c.IntN(2)
	orderly := []turn{{0, syn}, {1, syn | ack}, {0, ack}, {1, ack | packet.PSH}, {closer, fin | ack}, {1 - closer, ack},
		{1 - closer, fin | ack}, {closer, ack}, {0, syn}, {1, syn | ack}}
	if c.chance(25) {
		orderly = slices.Replace(orderly, 4, 8, turn{closer, rst | ack})
	}
	stray := []uint8{syn, syn | ack, ack, fin | ack, rst, rst | ack, fin, 0, syn | fin, syn | rst, packet.PSH,
		syn | packet.PSH, fin | rst | ack}
	disorder := c.IntN(3) * 15
	for _, t := range orderly[:2+c.IntN(len(orderly)-1)] {
		if c.chance(disorder) {
			list = append(list, turn{c.IntN(2), stray[c.IntN(len(stray))]})
		}
		if !c.chance(disorder) {
			list = append(list, t)
		}
		if c.chance(disorder / 2) {
			list = append(list, t)
		}
	}
	return list
}

// packet returns the packet for turn t, before any NAT. Sequence numbers do not advance after the handshake.
func (c *conversation) packet(t turn) *packet.Packet {
	p := &packet.Packet{TTL: 64, Proto: c.proto, SrcPort: c.port, DstPort: 80}
	p.SetIPs(peerAddr(0, c.v6), c.dialled)
	if t.link == 1 {
		p.SetIPs(peerAddr(1, c.v6), peerAddr(0, c.v6))
		p.SrcPort, p.DstPort = p.DstPort, p.SrcPort
	}
	switch c.proto {
	case packet.ProtoTCP:
		p.TCPFlags = t.flags
		p.Seq = sequence + 1
		p.Ack = sequence + 1
		if t.flags&packet.SYN != 0 {
			p.Seq = sequence
		}
	case packet.ProtoICMP:
		p.SrcPort = 0
		p.DstPort = 0
		p.ICMPID = c.port
		p.ICMPType = []uint8{packet.ICMPEchoRequest, packet.ICMPEchoReply}[t.link]
		if c.v6 {
			p.Proto = packet.ProtoICMPv6
			p.ICMPType = packet.ICMPv6EchoRequest + uint8(t.link)
		}
	}
	return p
}

// icmpError returns a "port unreachable" error that the sender of own, on link, sends about a packet from the other
// end. Some errors are addressed to an unrelated host.
func (c *conversation) icmpError(link int, own *packet.Packet) *packet.Packet {
	in := c.packet(turn{1 - link, packet.ACK})
	in.SetIPs(own.Dst, own.Src)
	e := &packet.Packet{TTL: 64, Proto: packet.ProtoICMP, ICMPType: packet.ICMPUnreachable, ICMPCode: 3, Inner: in}
	e.SetIPs(own.Src, own.Dst)
	if c.v6 {
		e.Proto = packet.ProtoICMPv6
		e.ICMPType = packet.ICMPv6Unreachable
		e.ICMPCode = 4
	}
	if c.chance(20) {
		e.Dst = netip.MustParseAddr(onLink(1-link, c.v6, 7))
	}
	return e
}

// fragmentedSize is the length of a packet that travels in two fragments, in bytes.
const fragmentedSize = 2000

func (c *conversation) compare(t *testing.T, linux *kernelRouter, host *modelRouter, sw *trackingSwitch,
	coverage map[string]int) string {
	var history []string
	for _, turn := range c.turns() {
		p := c.packet(turn)
		if c.chance(10) {
			p = c.icmpError(turn.link, p)
		} else if c.proto != packet.ProtoTCP && c.chance(40) {
			p.Size = fragmentedSize
			p.MaxFragment = 1400
			coverage["fragments"]++
		}
		p.EthSrc, p.EthDst = peerMAC(turn.link), routerMAC(turn.link)
		frame, err := packet.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		frames := [][]byte{frame}
		if p.Fragmented() {
			frames = packet.Fragments(frame, c.Uint32())
			if c.chance(50) {
				slices.Reverse(frames)
			}
		}
		var want []string
		for i, f := range frames {
			want = describeFrames(linux.send(turn.link, f))
			if len(want) > 0 && i < len(frames)-1 {
				return fmt.Sprintf("Linux has passed a fragment on before the other came: %v", want)
			}
		}
		host.out, sw.out = nil, nil
		host.n.Receive(linkName(turn.link), p)
		sw.sw.Receive(uint32(turn.link+1), p)
		history = append(history, fmt.Sprintf("%s, %d bytes: %v", p, p.Size, want))
		if got := describeFrames(host.out); !slices.Equal(got, want) || !slices.Equal(sw.out, want) || len(want) != 1 {
			return fmt.Sprintf("packets, and what Linux made of them:\n  %s\nthe host: %v\nthe switch: %v",
				strings.Join(history, "\n  "), got, sw.out)
		}
		state, text, _ := strings.Cut(want[0], " ")
		coverage[state]++
		if text != p.String() {
			coverage["translated"]++
		}
		if state == "NEW" && turn.link == 1 && c.dialled == serviceAddr(c.v6) {
			break // the client's packets would collide with this connection, and Linux would pick a random port
		}
	}
	if why := c.compareEntries(t, linux, host, coverage); why != "" {
		return fmt.Sprintf("packets:\n  %s\n%s", strings.Join(history, "\n  "), why)
	}
	return ""
}

// entryLine matches a line of conntrack -L. It captures the remaining seconds, and the state with the tuples.
var entryLine = regexp.MustCompile(`(?m)^\w+ +\d+ (\d+) (.*?)(?: \[ASSURED\])? mark=`)

// compareEntries compares the connection's conntrack entries in Linux and in the host model, and describes any
// difference. The model's clock is stopped, so Linux's entries may have less time left, but not so little that another
// timeout must apply. The timeout of ESTABLISHED may be much shorter, because the models do not track unacknowledged
// data.
func (c *conversation) compareEntries(t *testing.T, linux *kernelRouter, host *modelRouter,
	coverage map[string]int) string {
	family := map[bool]string{false: "ipv4", true: "ipv6"}[c.v6]
	text, err := exec.Command("ip", "netns", "exec", linux.name, "conntrack", "-L", "-f", family).Output()
	if err != nil {
		t.Fatalf("conntrack -L: %v", err)
	}
	own := regexp.MustCompile(fmt.Sprintf(`(port|id)=%d\b`, c.port))
	entries := func(text string) (out [][]string) {
		out = slices.DeleteFunc(entryLine.FindAllStringSubmatch(text, -1),
			func(m []string) bool { return !own.MatchString(m[2]) })
		slices.SortFunc(out, func(a, b []string) int { return strings.Compare(a[2], b[2]) })
		return out
	}
	want := entries(string(text))
	got := entries(host.n.ConntrackText())
	if slices.EqualFunc(want, got, func(w, g []string) bool {
		state, _, _ := strings.Cut(w[2], " ")
		if c.proto == packet.ProtoTCP {
			coverage["entry "+state]++
		}
		left, _ := strconv.Atoi(w[1]) // digits
		full, _ := strconv.Atoi(g[1])
		enoughLeft := left > full/2 || full <= 10 || state == "ESTABLISHED"
		return w[2] == g[2] && left <= full && enoughLeft
	}) {
		return ""
	}
	return fmt.Sprintf("entries of Linux: %q\nof the host: %q", want, got)
}
