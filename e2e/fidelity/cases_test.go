package fidelity

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/e2e/ovsdummy"
	"towtank/sim"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// cases holds regression tests: flows and packets that exercise corner cases of Open vSwitch.
var cases = []struct {
	name    string
	flows   []string
	packets []packet.Packet
}{
	{
		// If NAT finds no free tuple, the packet is marked new, gets no conntrack entry, and continues unchanged.
		"no tuple is left for a translation",
		[]string{
			// a single port: with a range, each switch would pick a different one
			"table=0, priority=2,udp actions=ct(commit,table=1,zone=1,nat(src=10.0.0.99:1000))",
			"table=0, priority=1,icmp actions=ct(commit,table=1,zone=1,nat(dst=10.0.0.3:81))",
			"table=1, priority=2,ct_state=+new+trk,ip actions=output:2",
			"table=1, priority=2,ct_state=+inv+trk,ip actions=output:3",
			"table=1, priority=1,ip actions=output:4",
		},
		[]packet.Packet{
			udp("10.0.0.1:1", "10.0.1.1:53"), udp("10.0.0.2:1", "10.0.1.1:53"), udp("10.0.0.3:1", "10.0.1.1:53"),
			udp("10.0.0.4:1", "10.0.1.1:53"),
			ping("10.0.0.9", "10.0.0.2"), ping("10.0.0.9", "10.0.0.1"), ping("10.0.0.9", "10.0.0.2"),
		},
	},
	{
		// Flows cannot match the ports of fragments, but conntrack sees them: the second fragmented datagram belongs to
		// an existing connection.
		"fragments",
		[]string{
			"table=0, priority=3,udp,tp_dst=53 actions=ct(commit,table=1,zone=1,nat(dst=10.0.0.3:81)," +
				"exec(set_field:1->ct_mark))",
			"table=0, priority=3,udp6,tp_dst=53 actions=ct(commit,table=1,zone=1,nat(dst=[fd00::3]:81)," +
				"exec(set_field:1->ct_mark))",
			"table=0, priority=1,ip actions=ct(table=1,zone=1,nat)",
			"table=0, priority=1,ipv6 actions=ct(table=1,zone=1,nat)",
			"table=1, priority=2,ct_mark=1,ip actions=output:2",
			"table=1, priority=2,ct_mark=1,ipv6 actions=output:2",
			"table=1, priority=1 actions=output:3",
		},
		[]packet.Packet{
			withFragments(udp("10.0.0.1:1", "10.0.0.2:53")), udp("10.0.0.1:1", "10.0.0.2:53"),
			withFragments(udp("10.0.0.1:1", "10.0.0.2:53")),
			withFragments(udp("[fd00::1]:1", "[fd00::2]:53")), udp("[fd00::1]:1", "[fd00::2]:53"),
			withFragments(udp("[fd00::1]:1", "[fd00::2]:53")),
		},
	},
	{
		// A port that a flow sets is written into the first fragment, where conntrack finds it. Later flows still
		// cannot match the port.
		"a port is set in fragments",
		[]string{
			"table=0, priority=1,udp actions=set_field:1001->udp_src,ct(commit,table=1,zone=1)",
			"table=1, priority=2,udp,tp_src=1001 actions=output:2",
			"table=1, priority=1 actions=output:3",
		},
		[]packet.Packet{withFragments(udp("10.0.0.1:1", "10.0.0.2:53")), udp("10.0.0.1:2", "10.0.0.2:53")},
	},
	{
		// A packet that was already translated in the zone belongs to the connection that its reply would match. If
		// there is none, but another connection has the packet's tuple as its original tuple, the packet neither joins
		// that connection nor gets a new one.
		"a translated packet has the tuple of another connection",
		[]string{
			"table=0, priority=1,udp actions=ct(commit,table=1,zone=1,nat(src=10.0.0.9))",
			"table=1, priority=1,udp actions=set_field:10.0.0.3->ip_dst,ct(commit,table=2,zone=1,nat(src=10.0.0.8))",
			"table=2, priority=2,ct_state=+new+trk,ip actions=output:2",
			"table=2, priority=1,ip actions=output:3",
		},
		[]packet.Packet{
			udp("10.0.0.1:2000", "10.0.0.3:81"), udp("10.0.0.4:2000", "10.0.0.5:81"),
			udp("10.0.0.4:3000", "10.0.0.5:81"), udp("10.0.0.4:3000", "10.0.0.5:81"),
		},
	},
	{
		// The second ping is not translated, so it has the same reply tuple as the first. After translation, the third
		// ping matches the second ping's connection, and gets its mark.
		"after a ct with nat the connection is looked up again",
		[]string{
			"table=0, priority=1,ip actions=ct(commit,table=1,zone=1,nat(dst=10.0.0.2))",
			"table=1, priority=2,ct_state=-dnat+trk,ip actions=ct(commit,table=2,zone=1,exec(set_field:1->ct_mark))",
			"table=1, priority=1,ip actions=ct(table=2,zone=1)",
			"table=2, priority=2,ct_mark=1,ip actions=output:2",
			"table=2, priority=1,ip actions=output:3",
		},
		[]packet.Packet{ping("10.0.0.3", "10.0.0.9"), ping("10.0.0.3", "10.0.0.2"), ping("10.0.0.3", "10.0.0.9")},
	},
	{
		// As with ports, flows cannot match the ICMP type and code of fragments, but conntrack sees them.
		"ICMP in fragments",
		[]string{
			"table=0, priority=2,icmp,icmp_type=8 actions=output:3",
			"table=0, priority=1,icmp actions=ct(commit,table=1,zone=1,nat(dst=10.0.0.3))",
			"table=1, priority=2,icmp,icmp_type=8 actions=output:3",
			"table=1, priority=1,icmp,ct_state=+new+trk actions=output:2",
			"table=1, priority=1,icmp,ct_state=+inv+trk actions=output:4",
		},
		[]packet.Packet{withFragments(ping("10.0.0.1", "10.0.0.2")), withFragments(ping("10.0.0.1", "10.0.0.2"))},
	},
	{
		// Flows cannot match the new port within the same pass either.
		"a port is set in fragments, without ct",
		[]string{
			"table=0, priority=1,udp actions=set_field:1001->udp_src,goto_table:1",
			"table=1, priority=2,udp,tp_src=1001 actions=output:2",
			"table=1, priority=1 actions=output:3",
		},
		[]packet.Packet{withFragments(udp("10.0.0.1:1", "10.0.0.2:53")), udp("10.0.0.1:2", "10.0.0.2:53")},
	},
}

func udp(src, dst string) packet.Packet {
	p := packet.Packet{
		EthSrc: packet.MAC{2, 0, 0, 0, 0, 1}, EthDst: packet.MAC{2, 0, 0, 0, 0, 2},
		Proto: packet.ProtoUDP, TTL: 64,
	}
	from := netip.MustParseAddrPort(src)
	to := netip.MustParseAddrPort(dst)
	p.SetIPs(from.Addr(), to.Addr())
	p.SrcPort, p.DstPort = from.Port(), to.Port()
	return p
}

// withFragments returns a copy of p that is so large that it is sent in two fragments.
func withFragments(p packet.Packet) packet.Packet {
	p.Size = 2000
	p.MaxFragment = 1400
	return p
}

func ping(src, dst string) packet.Packet {
	p := packet.Packet{
		EthSrc: packet.MAC{2, 0, 0, 0, 0, 1}, EthDst: packet.MAC{2, 0, 0, 0, 0, 2},
		Proto: packet.ProtoICMP, TTL: 64, ICMPType: 8,
	}
	p.SetIPs(netip.MustParseAddr(src), netip.MustParseAddr(dst))
	return p
}

func TestCasesMatchOpenVSwitch(t *testing.T) {
	needOpenVSwitch(t)
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	clock := func() time.Time { return now }
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			real := &testSwitch{t: t}
			model := &testSwitch{t: t}
			sw, err := ovsdummy.New("fidelity", real.config(clock))
			if err != nil {
				t.Fatal(err)
			}
			defer sw.Close()
			real.sw, model.sw = sw, ovs.New(model.config(clock))
			for _, s := range []*testSwitch{real, model} {
				s.sw.ApplyPorts(portOps(t))
				addFlows(t, s, c.flows)
			}
			for i, p := range c.packets {
				for _, s := range []*testSwitch{real, model} {
					s.out = nil
					s.sw.Receive(1, p.Clone())
				}
				if a, b := model.texts(), real.texts(); !slices.Equal(a, b) {
					t.Errorf("packet %d, %s: the model %q, Open vSwitch %q", i, &p, a, b)
				}
				if why := difference(connections(model.sw), connections(real.sw)); why != "" {
					t.Errorf("packet %d, %s: %s", i, &p, why)
				}
			}
		})
	}
}

// A select group's hash can include ports, which only the first fragment has, so the fragments of one packet may take
// different buckets. The packet is then incomplete: conntrack, for example, never gets the other fragments.
func TestFragmentsInDifferentBuckets(t *testing.T) {
	needOpenVSwitch(t)
	real := &testSwitch{t: t}
	sw, err := ovsdummy.New("fidelity", real.config(func() time.Time { return time.Unix(1e9, 0) }))
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	real.sw = sw
	sw.ApplyPorts(portOps(t))
	group, err := openflow.ParseGroup("group_id=1,type=select,selection_method=hash,fields(udp_src)," +
		"bucket=bucket_id:0,weight:1,actions=set_field:02:00:00:00:ee:00->eth_src,output:2," +
		"bucket=bucket_id:1,weight:1,actions=set_field:02:00:00:00:ee:01->eth_src,output:2")
	if err != nil {
		t.Fatal(err)
	}
	sw.ApplyBundle([]datapath.Op{{New: group}})
	addFlows(t, real, []string{"table=0, priority=1,udp actions=group:1"})
	whole := 0
	split := 0
	for i := range 20 {
		p := withFragments(udp(fmt.Sprint("10.0.0.1:", 1000+i), "10.0.0.2:53"))
		real.out = nil
		real.failure = ""
		sw.Receive(1, &p)
		if strings.Contains(real.failure, ovsdummy.ErrParted.Error()) {
			split++
		} else if len(real.out) == 1 {
			whole++
		}
	}
	if whole == 0 || split == 0 || whole+split != 20 {
		t.Errorf("of 20 packets %d came out whole, and the fragments of %d took different buckets", whole, split)
	}
}

// The recirculation limit applies to each copy of a packet separately. The test runs chains of ct actions, with and
// without further actions after each, for packets from a normal port and from a tunnel.
func TestRecirculationsMatchOpenVSwitch(t *testing.T) {
	needOpenVSwitch(t)
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	clock := func() time.Time { return now }
	real := &testSwitch{t: t}
	model := &testSwitch{t: t}
	sw, err := ovsdummy.New("fidelity", real.config(clock))
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	real.sw = sw
	real.sw.ApplyPorts(portOps(t))
	for _, after := range []string{"", ",output:2", ",ct(table=50,zone=1)", ",ct(table=50,zone=1),output:2"} {
		for length := range 10 {
			sw.Reset()
			model.sw = ovs.New(model.config(clock))
			model.sw.ApplyPorts(portOps(t))
			flows := []string{fmt.Sprintf("table=%d, priority=1,ip actions=IN_PORT,output:3", length),
				"table=50, priority=1,ip actions=output:1"}
			for i := range length {
				flow := fmt.Sprintf("table=%d, priority=1,ip actions=ct(commit,table=%d,zone=%d)%s", i, i+1, i%3, after)
				flows = append(flows, flow)
			}
			for _, s := range []*testSwitch{real, model} {
				addFlows(t, s, flows)
			}
			for _, port := range []uint32{4, tunnelPort} {
				p := udp("10.0.0.9:1001", "10.0.0.1:81")
				for _, s := range []*testSwitch{real, model} {
					s.out = nil
					if port == tunnelPort {
						s.sw.ReceiveTunnel(port, p.Clone(), tunnelPeer, tunnelLocal, 7)
					} else {
						s.sw.Receive(port, p.Clone())
					}
				}
				if a, b := model.texts(), real.texts(); !slices.Equal(a, b) {
					t.Errorf("%d ct actions, each followed by %q, port %d: the model %q, Open vSwitch %q",
						length, after, port, a, b)
				}
				if why := difference(connections(model.sw), connections(real.sw)); why != "" {
					t.Errorf("%d ct actions, each followed by %q, port %d: %s", length, after, port, why)
				}
			}
		}
	}
}

// addFlows installs flows in s, and fails the test if the switch rejects one.
func addFlows(t *testing.T, s *testSwitch, flows []string) {
	t.Helper()
	for _, text := range flows {
		f, err := openflow.ParseFlow(text)
		if err != nil {
			t.Fatal(err)
		}
		if r := sim.Switch.ApplyBundle(s.sw, []datapath.Op{{New: f}})[0]; r.Outcome != datapath.Done {
			t.Fatalf("%s: %v", text, r.Err)
		}
	}
}
