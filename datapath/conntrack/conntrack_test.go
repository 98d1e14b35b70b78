package conntrack

import (
	"net/netip"
	"reflect"
	"testing"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

func at(s string) netip.AddrPort { return netip.MustParseAddrPort(s) }

func dns(t *testing.T, backends ...string) *Destination {
	t.Helper()
	var list []netip.AddrPort
	for _, b := range backends {
		list = append(list, at(b))
	}
	d, err := NewDestination(5, openflow.ProtoUDP, at("10.96.0.10:53"), list)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestDestinationText(t *testing.T) {
	a := dns(t, "10.10.2.7:53", "10.10.1.5:53")
	b := dns(t, "10.10.1.5:53", "10.10.2.7:53")
	want := "zone=5 proto=17 to=10.96.0.10:53 backends=10.10.1.5:53,10.10.2.7:53"
	if a.String() != want || b.String() != want {
		t.Errorf("%s and %s, want %s", a, b, want)
	}
	if none := dns(t); none.Key() != a.Key() || datapath.Equal(none, a) {
		t.Errorf("%s is not another version of %s", none, a)
	}
	if _, err := NewDestination(5, openflow.ProtoUDP, netip.AddrPort{}, nil); err == nil {
		t.Error("there is an object without an address")
	}
}

// Outdated selects the right tuples for each kind of change to a Service.
func TestOutdated(t *testing.T) {
	const a, b = "10.10.1.5:53", "10.10.2.7:53"
	to := func(backend string) datapath.Tuple {
		tu := datapath.Tuple{Zone: 5, Proto: openflow.ProtoUDP, Frontend: at("10.96.0.10:53")}
		if backend != "" {
			tu.Backend = at(backend)
		}
		return tu
	}
	for _, c := range []struct {
		name     string
		old, new datapath.Object
		want     []datapath.Tuple
	}{
		{"a new Service: who sent before was not translated", nil, dns(t, a), []datapath.Tuple{to("10.96.0.10:53")}},
		{"an endpoint goes", dns(t, a, b), dns(t, b), []datapath.Tuple{to(a)}},
		{"the last one goes", dns(t, a), dns(t), []datapath.Tuple{to(a)}},
		{"one comes", dns(t, a), dns(t, a, b), nil},
		{"the Service goes", dns(t, a), nil, []datapath.Tuple{to("")}},
	} {
		if got := datapath.Outdated([]datapath.Op{{Old: c.old, New: c.new}}); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: flushed are %v, want %v", c.name, got, c.want)
		}
	}
}

// Contradicting selects the entries that contradict an Unread object, and no others.
func TestContradicting(t *testing.T) {
	entry := func(zone uint16, proto uint8, to, from string, mark uint32) datapath.ConntrackEntry {
		return datapath.ConntrackEntry{
			Zone: zone, Proto: proto, OrigSrc: at("10.10.1.2:4000"), OrigDst: at(to), ReplySrc: at(from), Mark: mark,
		}
	}
	const udp, tcp = openflow.ProtoUDP, openflow.ProtoTCP
	known, err := NewDestination(5, udp, at("10.96.0.11:53"), nil)
	if err != nil {
		t.Fatal(err)
	}
	nodePort, err := NewDestination(0, udp, at("172.18.0.2:30053"), []netip.AddrPort{at("169.254.0.252:30053")})
	if err != nil {
		t.Fatal(err)
	}
	ops := []datapath.Op{
		{New: dns(t, "10.10.1.5:53"), Unread: true},
		{New: nodePort, Unread: true},
		{New: known},
		{New: NewRest(5, 0x10), Unread: true},
		{New: NewRest(0, 0, netip.MustParsePrefix("169.254.0.252/32")), Unread: true},
	}
	wanted := func(k datapath.Key) datapath.Object {
		for _, op := range ops {
			if op.Key() == k {
				return op.New
			}
		}
		return nil
	}
	for _, c := range []struct {
		name  string
		entry datapath.ConntrackEntry
		stale bool
	}{
		{"to an endpoint", entry(5, udp, "10.96.0.10:53", "10.10.1.5:53", 0x10), false},
		{"to one that is gone", entry(5, udp, "10.96.0.10:53", "10.10.1.6:53", 0x10), true},
		{"from before there was a Service", entry(5, udp, "10.96.0.10:53", "10.96.0.10:53", 0), true},
		{"TCP to one that is gone", entry(5, tcp, "10.96.0.10:53", "10.10.1.6:53", 0x10), false},
		{"of which it is known", entry(5, udp, "10.96.0.11:53", "10.10.1.6:53", 0x10), false},
		{"to a Service that is gone", entry(5, udp, "10.96.0.12:53", "10.10.1.5:53", 0x10), true},
		{"to no Service", entry(5, udp, "10.10.1.7:53", "10.10.1.7:53", 0), false},
		{"to a node port", entry(0, udp, "172.18.0.2:30053", "169.254.0.252:30053", 0), false},
		{"to a node port before it was one", entry(0, udp, "172.18.0.2:30053", "172.18.0.2:30053", 0), true},
		{"to a port that somebody else serves", entry(0, udp, "172.18.0.2:30053", "10.88.0.2:53", 0), false},
		{"to a node port that is gone", entry(0, udp, "172.18.0.2:30054", "169.254.0.252:30054", 0), true},
	} {
		got := datapath.Contradicting(ops, []datapath.ConntrackEntry{c.entry, c.entry}, wanted)
		var want []datapath.Tuple
		if e := c.entry; c.stale {
			want = []datapath.Tuple{{Zone: e.Zone, Proto: e.Proto, Frontend: e.OrigDst, Backend: e.ReplySrc}}
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: flushed are %v, want %v", c.name, got, want)
		}
	}
}

// A Pod's connections must use its current Egress IP. Connections to which no Egress applies are not flushed.
func TestSource(t *testing.T) {
	pod := netip.MustParseAddr("10.10.1.5")
	node := netip.MustParseAddr("172.18.0.11")
	ip := netip.MustParseAddr("172.18.0.50")
	except := func(to netip.Addr) bool { return to == netip.MustParseAddr("172.18.0.12") }
	leaves := func(as netip.Addr) *Source { return &Source{From: pod, As: as, Mark: 0xff, Except: except} }
	got := leaves(netip.Addr{}).String() + ", " + leaves(ip).String()
	want := "from=10.10.1.5 as=node, from=10.10.1.5 as=172.18.0.50"
	if got != want {
		t.Errorf("the texts are %s, want %s", got, want)
	}
	for _, c := range []struct {
		name     string
		old, new datapath.Object
		flushed  int // protocols
	}{
		{"a new Pod", nil, leaves(ip), 0},
		{"an Egress comes", leaves(netip.Addr{}), leaves(ip), 3},
		{"it goes", leaves(ip), leaves(netip.Addr{}), 3},
		{"the Pod goes with it", leaves(ip), nil, 3},
		{"a Pod without one goes", leaves(netip.Addr{}), nil, 0},
	} {
		if got := datapath.Outdated([]datapath.Op{{Old: c.old, New: c.new}}); len(got) != c.flushed {
			t.Errorf("%s: flushed are %v, want those of %d protocols", c.name, got, c.flushed)
		}
	}
	for _, c := range []struct {
		name   string
		source *Source
		to     string
		as     netip.Addr
		mark   uint32
		allows bool
	}{
		{"with its Egress IP", leaves(ip), "192.0.2.1:53", ip, 1, true},
		{"with the node's address, from before", leaves(ip), "192.0.2.1:53", node, 0, false},
		{"to another node", leaves(ip), "172.18.0.12:53", node, 0, true},
		{"to another Pod", leaves(ip), "10.10.2.3:53", pod, 0, true},
		{"without an Egress", leaves(netip.Addr{}), "192.0.2.1:53", node, 0, true},
		{"with the address of one that is gone", leaves(netip.Addr{}), "192.0.2.1:53", ip, 1, false},
	} {
		e := datapath.ConntrackEntry{
			Proto: openflow.ProtoUDP, OrigSrc: netip.AddrPortFrom(pod, 4000), OrigDst: at(c.to), ReplySrc: at(c.to),
			ReplyDst: netip.AddrPortFrom(c.as, 4000), Mark: c.mark,
		}
		ops := []datapath.Op{{New: c.source, Unread: true}}
		none := func(datapath.Key) datapath.Object { return nil }
		got := datapath.Contradicting(ops, []datapath.ConntrackEntry{e}, none)
		if (len(got) == 0) != c.allows {
			t.Errorf("%s: flushed are %v", c.name, got)
		}
	}
}

// Only the entry of a barred source is flushed, not those of other clients of the same backend.
func TestBarring(t *testing.T) {
	strict := at("10.10.1.2:4000")
	backend := at("10.96.0.51:53")
	open := dns(t, backend.String())
	barred := open.Barring([]netip.Addr{strict.Addr()}, []netip.AddrPort{backend})
	if !barred.BarsMore(open) || !barred.BarsMore(nil) || barred.BarsMore(barred) || open.BarsMore(barred) {
		t.Error("BarsMore must hold only if a connection is newly barred")
	}
	entry := func(from netip.AddrPort) datapath.ConntrackEntry {
		return datapath.ConntrackEntry{Zone: open.zone, Proto: open.proto, OrigSrc: from, OrigDst: open.to,
			ReplySrc: backend, ReplyDst: from}
	}
	got := datapath.Contradicting([]datapath.Op{{Old: open, New: barred, Unread: true}},
		[]datapath.ConntrackEntry{entry(at("10.10.1.3:4000")), entry(strict)},
		func(datapath.Key) datapath.Object { return barred })
	want := open.leadingTo(backend)
	want.Source = strict.Addr()
	if !reflect.DeepEqual(got, []datapath.Tuple{want}) {
		t.Errorf("flushed are %v, want %v", got, want)
	}
}
