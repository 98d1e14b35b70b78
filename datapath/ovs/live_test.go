package ovs_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/datapath/ovs"
	"towtank/datapath/ovsdb"
	"towtank/e2e/machine/vswitchd"
)

// liveSwitch is a Switch connected to an ovs-vswitchd that the test started, with an event loop.
type liveSwitch struct {
	*ovs.Switch
	cfg     ovs.Config
	t       *testing.T
	server  *vswitchd.Server
	loop    chan func()
	ports   []datapath.PortEvent
	events  []datapath.DisconnectEvent
	packets chan *openflow.PacketIn
}

// start starts Open vSwitch and connects to it. If it is not installed, the test is skipped, or fails if TOWTANK_OVS=1,
// as in CI.
func start(t *testing.T) *liveSwitch {
	t.Helper()
	if testing.Short() {
		t.Skip("part of make test-nodes")
	}
	if err := vswitchd.Available(); err != nil {
		if os.Getenv("TOWTANK_OVS") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
	s, err := vswitchd.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	if err := s.AddBridge("br-int"); err != nil {
		t.Fatal(err)
	}
	l := &liveSwitch{t: t, server: s, loop: make(chan func(), 10_000), packets: make(chan *openflow.PacketIn, 100)}
	l.cfg = ovs.Config{
		Bridge: "br-int", Database: s.Database(), OpenFlow: s.OpenFlow("br-int"), Control: s.Control(),
		RetryEvery: 10 * time.Millisecond, EchoEvery: time.Second,
		Post: func(f func()) { l.loop <- f }, Port: func(e datapath.PortEvent) { l.ports = append(l.ports, e) },
		Disconnect: func(e datapath.DisconnectEvent) { l.events = append(l.events, e) },
		PacketIn:   func(p *openflow.PacketIn) { l.packets <- p }, LearnedTables: []uint8{200},
	}
	l.Switch, err = ovs.Connect(context.Background(), l.cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	return l
}

// addPort adds p1, and returns when it has its number, 1.
func (l *liveSwitch) addPort() {
	l.t.Helper()
	p, err := ovsdb.ParsePort("p1 type=dummy ofport_request=1")
	if err != nil {
		l.t.Fatal(err)
	}
	l.mustApply(datapath.StagePortAdd, put(p)...)
	l.until("the port number", func() bool { return len(l.ports) > 0 && l.ports[len(l.ports)-1].OFPort == 1 })
}

// until runs the loop until a condition holds.
func (l *liveSwitch) until(what string, holds func() bool) {
	l.t.Helper()
	end := time.After(20 * time.Second)
	for !holds() {
		select {
		case f := <-l.loop:
			f()
		case <-end:
			l.t.Fatalf("%s: not within 20 s", what)
		}
	}
}

func (l *liveSwitch) apply(stage datapath.Stage, ops ...datapath.Op) []datapath.OpResult {
	l.t.Helper()
	var res []datapath.OpResult
	l.Apply(stage, ops, func(r []datapath.OpResult) { res = r })
	l.until("results of "+stage.String(), func() bool { return res != nil })
	return res
}

func (l *liveSwitch) mustApply(stage datapath.Stage, ops ...datapath.Op) {
	l.t.Helper()
	for i, r := range l.apply(stage, ops...) {
		if r.Outcome != datapath.Done {
			l.t.Errorf("%s: outcome %d: %v", ops[i], r.Outcome, r.Err)
		}
	}
}

func (l *liveSwitch) dump() []string {
	l.t.Helper()
	var out []string
	ready := false
	l.Dump(func(objs []datapath.Object, err error) {
		if err != nil {
			l.t.Error(err)
		}
		for _, o := range objs {
			out = append(out, string(o.Kind())+" "+o.String())
		}
		ready = true
	})
	l.until("dump", func() bool { return ready })
	return out
}

func put(objs ...datapath.Object) []datapath.Op {
	var ops []datapath.Op
	for _, o := range objs {
		ops = append(ops, datapath.Op{New: o})
	}
	return ops
}

func flow(t *testing.T, text string) *openflow.Flow {
	t.Helper()
	f, err := openflow.ParseFlow(text)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func group(t *testing.T, text string) *openflow.Group {
	t.Helper()
	g, err := openflow.ParseGroup(text)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

// Every object of the corpus is written to the switch by our encoder, and read back unchanged.
func TestObjectsComeBackAsTheyWereWritten(t *testing.T) {
	l := start(t)
	data, err := os.ReadFile("../openflow/testdata/wire.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []uint32{5, 256} {
		m, err := openflow.NewMeter(openflow.Meter{ID: id, Rate: 500})
		if err != nil {
			t.Fatal(err)
		}
		l.mustApply(datapath.StageMeterAdd, put(m)...)
		l.mustApply(datapath.StageMeterAdd, put(m)...) // again: changed
	}
	for _, id := range []string{"1", "2", "3", "4", "5", "6"} {
		l.mustApply(datapath.StageBundle, put(group(t, "group_id="+id+",type=select"))...)
	}
	n := 0
	for line := range strings.Lines(string(data)) {
		f := strings.SplitN(strings.TrimSpace(line), " ", 3)
		var o datapath.Object
		switch f[0] {
		case "flow":
			if strings.HasPrefix(f[2], "cookie=0x0") || !strings.HasPrefix(f[2], "cookie=") {
				f[2] = "cookie=0x100000000000099, " + strings.TrimPrefix(f[2], "cookie=0x0, ")
			}
			o = flow(t, f[2])
		case "group":
			o = group(t, f[2])
		default:
			continue
		}
		l.mustApply(datapath.StageBundle, put(o)...)
		if want := f[0] + " " + o.String(); !slices.Contains(l.dump(), want) {
			t.Errorf("written: %s\nnot in the dump", want)
		}
		if f[0] == "flow" {
			l.mustApply(datapath.StageBundle, datapath.Op{Old: o})
		}
		n++
	}
	if n < 150 {
		t.Errorf("%d objects were tried", n)
	}
	for _, s := range l.dump() {
		if strings.HasPrefix(s, "flow ") {
			t.Errorf("left: %s", s)
		}
	}
}

// One refused message keeps the whole bundle out, whether OVS refuses it when it is added or when it is
// committed.
func TestRefusedMessageRejectsTheBundle(t *testing.T) {
	l := start(t)
	good := flow(t, "cookie=0x100000000000001,table=3,priority=5,ip,actions=drop")
	noGroup := flow(t, "cookie=0x100000000000001,table=3,priority=6,ip,actions=group:77")
	for _, bad := range []*openflow.Flow{noGroup} {
		res := l.apply(datapath.StageBundle, put(good, bad)...)
		if res[0].Outcome != datapath.Skipped || res[1].Outcome != datapath.Refused ||
			!strings.Contains(res[1].Err.Error(), "OFPBAC_BAD_OUT_GROUP") {
			t.Errorf("results %v", res)
		}
	}
	var spec openflow.GroupSpec
	spec.ID = 9
	spec.Type = openflow.GroupSelect
	for i := range 3000 {
		bucket := openflow.Bucket{ID: uint32(i), Weight: 1, Actions: []openflow.Action{openflow.Resubmit(33)}}
		spec.Buckets = append(spec.Buckets, bucket)
	}
	long, err := openflow.NewGroup(spec)
	if err != nil {
		t.Fatal(err)
	}
	res := l.apply(datapath.StageBundle, put(good, long)...)
	if res[0].Outcome != datapath.Skipped || res[1].Outcome != datapath.Refused ||
		!strings.Contains(res[1].Err.Error(), "65535") {
		t.Errorf("results %v", res)
	}
	if d := l.dump(); len(d) != 0 {
		t.Errorf("something was applied: %v", d)
	}
	// Messages are reordered: groups are added first and deleted last.
	g := group(t, "group_id=77,type=select,bucket=output:1")
	l.mustApply(datapath.StageBundle, put(noGroup, g)...)
	l.mustApply(datapath.StageBundle, datapath.Op{Old: g}, datapath.Op{Old: noGroup})
	if d := l.dump(); len(d) != 0 {
		t.Errorf("left: %v", d)
	}
}

func TestPorts(t *testing.T) {
	l := start(t)
	port := func(text string) *ovsdb.Port {
		p, err := ovsdb.ParsePort(text)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	p := []datapath.Object{
		port("p1 type=dummy ofport_request=5 external_ids:towtank-unit=x"),
		port("p2 type=dummy mac=0a:00:00:00:00:01 tag=7 external_ids:towtank-unit=x"),
		port("p3 type=dummy options:a=b external_ids:who=them"),
	}
	l.mustApply(datapath.StagePortAdd, put(p...)...)
	number := map[string]uint32{}
	l.until("three port numbers", func() bool {
		for _, e := range l.ports {
			number[e.Name] = e.OFPort
		}
		return number["p1"] == 5 && number["p2"] != 0 && number["p3"] != 0
	})
	want := []string{"port " + p[0].String(), "port " + p[1].String()} // the third port is foreign
	if d := l.dump(); !slices.Equal(d, want) {
		t.Errorf("dump\n%v\nwant\n%v", d, want)
	}
	changed := port("p1 type=dummy ofport_request=5 external_ids:towtank-unit=y")
	l.mustApply(datapath.StagePortAdd, datapath.Op{Old: p[0], New: changed})
	l.mustApply(datapath.StagePortDelete, datapath.Op{Old: p[1]}, datapath.Op{Old: p[2]})
	l.until("two ports gone", func() bool {
		for _, e := range l.ports {
			number[e.Name] = e.OFPort
		}
		return number["p2"] == 0 && number["p3"] == 0
	})
	if d := l.dump(); len(d) != 1 || !strings.Contains(d[0], "=y") {
		t.Errorf("dump %v", d)
	}
}

const frame = "in_port(1),eth(src=50:54:00:00:00:09,dst=50:54:00:00:00:0a),eth_type(0x0800)," +
	"ipv4(src=10.0.0.2,dst=10.0.0.1,proto=17,tos=0,ttl=64,frag=no),udp(src=8,dst=53)"

// A packet goes to the controller and creates a connection. Only a matching tuple flushes the connection.
func TestPacketInAndConntrack(t *testing.T) {
	l := start(t)
	l.addPort()
	l.mustApply(datapath.StageBundle, put(
		flow(t, "cookie=0x100000000000001,table=0,udp,actions=set_field:7->reg3,"+
			"ct(commit,table=1,zone=5,nat(dst=10.0.0.9:5353),exec(set_field:0x10->ct_mark))"),
		flow(t, "cookie=0x100000000000002,table=1,actions=controller(reason=no_match,userdata=01.02)"))...)
	if _, err := l.server.Call("netdev-dummy/receive", "p1", frame); err != nil {
		t.Fatal(err)
	}
	select {
	case in := <-l.packets:
		if in.Cookie != 0x100000000000002 || string(in.Userdata) != "\x01\x02" ||
			in.Get(openflow.Reg(3)).Lo != 7 || in.Get(openflow.CTMark).Lo != 0x10 {
			t.Errorf("packet-in %+v", in)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("no packet-in")
	}
	entries := func() (all []datapath.ConntrackEntry) {
		ready := false
		l.DumpConntrack([]uint16{5}, func(e []datapath.ConntrackEntry, err error) {
			if err != nil {
				t.Error(err)
			}
			all = e
			ready = true
		})
		l.until("conntrack", func() bool { return ready })
		return all
	}
	want := datapath.ConntrackEntry{
		Zone: 5, Proto: 17,
		OrigSrc: netip.MustParseAddrPort("10.0.0.2:8"), OrigDst: netip.MustParseAddrPort("10.0.0.1:53"),
		ReplySrc: netip.MustParseAddrPort("10.0.0.9:5353"), ReplyDst: netip.MustParseAddrPort("10.0.0.2:8"), Mark: 0x10,
	}
	if e := entries(); len(e) != 1 || e[0] != want {
		t.Fatalf("conntrack %+v\nwant %+v", e, want)
	}
	flush := func(tu datapath.Tuple) {
		ready := false
		l.FlushConntrack([]datapath.Tuple{tu}, func(err error) {
			if err != nil {
				t.Error(err)
			}
			ready = true
		})
		l.until("flush", func() bool { return ready })
	}
	flush(datapath.Tuple{Zone: 5, Proto: 17, Frontend: want.OrigDst, Backend: netip.MustParseAddrPort("10.0.0.8:5353")})
	if len(entries()) != 1 {
		t.Error("the connection to another backend was flushed")
	}
	flush(datapath.Tuple{Zone: 5, Proto: 17, Frontend: want.OrigDst, Backend: want.ReplySrc})
	if len(entries()) != 0 {
		t.Error("the connection was not flushed")
	}
}

// A flush selects the connections of a source address by protocol. A flush for ICMP selects none, because Open vSwitch
// also compares identifier, type and code.
func TestFlushBySource(t *testing.T) {
	l := start(t)
	l.addPort()
	l.mustApply(datapath.StageBundle, put(flow(t, "cookie=0x100000000000001,table=0,ip,actions=ct(commit,zone=5)"))...)
	for _, src := range []string{"10.0.0.2", "10.0.0.3"} {
		for _, l4 := range []string{"proto=17,tos=0,ttl=64,frag=no),udp(src=8,dst=53)",
			"proto=1,tos=0,ttl=64,frag=no),icmp(type=8,code=0)",
			"proto=132,tos=0,ttl=64,frag=no),sctp(src=8,dst=53)"} {
			if _, err := l.server.Call("netdev-dummy/receive", "p1",
				"in_port(1),eth(src=50:54:00:00:00:09,dst=50:54:00:00:00:0a),"+
					"eth_type(0x0800),ipv4(src="+src+",dst=10.0.0.1,"+l4); err != nil {
				t.Fatal(err)
			}
		}
	}
	sources := func() (list []string) {
		ready := false
		l.DumpConntrack([]uint16{5}, func(e []datapath.ConntrackEntry, err error) {
			if err != nil {
				t.Error(err)
			}
			for _, e := range e {
				list = append(list, fmt.Sprint(e.Proto, " ", e.OrigSrc.Addr()))
			}
			ready = true
		})
		l.until("conntrack", func() bool { return ready })
		slices.Sort(list)
		return list
	}
	for end := time.Now().Add(10 * time.Second); len(sources()) < 6; {
		if time.Now().After(end) {
			t.Fatalf("there are %v, want six connections", sources())
		}
	}
	for _, c := range []struct {
		proto uint8
		left  int
	}{{1, 6}, {17, 5}, {132, 4}} {
		done := false
		bySource := datapath.Tuple{Zone: 5, Proto: c.proto, Source: netip.MustParseAddr("10.0.0.2")}
		l.FlushConntrack([]datapath.Tuple{bySource}, func(err error) {
			done = true
			if err != nil {
				t.Error(err)
			}
		})
		l.until("the flush is answered", func() bool { return done })
		if left := sources(); len(left) != c.left {
			t.Errorf("after a flush of protocol %d there are %v, want %d", c.proto, left, c.left)
		}
	}
}

// A flush deletes all of many connections, although one pass of Open vSwitch 3.1 leaves some.
func TestFlushOfMany(t *testing.T) {
	const many = 300
	l := start(t)
	l.addPort()
	l.mustApply(datapath.StageBundle, put(flow(t, "cookie=0x100000000000001,table=0,ip,actions=ct(commit,zone=5)"))...)
	count := func() string {
		text, err := l.server.Call("dpctl/ct-get-nconns")
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(text)
	}
	for port := range many {
		if _, err := l.server.Call("netdev-dummy/receive", "p1", fmt.Sprintf(
			"in_port(1),eth(src=50:54:00:00:00:09,dst=50:54:00:00:00:0a),eth_type(0x0800),"+
				"ipv4(src=10.0.0.2,dst=10.0.0.1,proto=17,tos=0,ttl=64,frag=no),udp(src=%d,dst=53)",
			1000+port)); err != nil {
			t.Fatal(err)
		}
		// One at a time: a dummy port drops what exceeds its queue of 100, and the switch takes commands faster.
		for end := time.Now().Add(20 * time.Second); count() != fmt.Sprint(port+1); {
			if time.Now().After(end) {
				t.Fatalf("there are %s connections, want %d", count(), port+1)
			}
		}
	}
	done := false
	all := datapath.Tuple{Zone: 5, Proto: 17, Frontend: netip.MustParseAddrPort("10.0.0.1:53")}
	l.FlushConntrack([]datapath.Tuple{all}, func(err error) {
		done = true
		if err != nil {
			t.Error(err)
		}
	})
	l.until("the flush is answered", func() bool { return done })
	if left := count(); left != "0" {
		t.Errorf("%s of %d connections are left", left, many)
	}
}

// Killing ovs-vswitchd causes a DisconnectEvent. Starting it again causes another one, with Restarted set.
func TestRestart(t *testing.T) {
	l := start(t)
	l.mustApply(datapath.StageBundle, put(flow(t, "cookie=0x100000000000001,table=0,actions=drop"))...)
	if err := l.server.Kill(); err != nil {
		t.Fatal(err)
	}
	l.until("the disconnection", func() bool { return len(l.events) == 1 })
	r := l.apply(datapath.StageBundle, put(flow(t, "cookie=0x100000000000001,table=0,actions=drop"))...)
	if r[0].Outcome != datapath.Unknown {
		t.Errorf("result without a switch: %v", r)
	}
	if err := l.server.StartAgain(); err != nil {
		t.Fatal(err)
	}
	l.until("the connection", func() bool { return len(l.events) == 2 })
	if e := l.events[1]; !e.Connected || !e.Restarted {
		t.Errorf("event %+v", e)
	}
	l.mustApply(datapath.StageBundle, put(flow(t, "cookie=0x100000000000001,table=0,actions=drop"))...)
}

// Open vSwitch replies to each message that it refuses, and stops reading while about a hundred replies are unread. So
// the reading goroutine must not wait until the rest of the bundle is written.
func TestManyRefusedMessagesOfOneBundle(t *testing.T) {
	l := start(t)
	if _, err := l.server.Call("dpif/set-dp-features", "br-int", "ct_state_nat", "false"); err != nil {
		t.Fatal(err)
	}
	var ops []datapath.Op
	for i := range 3000 {
		const format = "cookie=0x100000000000001,table=3,priority=%d,ip,actions=ct(commit,zone=5,nat(dst=10.0.0.9))"
		ops = append(ops, put(flow(t, fmt.Sprintf(format, i+1)))...)
	}
	var res []datapath.OpResult
	returned := make(chan struct{})
	go func() {
		l.Apply(datapath.StageBundle, ops, func(r []datapath.OpResult) { res = r })
		close(returned)
	}()
	select {
	case <-returned:
	case <-time.After(20 * time.Second):
		t.Fatal("Apply did not return within 20 s")
	}
	l.until("results", func() bool { return res != nil })
	for i, r := range res {
		if r.Outcome != datapath.Refused {
			t.Fatalf("op %d of %d: outcome %d: %v", i, len(res), r.Outcome, r.Err)
		}
	}
	if len(l.events) != 0 {
		t.Errorf("the connection was lost: %v", l.events)
	}
	l.mustApply(datapath.StageBundle, put(flow(t, "cookie=0x100000000000001,table=3,priority=5,ip,actions=drop"))...)
}

// A database server that hangs (SIGSTOP) keeps its connections open and answers nothing.
func TestDatabaseThatHangs(t *testing.T) {
	l := start(t)
	db, err := os.FindProcess(l.server.DatabasePID())
	if err != nil {
		t.Fatal(err)
	}
	signal := func(s syscall.Signal) {
		if err := db.Signal(s); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	t.Cleanup(func() { _ = db.Signal(syscall.SIGCONT) })
	p, err := ovsdb.ParsePort("p1 type=dummy")
	if err != nil {
		t.Fatal(err)
	}
	if r := l.apply(datapath.StagePortAdd, put(p)...); r[0].Outcome != datapath.Unknown {
		t.Errorf("result of a database that hangs: %v", r)
	}
	l.until("the disconnection", func() bool { return len(l.events) == 1 })
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	connected := make(chan error, 1)
	go func() {
		s, err := ovs.Connect(ctx, l.cfg)
		if err == nil {
			s.Close()
		}
		connected <- err
	}()
	select {
	case err := <-connected:
		if err == nil {
			t.Error("connected to a database that hangs")
		}
	case <-time.After(5 * time.Second):
		t.Error("the context ended and did not end the attempt")
	}
	signal(syscall.SIGCONT)
	l.until("the connection", func() bool { return len(l.events) == 2 })
	if e := l.events[1]; !e.Connected {
		t.Errorf("event %+v", e)
	}
	l.mustApply(datapath.StagePortAdd, put(p)...)
}

// Closing a Switch immediately, before or after reconnectLoop has started, posts no DisconnectEvent.
func TestCloseAtOnce(t *testing.T) {
	l := start(t)
	for range 50 {
		s, err := ovs.Connect(context.Background(), l.cfg)
		if err != nil {
			t.Fatal(err)
		}
		s.Close()
	}
	time.Sleep(50 * time.Millisecond) // leaves time for a wrong event
	for len(l.loop) > 0 {
		(<-l.loop)()
	}
	if len(l.events) != 0 {
		t.Errorf("events after Close: %v", l.events)
	}
}

// Ports that were deleted while the database was down are reported as removed before the reconnection is reported.
func TestPortsDeletedWhileDisconnected(t *testing.T) {
	l := start(t)
	file := filepath.Join(l.server.Dir(), "conf.db")
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	p, err := ovsdb.ParsePort("p1 type=dummy ofport_request=5")
	if err != nil {
		t.Fatal(err)
	}
	l.mustApply(datapath.StagePortAdd, put(p)...)
	known := func() uint32 { // of p1
		n := uint32(0)
		for _, e := range l.ports {
			n = e.OFPort
		}
		return n
	}
	l.until("the port", func() bool { return known() == 5 })
	if err := l.server.PowerOff(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, before, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := l.server.PowerOn(); err != nil {
		t.Fatal(err)
	}
	l.until("the connection", func() bool { return len(l.events) > 0 && l.events[len(l.events)-1].Connected })
	if n := known(); n != 0 {
		t.Errorf("the switch is back, and its port that is gone has number %d: %v", n, l.ports)
	}
}

// Dummy devices do not support offload, even if the setting is on.
func TestOffloadWithoutCapableDevice(t *testing.T) {
	l := start(t)
	l.cfg.Offload = true
	sw, err := ovs.Connect(context.Background(), l.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	db := "--db=unix:" + l.server.Database()
	out, err := exec.Command("ovs-vsctl", db, "get", "Open_vSwitch", ".", "other_config:hw-offload").CombinedOutput()
	if err != nil || strings.TrimSpace(string(out)) != `"true"` {
		t.Errorf("the setting is %s, %v", out, err)
	}
	if got := sw.Offloaded(); !strings.HasPrefix(got, "off: ") {
		t.Errorf("found %q", got)
	}
}
