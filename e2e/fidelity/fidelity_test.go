package fidelity

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/e2e/machine/vswitchd"
	"towtank/e2e/ovsdummy"
	"towtank/sim"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// outputPacket is a packet that came out of a port.
type outputPacket struct {
	port uint32
	p    *packet.Packet
	tun  string // the tunnel's destination and ID, for a tunnel port
}

// testSwitch is one of the two switches under comparison, real or model, together with its recorded output.
type testSwitch struct {
	name string
	sw   sim.Switch
	out  []outputPacket // the output for the last packet sent
	// picks lists, by group ID, the buckets that the model should choose next.
	picks map[uint32][]int
	// failure describes the first error of the switch itself, such as a crash. Results cannot be compared after it.
	failure string
	// connections returns the number of conntrack entries, including expired ones that have not been removed yet.
	connections func() int
	t           *testing.T
}

func (s *testSwitch) config(now func() time.Time) ovs.Config {
	return ovs.Config{
		Name: "br-int", Now: now,
		Output: func(port uint32, p *packet.Packet) { s.out = append(s.out, outputPacket{port: port, p: p}) },
		Tunnel: func(port *ovs.PortState, p *packet.Packet, dst, _ netip.Addr, id uint64) {
			// Open vSwitch has no neighbour entry for its own address, so it cannot tunnel there. Drop the model's
			// packet too.
			if dst != tunnelLocal {
				s.out = append(s.out, outputPacket{port.OFPort, p, fmt.Sprintf(" to %s id=%d", dst, id)})
			}
		},
		Disconnected: func(why string) {
			if s.failure == "" {
				s.failure = why
			}
		},
	}
}

// texts returns a sorted description of each packet in s.out.
func (s *testSwitch) texts() []string {
	var out []string
	for _, r := range s.out {
		q := *r.p
		q.Size = 0
		b, err := packet.Marshal(&q)
		if err != nil {
			s.t.Error(err)
		}
		out = append(out, fmt.Sprintf("port %d%s: %s ttl=%d tos=%d\n    %s", r.port, r.tun, r.p, r.p.TTL, r.p.TOS,
			hex.EncodeToString(b)))
	}
	slices.Sort(out)
	return out
}

// bucketsTaken returns, by group ID, the buckets that the select groups chose for the last packet, in order. It reads
// them from the source MACs of the copies sent to the mark ports.
func (s *testSwitch) bucketsTaken() map[uint32][]int {
	picks := map[uint32][]int{}
	for _, r := range s.out {
		if r.port >= markPort && r.port < markPort+choices {
			group := r.port - markPort + firstChoice
			picks[group] = append(picks[group], int(r.p.EthSrc[5]))
		}
	}
	return picks
}

// pick is the model's PickBucket function. It replays the choice that Open vSwitch made for group, as an index among
// the n buckets that have a weight.
func (s *testSwitch) pick(group uint32, n int, _ uint32) int {
	list := s.picks[group]
	if group < firstChoice || len(list) == 0 {
		return 0 // the group has one bucket, or Open vSwitch did not use it, which the comparison will show
	}
	s.picks[group] = list[1:]
	// Convert the bucket ID to an index among the buckets with a weight.
	for _, o := range s.sw.DumpAll() {
		if g, ok := o.(*openflow.Group); ok && g.ID() == group {
			at := 0
			for _, b := range g.Buckets() {
				if int(b.ID) == list[0] {
					return min(at, n-1)
				}
				if b.Weight > 0 {
					at++
				}
			}
		}
	}
	return 0
}

func envInt(name string, otherwise int) int {
	if n, err := strconv.Atoi(os.Getenv(name)); err == nil && n > 0 {
		return n
	}
	return otherwise
}

func needOpenVSwitch(t *testing.T) {
	t.Helper()
	if err := vswitchd.Available(); err != nil {
		if os.Getenv("TOWTANK_OVS") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
}

// On random pipelines and packets, the model and Open vSwitch must output the same packets, reject the same objects and
// learn the same flows. TOWTANK_PIPELINES sets the number of pipelines, and TOWTANK_SEED the first seed.
func TestModelIsAsOpenVSwitch(t *testing.T) {
	needOpenVSwitch(t)
	first := envInt("TOWTANK_SEED", 1)
	count := envInt("TOWTANK_PIPELINES", 15)
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	clock := func() time.Time { return now }
	real := &testSwitch{name: "Open vSwitch", t: t}
	sw, err := ovsdummy.New("fidelity", real.config(clock))
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	real.sw, real.connections = sw, sw.Connections
	addPorts := portOps(t)
	sw.ApplyPorts(addPorts)
	differ := 0
	coverage := map[string]int{}
	defer func() { checkCoverage(t, count, coverage) }()
	for seed := first; seed < first+count && differ < 5 && real.failure == ""; seed++ {
		sw.Reset()
		model := &testSwitch{name: "the model", t: t}
		c := model.config(clock)
		c.PickBucket = model.pick
		model.sw = ovs.New(c)
		model.sw.ApplyPorts(addPorts)
		g := generator{Rand: rand.New(rand.NewPCG(uint64(seed), 1))}
		if why := compare(g, model, real, &now, coverage); why != "" {
			differ++
			t.Errorf("TOWTANK_SEED=%d TOWTANK_PIPELINES=1: %s", seed, why)
		}
		now = now.Add(10 * time.Second) // meters are full again
	}
}

// portOps returns the operations that create the test ports: ordinary ports, a tunnel, and the mark ports that reveal
// bucket choices.
func portOps(t *testing.T) (ops []datapath.Op) {
	add := func(s ovsdb.PortSpec) {
		p, err := ovsdb.NewPort(s)
		if err != nil {
			t.Fatal(err)
		}
		ops = append(ops, datapath.Op{New: p})
	}
	for i := range ports {
		add(ovsdb.PortSpec{Name: fmt.Sprint("p", i+1), OFPortRequest: uint16(i + 1)})
	}
	add(ovsdb.PortSpec{Name: "tun", Type: "geneve", OFPortRequest: tunnelPort,
		Options: map[string]string{"key": "flow", "remote_ip": "flow"}})
	for i := range choices {
		add(ovsdb.PortSpec{Name: fmt.Sprint("m", i+1), OFPortRequest: uint16(markPort + i)})
	}
	return ops
}

// zones lists the conntrack zones that the pipelines use.
var zones = []uint16{0, 1, 2}

// packetsPerPipeline is how many packets go through a pipeline.
const packetsPerPipeline = 100

// checkCoverage fails the test if some feature was never exercised, because a comparison in which nothing happens
// proves nothing.
func checkCoverage(t *testing.T, pipelines int, coverage map[string]int) {
	t.Logf("%d pipelines: %v", pipelines, coverage)
	if pipelines < 50 { // a small sample may miss rare cases by chance
		return
	}
	for _, what := range []string{"out", "tunnel", "choice", "metered", "tracked", "translated", "given another port",
		"in fragments", "learned", "refused", "conjoined"} {
		if coverage[what] == 0 {
			t.Errorf("%d pipelines, and no packet or object was %s", pipelines, what)
		}
	}
}

// countSwitchOutput adds to coverage the features that the last packet exercised in real.
func countSwitchOutput(coverage map[string]int, real *testSwitch) {
	coverage["packets"]++
	for _, r := range real.out {
		if r.p.Fragmented() {
			coverage["in fragments"]++
		}
		if r.p.EthDst == conjunctionMAC(int(r.p.EthDst[5])) {
			coverage["conjoined"]++
		}
		switch {
		case r.tun != "":
			coverage["tunnel"]++
		case r.port >= markPort:
			coverage["choice"]++
		default:
			coverage["out"]++
		}
	}
}

func compare(g generator, model, real *testSwitch, now *time.Time, coverage map[string]int) string {
	defer func() { coverage["metered"] += int(model.sw.Counters().Metered) }()
	var written []string
	g.closes = g.chance(40)
	for _, o := range g.pipeline() {
		ops := []datapath.Op{{New: o}}
		apply := sim.Switch.ApplyBundle
		if o.Kind() == datapath.KindMeter {
			apply = sim.Switch.ApplyMeters
		}
		a := apply(model.sw, ops)[0]
		b := apply(real.sw, ops)[0]
		if a.Outcome != b.Outcome {
			return fmt.Sprintf("%s\nis %v (%v) for the model and %v (%v) for Open vSwitch",
				o, a.Outcome, a.Err, b.Outcome, b.Err)
		}
		if a.Outcome == datapath.Done {
			written = append(written, o.String())
		} else {
			coverage["refused"]++
		}
	}
	var seen []outputPacket
	var history []string
	for i := range packetsPerPipeline {
		if g.chance(20) {
			*now = now.Add(time.Duration(1100+g.IntN(8000)) * time.Millisecond)
			expire(model, real, now)
		}
		port, p := g.packet(seen)
		line := fmt.Sprintf("%s in_port=%d %s ttl=%d", now.Format("15:04:05.000"), port, p, p.TTL)
		if p.Fragmented() {
			line += " in fragments"
		}
		history = append(history, line)
		id := uint64(7 + g.IntN(2))
		for _, s := range []*testSwitch{real, model} {
			s.out, s.picks = nil, real.bucketsTaken()
			if port == tunnelPort {
				s.sw.ReceiveTunnel(port, p.Clone(), tunnelPeer, tunnelLocal, id)
			} else {
				s.sw.Receive(port, p.Clone())
			}
		}
		split := strings.Contains(real.failure, ovsdummy.ErrParted.Error())
		if split {
			real.failure = ""
			coverage["parted"]++
		}
		if why := model.failure + real.failure; why != "" {
			return fmt.Sprintf("a switch ended: %s\npackets:\n  %s\nflows:\n  %s", why, strings.Join(history, "\n  "),
				strings.Join(written, "\n  "))
		}
		if split || model.sw.Counters().Unmodelled > 0 { // the two cannot be compared any more
			// Conntrack may still wait for a fragment. After 15 s it would send on the others, into the next pipeline.
			real.sw.Restart()
			return ""
		}
		a := model.texts()
		b := real.texts()
		flows := difference(model.sw.DumpText(), real.sw.DumpText())
		countSwitchOutput(coverage, real)
		if i%10 == 9 {
			coverage["learned"] += strings.Count(real.sw.DumpText(), fmt.Sprintf("table=%d, ", learnTable))
			for _, e := range real.sw.DumpConntrack(zones) {
				coverage["tracked"]++
				if e.OrigSrc != e.ReplyDst || e.OrigDst != e.ReplySrc {
					coverage["translated"]++
				}
				if e.OrigSrc.Addr() == e.ReplyDst.Addr() && e.OrigSrc.Port() != e.ReplyDst.Port() {
					coverage["given another port"]++
				}
			}
			flows += difference(connections(model.sw), connections(real.sw))
		}
		if !slices.Equal(a, b) || flows != "" {
			const format = "%s\npackets:\n  %s\nflows:\n  %s\nout of the model:\n  %s\nout of Open vSwitch:\n  %s"
			return fmt.Sprintf(format, flows, strings.Join(history, "\n  "),
				strings.Join(written, "\n  "), strings.Join(a, "\n  "), strings.Join(b, "\n  "))
		}
		for _, r := range model.out {
			if r.port <= ports {
				seen = append(seen, outputPacket{port: r.port, p: r.p.Clone()})
			}
		}
	}
	return ""
}

// expire waits until Open vSwitch has removed the flows and conntrack entries that have expired in the model. Open
// vSwitch sweeps in the background, without notification, at most once a second for flows and every 5 s for conntrack.
// Until then, an expired translated connection still occupies its address and port. So expire polls, and advances now
// by a second after each round, up to eight times.
func expire(model, real *testSwitch, now *time.Time) {
	over := func() bool {
		return difference(model.sw.DumpText(), real.sw.DumpText()) == "" &&
			real.connections() == len(model.sw.DumpConntrack(zones))
	}
	for range 8 {
		for range 300 { // 0.6 s: other processes may keep its threads from running
			if over() {
				return
			}
			time.Sleep(2 * time.Millisecond)
		}
		*now = now.Add(time.Second)
	}
}

// connections returns the conntrack entries of sw, one on each line, sorted.
func connections(sw sim.Switch) string {
	var lines []string
	for _, e := range sw.DumpConntrack(zones) {
		if e.Proto == packet.ProtoICMP || e.Proto == packet.ProtoICMPv6 { // Open vSwitch's dump has no ports there
			for _, end := range []*netip.AddrPort{&e.OrigSrc, &e.OrigDst, &e.ReplySrc, &e.ReplyDst} {
				*end = netip.AddrPortFrom(end.Addr(), 0)
			}
		}
		lines = append(lines, fmt.Sprintf("zone=%d %s %s -> %s, answers %s -> %s, mark=%d",
			e.Zone, packet.ProtoName(e.Proto), e.OrigSrc, e.OrigDst, e.ReplySrc, e.ReplyDst, e.Mark))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// difference returns the lines that only one of two texts has.
func difference(model, real string) string {
	a := strings.Split(model, "\n")
	b := strings.Split(real, "\n")
	var out []string
	for _, l := range a {
		if !slices.Contains(b, l) {
			out = append(out, "only in the model: "+l)
		}
	}
	for _, l := range b {
		if !slices.Contains(a, l) {
			out = append(out, "only in Open vSwitch: "+l)
		}
	}
	return strings.Join(out, "\n")
}
