//go:build linux

package fidelity

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"towtank/e2e/machine/namespace"
	"towtank/sim/packet"
)

// With random routes, rules, ipsets, iptables rules and packets, the host model and Linux must reject the same commands
// and output the same packets on the same links. TOWTANK_HOSTS sets the number of hosts, and TOWTANK_SEED the first
// seed.
func TestModelIsAsLinux(t *testing.T) {
	needRoot(t)
	first := envInt("TOWTANK_SEED", 1)
	count := envInt("TOWTANK_HOSTS", 8)
	coverage := map[string]int{}
	differ := 0
	for seed := first; seed < first+count && differ < 5; seed++ {
		if why := compareRouters(t, newHostGenerator(seed), coverage); why != "" {
			differ++
			t.Errorf("TOWTANK_SEED=%d TOWTANK_HOSTS=1: %s", seed, why)
		}
	}
	t.Logf("%d hosts: %v", count, coverage)
	if count < 30 { // a small sample may miss rare cases by chance
		return
	}
	outcomes := []string{"refused", "forwarded", "answered", "dropped", "translated", "told a MAC", "too big"}
	for _, what := range outcomes {
		if coverage[what] == 0 {
			t.Errorf("%d hosts, and no packet or command was %s", count, what)
		}
	}
}

// The TCP reset from a REJECT rule has the server's address as its source. If the host rejects that reset too, the ICMP
// error goes to the server.
func TestRejectedResetMatchesLinux(t *testing.T) {
	needRoot(t)
	model := newModelRouter()
	real := newKernelRouter(t)
	defer real.close()
	for _, c := range []string{
		"ip -6 addr add fd01::1/64 dev r1 nodad", "ip -6 addr add fd02::1/64 dev r2 nodad",
		fmt.Sprintf("ip -6 neigh add fd01::2 lladdr %s dev r1 nud permanent", peerMAC(0)),
		fmt.Sprintf("ip -6 neigh add fd02::2 lladdr %s dev r2 nud permanent", peerMAC(1)),
		"sysctl -w net.ipv6.conf.all.forwarding=1",
		"ip6tables -t filter -A OUTPUT -s fd02::2 -j REJECT",
		"ip6tables -t filter -A FORWARD -p tcp -j REJECT --reject-with tcp-reset",
	} {
		if err := errors.Join(model.do(c), real.do(c)); err != nil {
			t.Fatalf("%s: %v", c, err)
		}
	}
	p := udp("[fd01::2]:2000", "[fd02::2]:80")
	p.EthSrc, p.EthDst = peerMAC(0), routerMAC(0)
	p.Proto = packet.ProtoTCP
	p.TCPFlags = packet.SYN
	frame, err := packet.Marshal(&p)
	if err != nil {
		t.Fatal(err)
	}
	if a, b := texts(model.send(0, frame)), texts(real.send(0, frame)); len(b) != 1 || !slices.Equal(a, b) {
		t.Errorf("out of the model: %q\nout of Linux: %q", a, b)
	}
}

func needRoot(t *testing.T) {
	t.Helper()
	if err := checkRootAndTools(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
}

// checkRootAndTools returns an error unless the test runs as root and the required network tools are installed.
func checkRootAndTools() error {
	if err := namespace.Available(); err != nil {
		return err
	}
	for _, tool := range []string{"ip", "iptables", "ip6tables", "ipset", "ethtool", "sysctl"} {
		if _, err := exec.LookPath(tool); err != nil {
			return err
		}
	}
	return nil
}

// packetsPerHost is how many packets go through one host.
const packetsPerHost = 60

func compareRouters(t *testing.T, g hostGenerator, coverage map[string]int) string {
	model := newModelRouter()
	real := newKernelRouter(t)
	defer real.close()
	var written []string
	for _, c := range g.commands() {
		a := model.do(c)
		b := real.do(c)
		if (a == nil) != (b == nil) {
			return fmt.Sprintf("%s\nis refused by one only: the model says %v, Linux %v\nafter\n  %s", c, a, b,
				strings.Join(written, "\n  "))
		}
		if a == nil {
			written = append(written, c)
		} else {
			coverage["refused"]++
		}
	}
	var history []string
	var seen []outputFrame
	for range packetsPerHost {
		i, p := g.packet(seen)
		frame, err := packet.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		history = append(history, fmt.Sprintf("%s: %s %s > %s ttl=%d", linkName(i), p, p.EthSrc, p.EthDst, p.TTL))
		out := real.send(i, frame)
		a := texts(model.send(i, frame))
		b := texts(out)
		if !slices.Equal(a, b) || model.err != nil {
			return fmt.Sprintf("packets:\n  %s\ncommands:\n  %s\nout of the model: %v\n  %s\nout of Linux:\n  %s",
				strings.Join(history, "\n  "), strings.Join(written, "\n  "), model.err, strings.Join(a, "\n  "),
				strings.Join(b, "\n  "))
		}
		countHostOutput(coverage, i, p, out)
		seen = append(seen, out...)
	}
	return ""
}

// countHostOutput adds to coverage the outcome of the packet p, which arrived on link in and caused the frames in out.
func countHostOutput(coverage map[string]int, in int, p *packet.Packet, out []outputFrame) {
	coverage["packets"]++
	if len(out) == 0 {
		coverage["dropped"]++
	}
	for _, l := range out {
		q, _, err := packet.Unmarshal(l.frame)
		switch {
		case err != nil:
		case q.TooBig():
			coverage["too big"]++
		case q.EthType == packet.EthARP, q.Proto == packet.ProtoICMPv6 && q.ICMPType == packet.ICMPv6NeighAdvert:
			coverage["told a MAC"]++
		case q.Dst == p.Src && l.link == in && !p.IsICMPError():
			coverage["answered"]++
		case q.Src != p.Src || q.Dst != p.Dst || q.DstPort != p.DstPort:
			coverage["translated"]++
		default:
			coverage["forwarded"]++
		}
	}
}

// texts returns a sorted description of each frame in list. It skips frames that Linux sends on its own or only
// sometimes.
func texts(list []outputFrame) (out []string) {
	for _, l := range list {
		p, _, err := packet.Unmarshal(l.frame)
		if err != nil {
			out = append(out, fmt.Sprintf("%s: %v: %x", linkName(l.link), err, l.frame))
			continue
		}
		if p.Proto == packet.ProtoICMPv6 && p.ICMPType == packet.ICMPv6NeighAdvert {
			out = append(out, fmt.Sprintf("%s: advertisement %s -> %s of %s tll=%s ttl=%d %s > %s",
				linkName(l.link), p.Src, p.Dst, p.NDTarget, p.NDTLL, p.TTL, p.EthSrc, p.EthDst))
			continue
		}
		netUnreachable := p.Proto == packet.ProtoICMP && p.ICMPType == 3 && p.ICMPCode == 0
		if p.Dst.IsMulticast() || netUnreachable {
			continue // Linux rate-limits "network unreachable" for the whole machine (net.ipv4.route.error_cost)
		}
		if p.Proto == packet.ProtoICMPv6 && p.ICMPType >= 130 && p.ICMPType <= 143 {
			continue // the kernel's own neighbour, router and multicast discovery
		}
		inner := ""
		if p.Inner != nil {
			inner = fmt.Sprintf(" of %s", p.Inner)
		}
		if p.TooBig() {
			inner += fmt.Sprintf(" which may have %d bytes", p.PathMTU)
		}
		out = append(out, fmt.Sprintf("%s: %s%s ttl=%d %s > %s", linkName(l.link), p, inner, p.TTL, p.EthSrc, p.EthDst))
	}
	slices.Sort(out)
	return out
}

// hostGenerator generates random configuration commands and packets for a router.
type hostGenerator struct {
	generator
	lastPort *uint16      // the last source port
	last     *inputPacket // the last packet with ports
	// set if there are no ip6tables rules, which apply to neighbour discovery in Linux but not in the model
	unfiltered6 *bool
}

// inputPacket is a packet and the link on which it was sent to the router.
type inputPacket struct {
	link int
	p    *packet.Packet
}

func newHostGenerator(seed int) hostGenerator {
	ports := uint16(2000)
	return hostGenerator{generator{Rand: rand.New(rand.NewPCG(uint64(seed), 2))}, &ports, &inputPacket{}, new(bool)}
}

// onLink returns the address with the host part last in the subnet of link i. Host 1 is the router, and 2 and 9 are
// neighbours.
func onLink(i int, v6 bool, last int) string {
	if v6 {
		return fmt.Sprintf("fd0%d::%d", i+1, last)
	}
	return fmt.Sprintf("10.%d.0.%d", i+1, last)
}

// behind returns an address in the network that is routed through the neighbour on link i.
func behind(i int, v6 bool) string {
	if v6 {
		return fmt.Sprintf("fd09:%d::5", i+1)
	}
	return fmt.Sprintf("10.9.%d.5", i+1)
}

// On some hosts, the link with index narrow has the smaller MTU narrowMTU.
const narrow, narrowMTU = 0, 1300

func (g hostGenerator) link() int { return g.IntN(routerLinks) }

// commands returns random shell commands that configure a router, in the order in which they must run.
func (g hostGenerator) commands() (list []string) {
	add := func(format string, a ...any) { list = append(list, fmt.Sprintf(format, a...)) }
	for i := range routerLinks {
		for _, v6 := range []bool{false, true} {
			ip := "ip"
			bits := 24
			far := 24
			nodad := ""
			if v6 {
				ip = "ip -6"
				bits = 64
				far = 32
				nodad = " nodad"
			}
			add("%s addr add %s/%d dev %s%s", ip, onLink(i, v6, 1), bits, linkName(i), nodad)
			for _, last := range []int{2, 9} {
				add("%s neigh add %s lladdr %s dev %s nud permanent", ip, onLink(i, v6, last), peerMAC(i), linkName(i))
			}
			if g.chance(80) {
				network := netip.MustParsePrefix(behind(i, v6) + fmt.Sprintf("/%d", far)).Masked()
				add("%s route add %s/%d via %s", ip, network.Addr(), far, onLink(i, v6, 2))
			}
		}
	}
	if g.chance(50) {
		add("ip link set dev %s mtu %d", linkName(narrow), narrowMTU)
	}
	add("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
	for range g.IntN(3) {
		add("sysctl -w net.ipv4.conf.%s.rp_filter=%d", g.oneOf("all", linkName(g.link())), g.IntN(3))
	}
	for range g.IntN(4) {
		l := linkName(g.link())
		list = append(list, g.oneOf("sysctl -w net.ipv4.conf."+l+".proxy_arp=1",
			fmt.Sprintf("sysctl -w net.ipv4.conf.%s.arp_ignore=%d", l, 1+g.IntN(2)),
			"sysctl -w net.ipv4.conf."+l+".accept_local=1", "sysctl -w net.ipv6.conf."+l+".proxy_ndp=1",
			"ip -6 neigh add proxy "+g.oneOf(onLink(g.link(), true, 9), behind(g.link(), true))+" dev "+l,
			"ip neigh add proxy "+g.oneOf(onLink(g.link(), false, 9), behind(g.link(), false))+" dev "+l))
	}
	list = append(list, g.routes()...)
	list = append(list, g.sets()...)
	*g.unfiltered6 = g.chance(30)
	for _, tool := range []string{"iptables", "ip6tables"} {
		if tool == "ip6tables" && *g.unfiltered6 {
			continue
		}
		list = append(list, g.tables(tool == "ip6tables", tool)...)
	}
	return list
}

func (g hostGenerator) routes() (list []string) {
	add := func(format string, a ...any) { list = append(list, fmt.Sprintf(format, a...)) }
	for _, v6 := range []bool{false, true} {
		ip := "ip"
		everything := "10.0.0.0/8"
		virtual := "10.96.0.0/16"
		if v6 {
			ip = "ip -6"
			everything = "fd00::/8"
			virtual = "fd96::/64"
		}
		if g.chance(40) {
			add("%s route add default via %s", ip, onLink(g.link(), v6, 2))
		}
		if g.chance(30) {
			add("%s route add blackhole %s", ip, virtual)
		} else if g.chance(50) {
			add("%s route add %s via %s", ip, virtual, onLink(g.link(), v6, 9))
		}
		if g.chance(60) {
			add("%s route add %s via %s table 101", ip, g.oneOf("default", everything, virtual),
				onLink(g.link(), v6, g.IntN(2)*7+2))
		}
		for range g.IntN(3) {
			selector := g.oneOf("fwmark 0x1/0xff", "fwmark 0x2/0xff",
				"from "+onLink(g.link(), v6, 2), "iif "+linkName(g.link()))
			add("%s rule add %s lookup %s", ip, selector, g.oneOf("101", "101", "main"))
		}
		if g.chance(10) {
			// an unreachable gateway
			add("%s route add %s via %s", ip, everything, map[bool]string{false: "9.9.9.9", true: "fd77::9"}[v6])
		}
	}
	return list
}

func (g hostGenerator) sets() (list []string) {
	for _, v6 := range []bool{false, true} {
		n := ""
		family := ""
		net := "10.9.0.0/16"
		if v6 {
			n = "6"
			family = " family inet6"
			net = "fd09::/16"
		}
		list = append(list, "ipset create IP"+n+" hash:ip"+family, "ipset create NET"+n+" hash:net"+family,
			"ipset create PORT"+n+" hash:ip,port"+family)
		for range 1 + g.IntN(3) {
			list = append(list, fmt.Sprintf("ipset add IP%s %s", n, g.address(v6)),
				fmt.Sprintf("ipset add PORT%s %s,%s:%d", n, g.address(v6), g.oneOf("tcp", "udp"), 80+g.IntN(2)))
		}
		list = append(list, fmt.Sprintf("ipset add NET%s %s", n, g.oneOf(net, g.address(v6))))
	}
	return list
}

// address returns a random address from the pool that packets use.
func (g hostGenerator) address(v6 bool) string {
	virtual := "10.96.0.10"
	if v6 {
		virtual = "fd96::10"
	}
	return g.oneOf(onLink(g.link(), v6, 1), onLink(g.link(), v6, 2), onLink(g.link(), v6, 2), onLink(g.link(), v6, 9),
		behind(g.link(), v6), virtual)
}

// chains are the built-in chains of each table.
var chains = map[string][]string{
	"raw": {"PREROUTING", "OUTPUT"}, "mangle": {"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"},
	"nat": {"PREROUTING", "POSTROUTING", "OUTPUT"}, "filter": {"INPUT", "FORWARD", "OUTPUT"},
}

func (g hostGenerator) tables(v6 bool, tool string) (list []string) {
	for _, table := range []string{"raw", "mangle", "nat", "filter"} {
		own := table == "mangle" && g.chance(50)
		if own {
			list = append(list, fmt.Sprintf("%s -t mangle -N OWN", tool))
			for range 1 + g.IntN(2) {
				list = append(list, fmt.Sprintf("%s -t mangle -A OWN%s -j %s", tool, g.matches("OWN", v6),
					g.oneOf("RETURN", "MARK --set-xmark 0x2/0xff", "MARK --or-mark 0x1")))
			}
		}
		for range g.IntN(5) {
			chain := chains[table][g.IntN(len(chains[table]))]
			target := g.target(table, chain, v6)
			if own && g.chance(40) {
				target = "OWN"
			}
			list = append(list, fmt.Sprintf("%s -t %s -A %s%s -j %s", tool, table, chain, g.matches(chain, v6), target))
		}
	}
	return list
}

func (g hostGenerator) matches(chain string, v6 bool) string {
	var m []string
	add := func(percent int, text string) {
		if g.chance(percent) {
			m = append(m, text)
		}
	}
	n := ""
	if v6 {
		n = "6"
	}
	if proto := g.oneOf("", "", "tcp", "udp"); proto != "" {
		m = append(m, "-p "+proto)
		add(40, fmt.Sprintf("-m %s --dport %s", proto, g.oneOf("80", "81", "80:81")))
		if proto == "tcp" {
			add(15, "--syn")
		}
	}
	add(20, "-s "+g.address(v6))
	add(20, g.oneOf("", "", "! ")+"-d "+g.address(v6))
	add(1, "-d "+g.address(v6)) // a second -d must be rejected
	if chain != "POSTROUTING" && chain != "OUTPUT" && chain != "OWN" {
		add(25, "-i "+linkName(g.link()))
	}
	if chain == "POSTROUTING" || chain == "OUTPUT" || chain == "FORWARD" {
		add(25, "-o "+linkName(g.link()))
	}
	add(15, "-m conntrack --ctstate "+g.oneOf("NEW", "ESTABLISHED", "RELATED,ESTABLISHED", "INVALID", "NEW,INVALID"))
	add(10, "-m mark --mark "+g.oneOf("0x1/0xff", "0x2/0xff", "0/0xff"))
	add(15, "-m set --match-set "+g.oneOf("IP"+n+" src", "IP"+n+" dst", "NET"+n+" dst", "PORT"+n+" dst,dst"))
	if chain == "PREROUTING" {
		add(10, "-m mac --mac-source "+peerMAC(g.link()).String())
	}
	add(8, "-m addrtype --dst-type LOCAL")
	add(5, "-m statistic --mode random --probability "+g.oneOf("0", "1"))
	recentList := g.oneOf("a", "a", "b")
	add(15, "-m recent --name "+recentList+" "+g.oneOf("--set", "--rcheck", "--rcheck --seconds 600 --reap"))
	if len(m) == 0 {
		return ""
	}
	return " " + strings.Join(m, " ")
}

func (g hostGenerator) target(table, chain string, v6 bool) string {
	to := g.address(v6)
	port := to + ":81"
	if v6 {
		port = "[" + to + "]:81"
	}
	switch table {
	case "raw":
		return g.oneOf("ACCEPT", "DROP", "ACCEPT")
	case "mangle":
		return g.oneOf("MARK --set-xmark 0x1/0xff", "MARK --set-xmark 0x2/0xff", "MARK --set-xmark 0x0/0xff",
			"ACCEPT", "RETURN", "CONNMARK --save-mark --nfmask 0xff --ctmask 0xff",
			"CONNMARK --restore-mark --nfmask 0xff --ctmask 0xff", "DROP")
	case "nat":
		if chain == "POSTROUTING" {
			return g.oneOf("MASQUERADE", "SNAT --to-source "+onLink(g.link(), v6, 1),
				"SNAT --to-source "+onLink(g.link(), v6, 9), "ACCEPT")
		}
		const dnat = "DNAT --to-destination "
		return g.oneOf("ACCEPT", dnat+to, dnat+to, dnat+port)
	}
	return g.oneOf("ACCEPT", "DROP", "REJECT", "REJECT --reject-with tcp-reset", "RETURN")
}

// arp returns a link, and an ARP request or reply for it with random, possibly invalid addresses.
func (g hostGenerator) arp() (int, *packet.Packet) {
	i := g.link()
	p := &packet.Packet{EthType: packet.EthARP, EthSrc: peerMAC(i), EthDst: routerMAC(i),
		ARPOp: uint16(1 + g.IntN(10)/8), ARPSHA: peerMAC(i)}
	if p.ARPOp == 2 {
		p.ARPTHA = routerMAC(i)
	}
	sender := g.oneOf(onLink(i, false, 2), onLink(i, false, 7), g.address(false), onLink(g.link(), false, 7), "0.0.0.0",
		"127.0.0.1", "0.0.0.5", "224.0.0.1", "255.255.255.255", "240.0.0.1")
	target := g.oneOf(onLink(i, false, 1), onLink(i, false, 1), g.address(false), onLink(g.link(), false, 7),
		g.oneOf("127.0.0.1", "224.0.0.1", "0.0.0.0"))
	p.ARPSPA = netip.MustParseAddr(sender)
	p.ARPTPA = netip.MustParseAddr(target)
	if g.chance(10) {
		p.ARPTPA = p.ARPSPA
	}
	return i, p
}

// solicitation returns a link, and a neighbour solicitation for it with random, possibly invalid addresses.
func (g hostGenerator) solicitation() (int, *packet.Packet) {
	i := g.link()
	p := &packet.Packet{EthSrc: peerMAC(i), EthDst: routerMAC(i), TTL: 255, ICMPType: packet.ICMPv6NeighSolicit}
	p.NDTarget = netip.MustParseAddr(g.oneOf(onLink(i, true, 1), onLink(i, true, 1), g.address(true),
		onLink(g.link(), true, 7)))
	src := g.oneOf(onLink(i, true, 2), onLink(i, true, 7), onLink(g.link(), true, 7), behind(i, true), "::", "::1")
	dst := p.NDTarget
	if src == "::" || g.chance(50) {
		a := p.NDTarget.As16()
		dst = netip.AddrFrom16([16]byte{0: 0xff, 1: 2, 11: 1, 12: 0xff, 13: a[13], 14: a[14], 15: a[15]})
		p.EthDst = packet.MAC{0x33, 0x33, 0xff, a[13], a[14], a[15]}
	}
	p.SetIPs(netip.MustParseAddr(src), dst)
	p.Proto = packet.ProtoICMPv6
	if g.chance(70) {
		p.NDSLL = peerMAC(i)
	}
	if g.chance(5) {
		p.TTL = 64
	}
	return i, p
}

// packet returns a link and a random packet that arrives on it. Often the packet is a reply to a recent frame in seen.
func (g hostGenerator) packet(seen []outputFrame) (int, *packet.Packet) {
	if len(seen) > 0 && g.chance(40) {
		o := seen[len(seen)-1-g.IntN(min(len(seen), 4))]
		if q, _, err := packet.Unmarshal(o.frame); err == nil {
			if a := replyTo(q); a != nil {
				a.EthSrc, a.EthDst = peerMAC(o.link), routerMAC(o.link)
				return o.link, a
			}
		}
	}
	if g.last.p != nil && g.chance(15) {
		return g.last.link, g.last.p // once more
	}
	switch {
	case g.chance(12):
		return g.arp()
	case *g.unfiltered6 && g.chance(10):
		return g.solicitation()
	}
	i := g.link()
	v6 := g.chance(35)
	p := &packet.Packet{EthSrc: peerMAC(i), EthDst: routerMAC(i), TTL: 64}
	if g.chance(4) {
		p.TTL = 1
	}
	src := g.oneOf(onLink(i, v6, 2), onLink(i, v6, 2), onLink(i, v6, 9), behind(i, v6))
	if g.chance(5) {
		src = onLink(g.link(), v6, 2) // possibly from the wrong link
	}
	p.SetIPs(netip.MustParseAddr(src), netip.MustParseAddr(g.address(v6)))
	switch g.IntN(5) {
	case 0, 1:
		p.Proto = packet.ProtoTCP
		p.TCPFlags = packet.SYN
		p.Seq = sequence
		if g.chance(6) {
			p.TCPFlags = packet.ACK
			p.Ack = sequence
		}
	case 2, 3:
		p.Proto = packet.ProtoUDP
	default:
		*g.lastPort++
		p.Proto = packet.ProtoICMP
		p.ICMPType = packet.ICMPEchoRequest
		p.ICMPID = *g.lastPort
		if v6 {
			p.Proto = packet.ProtoICMPv6
			p.ICMPType = packet.ICMPv6EchoRequest
		}
		return i, p
	}
	if i != narrow && g.chance(20) {
		p.Size, p.DF = narrowMTU+100, true // without DF, the packet would leave as two fragments
	}
	// Use a unique source port, because Linux picks an unpredictable port when translated connections collide.
	*g.lastPort++
	p.SrcPort, p.DstPort = *g.lastPort, uint16(80+g.IntN(2))
	*g.last = inputPacket{i, p}
	return i, p
}
