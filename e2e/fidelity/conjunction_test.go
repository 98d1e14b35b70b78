package fidelity

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/e2e/ovsdummy"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// conjunctive appends a table of conjunctions and ordinary flows to objs. They use interleaved priorities and a small
// pool of matches, so that they shadow each other. The result of a lookup is always defined: each priority has at most
// one conjunction and one ordinary flow, which wins over the conjunction, and each conj_id flow has a unique priority.
func (g generator) conjunctive(objs []datapath.Object, table int) []datapath.Object {
	add := func(priority int, match, actions string) {
		f, err := openflow.ParseFlow(fmt.Sprintf("table=%d,priority=%d,%s,actions=%s", table, priority, match, actions))
		if err == nil {
			objs = append(objs, f)
		}
	}
	pool := []string{"ip", "ip,reg9=0/0x1", "reg9=0/0x2", "udp", "tcp", "ipv6", "in_port=1", "ip,nw_src=10.0.0.0/31",
		"ip,nw_dst=10.0.0.2/31", "tcp,tp_dst=80", "reg0=0", "dl_dst=02:00:00:00:00:01"}
	const levels = 4
	places := g.Perm(levels)
	for id := 1; id <= levels; id++ {
		if g.chance(30) {
			add(2*id, g.oneOf(pool...), strings.Join(g.actions(table, "", false), ","))
		}
		clauses := 2 + g.IntN(2)
		for i, at := range g.Perm(len(pool))[:clauses+g.IntN(6)] {
			actions := fmt.Sprintf("conjunction(%d,%d/%d)", id, 1+i%clauses, clauses)
			if g.chance(20) { // also join another clause, or a conjunction that never completes
				actions += fmt.Sprintf(",conjunction(%d,1/%d)", []int{id, 99}[g.IntN(2)], clauses)
			}
			add(2*id, pool[at], actions)
		}
		if g.chance(85) {
			priority := 2*id + 1
			if g.chance(30) {
				priority = 2*places[id-1] + 11
			}
			add(priority, fmt.Sprint("conj_id=", id, g.oneOf("", "", ",ip")),
				fmt.Sprintf("set_field:%s->eth_dst,output:%d,%s", conjunctionMAC(id), 1+g.IntN(ports),
					strings.Join(g.actions(table, "", false), ",")))
		}
	}
	return objs
}

// conjunctionMAC returns the destination MAC that marks packets that matched the conjunction id.
func conjunctionMAC(id int) packet.MAC { return packet.MAC{2, 0, 0, 0, 0xcc, byte(id)} }

// newSwitchPair returns a real Open vSwitch and the model, each with the test ports.
func newSwitchPair(t *testing.T) (real, model *testSwitch) {
	needOpenVSwitch(t)
	clock := func() time.Time { return time.Unix(1e9, 0) }
	real = &testSwitch{name: "Open vSwitch", t: t}
	model = &testSwitch{name: "the model", t: t}
	sw, err := ovsdummy.New("fidelity", real.config(clock))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(sw.Close)
	c := model.config(clock)
	c.SCTPByAddress = true
	real.sw, model.sw = sw, ovs.New(c)
	real.sw.ApplyPorts(portOps(t))
	model.sw.ApplyPorts(portOps(t))
	return real, model
}

// expect sends p into port 1, and checks that it leaves through exactly the ports in want.
func (s *testSwitch) expect(p packet.Packet, want ...uint32) {
	s.t.Helper()
	s.out = nil
	s.failure = ""
	s.sw.Receive(1, &p)
	var got []uint32
	for _, r := range s.out {
		got = append(got, r.port)
	}
	if !slices.Equal(got, want) || s.failure != "" {
		s.t.Errorf("%s: %s (in fragments: %v) leaves by %v, want %v %s",
			s.name, &p, p.Fragmented(), got, want, s.failure)
	}
}

// One flow cannot hold the conjunction actions of all rules that share a match, so they are spread over flows that
// differ only in the mask on a register that is 0. All these flows must match, and each can be as long as Build allows.
func TestLongClausesMatchOpenVSwitch(t *testing.T) {
	const perFlow, flows = 4086, 3
	var ops []datapath.Op
	for part := range flows {
		b := openflow.NewFlow(0, 200, 1).Match(openflow.IP, openflow.SrcAddr(addrs4[0]),
			openflow.Reg(9).IsMasked(openflow.Num(0), openflow.Num(uint64(part))))
		n := perFlow
		if part == 0 {
			n++ // its match is shorter
		}
		for i := range n {
			b.Actions(openflow.Conjunction{ID: uint32(5000*part + i + 1), Clause: 1, Clauses: 2})
		}
		ops = append(ops, datapath.Op{New: b.Must()})
	}
	real, model := newSwitchPair(t)
	for _, s := range []*testSwitch{real, model} {
		for _, r := range s.sw.ApplyBundle(ops) {
			if r.Outcome != datapath.Done {
				t.Fatalf("%s: %v", s.name, r.Err)
			}
		}
		for _, id := range []int{1, perFlow + 1, 5001, 5000 + perFlow, 10000 + perFlow, 20000} {
			addFlows(t, s, []string{fmt.Sprintf("priority=200,udp,tp_dst=%d actions=conjunction(%d,2/2)", id, id),
				fmt.Sprintf("priority=190,conj_id=%d actions=output:2", id)})
			to := fmt.Sprint("10.0.0.3:", id)
			s.expect(udp("10.0.0.2:1", to))
			if id == 20000 {
				s.expect(udp("10.0.0.1:1", to))
			} else {
				s.expect(udp("10.0.0.1:1", to), 2)
			}
		}
	}
	if why := difference(model.sw.DumpText(), real.sw.DumpText()); why != "" {
		t.Errorf("the dumps differ: %.1000s", why)
	}
}

// No flow can match the port of a fragment, but an action can copy the first fragment's port to a register, from the
// header or, except for SCTP, from conntrack. Later fragments have the port in neither place. They need no verdict,
// because the committing ct action holds them until the first fragment arrives.
func TestVerdictOnFragmentsMatchesOpenVSwitch(t *testing.T) {
	protocols := map[string]uint8{"tcp": packet.ProtoTCP, "udp": packet.ProtoUDP, "sctp": packet.ProtoSCTP}
	for _, c := range [][2]string{
		{"tcp", "ct_tp_dst"}, {"udp", "ct_tp_dst"}, {"tcp", "tcp_dst"}, {"udp", "udp_dst"}, {"sctp", "sctp_dst"},
	} {
		t.Run(c[0]+" by "+c[1], func(t *testing.T) {
			proto := protocols[c[0]]
			var flows []string
			for _, f := range [][2]string{{"ip", c[0]}, {"ipv6", c[0] + "6"}} {
				flows = append(flows,
					"table=0,priority=1,"+f[0]+" actions=ct(table=1,zone=1,nat)",
					"table=1,priority=2,ct_state=+new+trk,"+f[0]+",nw_frag=later actions=goto_table:3",
					"table=1,priority=1,ct_state=+new+trk,"+f[1]+" actions=move:ct_nw_proto->reg0[16..23],"+
						"move:nw_proto->reg0[24..31],move:"+c[1]+"->reg0[0..15],goto_table:2",
					"table=3,priority=1,"+f[0]+" actions=ct(commit,table=4,zone=1)")
			}
			flows = append(flows,
				fmt.Sprintf("table=2,priority=1,reg0=0x%02x%02x0035 actions=goto_table:3", proto, proto),
				"table=4,priority=1 actions=output:2")
			real, model := newSwitchPair(t)
			for _, s := range []*testSwitch{real, model} {
				addFlows(t, s, flows)
				for _, ends := range [][2]string{{"10.0.0.%d:1", "10.0.1.1:%d"}, {"[fd00::%d]:1", "[fd00::1:1]:%d"}} {
					for i, fragments := range []bool{false, true} {
						send := func(client, port int, want ...uint32) {
							p := udp(fmt.Sprintf(ends[0], client), fmt.Sprintf(ends[1], port))
							p.Proto = proto
							if proto == packet.ProtoTCP {
								p.TCPFlags = packet.SYN
							}
							if fragments {
								p = withFragments(p)
							}
							s.expect(p, want...)
						}
						send(1+i, 53, 2)
						send(3+i, 54)
					}
				}
				if n := len(s.sw.DumpConntrack(zones)); n != 4 {
					t.Errorf("%s tracks %d connections, want the 4 that passed", s.name, n)
				}
			}
		})
	}
}
