package openflow

import (
	"net/netip"
	"os"
	"strings"
	"testing"

	"towtank/datapath"
)

// lines returns the lines of a file, except empty lines and comments.
func lines(t testing.TB, file string) []string {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for l := range strings.SplitSeq(string(data), "\n") {
		if l != "" && l[0] != '#' {
			out = append(out, l)
		}
	}
	return out
}

// Each line of the test data is the output of dump-flows, dump-groups or dump-meters in OVS 3.1.
func TestCanonicalTextIsWhatOVSPrints(t *testing.T) {
	for _, l := range lines(t, "testdata/canonical.txt") {
		kind, text, _ := strings.Cut(l, " ")
		if kind == "flow" {
			text = normaliseDump(text)
		}
		o, err := parseObject(kind, text)
		if err != nil {
			t.Errorf("%v", err)
			continue
		}
		if o.String() != text {
			t.Errorf("text changed\n in: %s\nout: %s", text, o)
		}
	}
}

// normaliseDump adds the zero cookie and table 0, which dump-flows omits.
func normaliseDump(s string) string {
	if !strings.HasPrefix(s, "cookie=") {
		s = "cookie=0x0, " + s
	}
	if !strings.Contains(s, " table=") {
		s = strings.Replace(s, ", ", ", table=0, ", 1)
	}
	return s
}

func parseObject(kind, text string) (datapath.Object, error) {
	switch kind {
	case "flow":
		return ParseFlow(text)
	case "group":
		return ParseGroup(text)
	}
	return ParseMeter(text)
}

// Each line is "input => what OVS 3.1 dumped".
func TestAliasesAreNormalised(t *testing.T) {
	for _, l := range lines(t, "testdata/aliases.txt") {
		in, want, _ := strings.Cut(l, " => ")
		f, err := ParseFlow(in)
		if err != nil {
			t.Errorf("%v", err)
			continue
		}
		if got := f.String(); got != normaliseDump(want) {
			t.Errorf("%s\n got: %s\nwant: %s", in, got, normaliseDump(want))
		}
	}
}

// Each line is a flow that OVS 3.1 rejected regardless of the switch's other contents.
func TestRefusedFlows(t *testing.T) {
	for _, l := range lines(t, "testdata/refused.txt") {
		if f, err := ParseFlow(l); err == nil {
			t.Errorf("%s\nwas taken as %s", l, f)
		}
	}
}

func TestErrorsNameTheFlowAndTheCause(t *testing.T) {
	_, err := NewFlow(11, 200, 1).Match(IPDst.IsAddr(netip.MustParseAddr("10.96.0.1"))).Actions(Resubmit(12)).Build()
	for _, want := range []string{"table=11, priority=200,nw_dst=10.96.0.1", "needs a match on ip"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v does not say %q", err, want)
		}
	}
}

func TestBuilder(t *testing.T) {
	epState := Reg(4).Range(16, 18)
	rewrite := Reg(0).Range(9, 9)
	source := Reg(0).Range(0, 3)
	vip := netip.MustParseAddr("10.96.0.10")
	ep := netip.MustParseAddr("10.10.1.11")
	vip6 := netip.MustParseAddr("fd00:96::10")
	ep6 := netip.MustParseAddr("fd00:10:1::12")
	gw := MAC{0x0e, 0, 0, 0, 1, 1}
	for _, c := range []struct {
		b    *Builder
		want string
	}{
		{
			NewFlow(11, 200, 0x123).Match(TCP, DstAddr(vip), DstPort(ProtoTCP, 80), epState.Is(1)).
				Actions(rewrite.Set(1), epState.Set(2), Reg(7).Set(5), ToGroup(5)),
			"cookie=0x123, table=11, priority=200,tcp,reg4=0x10000/0x70000,nw_dst=10.96.0.10,tp_dst=80 " +
				"actions=set_field:0x200/0x200->reg0,set_field:0x20000/0x70000->reg4,set_field:0x5->reg7,group:5",
		},
		{
			NewFlow(12, 200, 1).Match(TCP6, Reg(4).Range(0, 18).Is(2<<16|80), XXReg(3).IsAddr(ep6)).
				Actions(CT{
					Commit: true, Zone: 65510, Table: ToTable(17), NAT: DNAT(ep6, 80),
					Exec: []Action{CTMark.Range(4, 4).Set(1), Move(source, CTMark.Range(0, 3))},
				}),
			"cookie=0x1, table=12, priority=200,tcp6,reg4=0x20050/0x7ffff," +
				"reg12=0xfd000010,reg13=0x10000,reg14=0,reg15=0x12 " +
				"actions=ct(commit,table=17,zone=65510,nat(dst=[fd00:10:1::12]:80)," +
				"exec(set_field:0x10/0x10->ct_mark,move:NXM_NX_REG0[0..3]->NXM_NX_CT_MARK[0..3]))",
		},
		{
			NewFlow(11, 190, 7).Match(TCP, epState.Is(3), source.Is(3), rewrite.Is(1)).Actions(Learn{
				Table: 10, Priority: 200, HardTimeout: 10800, Cookie: 7, DeleteLearned: true,
				Specs: []LearnSpec{
					LearnMatchValue(EthType.All(), 0x800), LearnMatchValue(IPProto.All(), 6),
					LearnMatch(TCPDst), LearnMatch(IPDst), LearnMatch(IPSrc),
					LearnLoadFrom(Reg(3).All(), Reg(3).All()), LearnLoad(epState, 2),
				},
			}, Goto(12)),
			"cookie=0x7, table=11, priority=190,tcp,reg0=0x203/0x20f,reg4=0x30000/0x70000 " +
				"actions=learn(table=10,hard_timeout=10800,priority=200,delete_learned,cookie=0x7," +
				"eth_type=0x800,nw_proto=6,NXM_OF_TCP_DST[],NXM_OF_IP_DST[],NXM_OF_IP_SRC[]," +
				"load:NXM_NX_REG3[]->NXM_NX_REG3[],load:0x2->NXM_NX_REG4[16..18]),goto_table:12",
		},
		{
			NewFlow(17, 200, 1).Match(IPv6, Dst(netip.MustParsePrefix("fd00:10:2::7/64")), CTStateText("-rpl+trk")).
				Actions(EthSrc.SetMAC(gw), TunDst.SetAddr(ep), TunID.Set(5), DecTTL(), Goto(22)),
			"cookie=0x1, table=17, priority=200,ct_state=-rpl+trk,ipv6,ipv6_dst=fd00:10:2::/64 " +
				"actions=set_field:0e:00:00:00:01:01->eth_src,set_field:10.10.1.11->tun_dst," +
				"set_field:0x5->tun_id,dec_ttl,goto_table:22",
		},
		{
			NewFlow(0, 0, 1).Match(IP, Dst(netip.MustParsePrefix("0.0.0.0/0"))),
			"cookie=0x1, table=0, priority=0,ip actions=drop",
		},
		{
			NewFlow(5, 1, 1).Match(IP, SrcAddr(vip6)).Actions(Normal()),
			"!needs a match on ipv6",
		},
		{
			NewFlow(5, 1, 1).Match(epState.Is(1), epState.Is(2)),
			"!contradict",
		},
		{
			NewFlow(5, 1, 1).Actions(epState.Set(8)),
			"!does not fit into 3 bits",
		},
		{
			NewFlow(5, 1, 1).Actions(CTMark.Set(1)),
			"!ct(commit,exec(",
		},
		{
			NewFlow(5, 1, 1).Actions(Resubmit(6), ToMeter(3)),
			"!first action",
		},
	} {
		f, err := c.b.Build()
		if msg, bad := strings.CutPrefix(c.want, "!"); bad {
			if err == nil || !strings.Contains(err.Error(), msg) {
				t.Errorf("error %v, want one with %q", err, msg)
			}
			continue
		}
		if err != nil {
			t.Error(err)
			continue
		}
		if f.String() != c.want {
			t.Errorf("\n got: %s\nwant: %s", f, c.want)
		}
		g, err := ParseFlow(f.String())
		if err != nil || !datapath.Equal(f, g) {
			t.Errorf("%s\nparses as %v, %v", f, g, err)
		}
	}
}

func TestKeyIsTheStrictIdentity(t *testing.T) {
	f := NewFlow(3, 200, 1).Match(ARP, InPortIs(PortLocal)).Actions(Normal()).Must()
	if got, want := f.Key().String(), "flow table=3,priority=200,arp,in_port=LOCAL"; got != want {
		t.Errorf("key %q, want %q", got, want)
	}
	if got, want := NewFlow(3, 0, 1).Must().Key().Name, "table=3,priority=0"; got != want {
		t.Errorf("key %q, want %q", got, want)
	}
}

func TestGroupRefusals(t *testing.T) {
	for _, c := range []struct{ in, want string }{
		{"group_id=5,type=select,bucket=bucket_id:1,actions=drop,bucket=bucket_id:1,actions=drop", "BAD_BUCKET"},
		{"group_id=5,type=select,bucket=goto_table:5", "not allowed in a bucket"},
		{"group_id=5,type=all,bucket=weight:5,output:1", "bucket weights"},
		{
			"group_id=5,type=select,selection_method=dp_hash,fields(ip_src),bucket=output:1",
			"selection_method=hash only",
		},
		{"group_id=5,type=ff,bucket=watch_port:1,output:1", "want all, select or indirect"},
		{"group_id=4294967041,type=select", "OFPG_MAX"},
		{"type=select", "must be given"},
	} {
		if g, err := ParseGroup(c.in); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, %v; want an error with %q", c.in, g, err, c.want)
		}
	}
}

// The expected lengths were measured on the messages that ovs-ofctl 3.1 sent.
func TestWireLen(t *testing.T) {
	for _, c := range []struct {
		text string
		want int
	}{
		{"table=33,priority=1,reg4=0x20000/0x70000,actions=goto_table:35", 96},
		{"table=70,priority=200,reg0=0x200000/0x200000,actions=output:reg1[]", 120},
		{"table=40,priority=195,ip,nw_dst=10.10.1.0/24,actions=drop", 88},
		{"table=30,priority=200,ipv6," +
			"actions=set_field:0x10000/0x70000->reg4,resubmit(,31),resubmit(,32),resubmit(,33)", 152},
		{"table=61,ct_state=+new+trk,ct_mark=0/0x20,ipv6," +
			"actions=ct(commit,table=70,zone=65510,exec(move:NXM_NX_REG0[0..3]->NXM_NX_CT_MARK[0..3]))", 160},
		{"table=2,priority=200,ipv6,in_port=32769,actions=NORMAL", 112},
		{"table=35,tcp6,reg4=0x20050/0x7ffff,reg7=9,xxreg3=7," +
			"actions=ct(commit,table=40,zone=65510,nat(dst=[fd00::7]:80),exec(set_field:0x10/0x10->ct_mark))", 232},
	} {
		f, err := ParseFlow(c.text)
		if err != nil {
			t.Fatal(err)
		}
		if n := f.WireLen(); n != c.want {
			t.Errorf("%s: %d bytes, want %d", c.text, n, c.want)
		}
	}
	spec := GroupSpec{ID: 9, Type: GroupSelect, SelectionMethod: "hash", HashFields: []Field{IPv6Src, UDPSrc, TCPSrc}}
	for i := range 300 {
		spec.Buckets = append(spec.Buckets, Bucket{ID: uint32(i), Weight: 100, Actions: []Action{
			XXReg(3).SetMasked(Value{Lo: uint64(i)}, Ones(128)), Reg(4).Range(0, 15).Set(80), Resubmit(33),
		}})
	}
	g, err := NewGroup(spec)
	if err != nil {
		t.Fatal(err)
	}
	if n := g.WireLen(); n != 21712 {
		t.Errorf("the group has %d bytes, want 21712", n)
	}
}

func BenchmarkBuild(b *testing.B) {
	vip := netip.MustParseAddr("10.96.0.10")
	for b.Loop() {
		NewFlow(11, 200, 0x123).Match(TCP, DstAddr(vip), DstPort(ProtoTCP, 80), Reg(4).Range(16, 18).Is(1)).
			Actions(Reg(0).Range(9, 9).Set(1), Reg(4).Range(16, 18).Set(2), Reg(7).Set(5), ToGroup(5)).Must()
	}
}

func FuzzParseFlow(f *testing.F) {
	f.Add("table=5,priority=20,arp,arp_op=1,actions=move:eth_src->eth_dst,output:in_port")
	f.Add("tcp6,tp_dst=80,actions=ct(commit,nat(dst=[fd00::1]:80),exec(set_field:1->ct_mark))")
	f.Fuzz(func(t *testing.T, s string) {
		a, err := ParseFlow(s)
		if err != nil {
			return
		}
		b, err := ParseFlow(a.String())
		if err != nil || a.String() != b.String() {
			t.Fatalf("%q is %s, which parses as %v, %v", s, a, b, err)
		}
	})
}
