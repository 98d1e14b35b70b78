package ovs

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// e2e/fidelity compares tables like these with real Open vSwitch.
func TestConjunctionLookup(t *testing.T) {
	const both = `
		priority=9,ip,nw_src=10.0.0.1,actions=conjunction(1,1/2)
		priority=9,udp,tp_dst=53,actions=conjunction(1,2/2)
		`
	const lower = `
		priority=5,ip,nw_src=10.0.0.1,actions=conjunction(2,1/2)
		priority=5,ip,nw_dst=10.0.0.2,actions=conjunction(2,2/2)
		priority=5,conj_id=2,actions=output:3
		`
	const first = "priority=8,conj_id=1,actions=output:2\n"
	for _, c := range []struct{ name, flows, dst, port string }{
		{"all clauses match", both + first + lower, "10.0.0.2:53", "2"},
		{"a clause is missing", both + first, "10.0.0.2:54", ""},
		{"a lower priority is tried", both + first + lower, "10.0.0.2:54", "3"},
		{"no flow has the id", both + lower, "10.0.0.2:53", "3"},
		{"a flow that ignores the id ends the search", both + lower + "priority=1,actions=output:4", "10.0.0.2:53",
			"4"},
		{"a hard match wins a tie", both + "priority=10,conj_id=1,actions=output:2\npriority=9,ip,actions=output:4",
			"10.0.0.2:53", "4"},
		{"a hard match under a clause", both + first + lower + "priority=6,ip,nw_src=10.0.0.1,actions=output:4",
			"10.0.0.2:54", "4"},
		{"clauses of two priorities", first + `priority=9,ip,actions=conjunction(1,1/2)
			priority=10,udp,actions=conjunction(1,2/2)`, "10.0.0.2:53", ""},
		{"one flow for both clauses", first + "priority=9,ip,actions=conjunction(1,1/2),conjunction(1,2/2)",
			"10.0.0.2:53", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newBench(t, "p1", "p2", "p3", "p4")
			b.mustApply(c.flows)
			port, _, _ := strings.Cut(strings.Join(b.send(1, udp("10.0.0.1:1", c.dst)), ""), " ")
			if port != c.port {
				t.Errorf("out of port %q, want %q\n%s", port, c.port, b.traceText())
			}
		})
	}
}

func TestConjunctionIsTracedAndCountedByItsID(t *testing.T) {
	b := newBench(t, "p1", "p2")
	b.mustApply(`priority=9,ip,actions=conjunction(1,1/2)
		priority=9,udp,actions=conjunction(1,2/2)
		priority=8,conj_id=1,actions=goto_table:1
		table=1,priority=1,conj_id=0,actions=output:2`)
	if out := b.send(1, udp("10.0.0.1:1", "10.0.0.2:53")); len(out) != 1 {
		t.Errorf("conj_id is not 0 in the next table\n%s", b.traceText())
	}
	if path := b.traceText(); !strings.Contains(path, "conj_id=1") || strings.Contains(path, "conjunction(") {
		t.Errorf("the trace should have the flow of the id, and no clause\n%s", path)
	}
	for r := range b.s.rules() {
		if (r.packets == 0) != r.clause {
			t.Errorf("%s has counted %d packets", r.flow, r.packets)
		}
	}
}

// BenchmarkLookupConjunctive has 30,000 clause flows: 100 rules with 298 peers, a subject and a port each.
func BenchmarkLookupConjunctive(b *testing.B) {
	var list []datapath.Op
	clause := func(id int, k uint8, terms ...openflow.Term) {
		list = append(list, datapath.Op{New: openflow.NewFlow(0, 200, 1).Match(terms...).
			Actions(openflow.Conjunction{ID: uint32(id), Clause: k, Clauses: 3}).Must()})
	}
	for id := 1; id <= 100; id++ {
		for peer := range 298 {
			addr := netip.AddrFrom4([4]byte{10, byte(id), byte(peer >> 8), byte(peer)})
			clause(id, 1, openflow.IP, openflow.SrcAddr(addr))
		}
		clause(id, 2, openflow.IP, openflow.DstAddr(netip.AddrFrom4([4]byte{10, 0, 0, byte(id)})))
		clause(id, 3, openflow.TCP, openflow.TCPDst.Is(uint64(id)))
		list = append(list, datapath.Op{New: openflow.NewFlow(0, 190, 1).Match(openflow.ConjID.Is(uint64(id))).Must()})
	}
	s := New(Config{Name: "br-int", Now: func() time.Time { return time.Unix(0, 0) }})
	s.ApplyBundle(list)
	r := s.newRun(1, pkt(packet.ProtoTCP, "10.50.0.7:1", "10.0.0.50:50"))
	for b.Loop() {
		if s.tables[0].lookup(&r.k) == nil {
			b.Fatal("not found")
		}
	}
}
