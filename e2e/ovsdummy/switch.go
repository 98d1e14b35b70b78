// Package ovsdummy is a scenario backend that replaces the simulator's switch model with real Open vSwitch: each
// simulated node gets an ovs-vswitchd with the dummy datapath. It needs no root privileges, and OVS follows the
// simulator's virtual clock. Start reading at Run and Switch.
//
//	sim.Node ──Receive──▶ Switch ──netdev-dummy/receive──▶ ovs-vswitchd ──unix sockets──▶ Switch ──Output──▶ sim.Node
//	             Apply ──▶        ──OpenFlow, OVSDB──────▶    │  br-int: ports of type dummy, tunnels
//	             now ────▶        ──time/warp────────────▶    │  br-phy: the underlay of the tunnels
//
// Each call waits until OVS is idle, so that the simulation stays as deterministic as OVS itself. The switch model
// (towtank/sim/ovs) still decides port numbers, and when a port gets one, because it knows the devices of the simulated
// host. Every port is added to OVS with the number that the model assigned.
package ovsdummy

import (
	"context"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/datapath/ovs"
	"towtank/e2e/machine/vswitchd"
	"towtank/sim"
	simovs "towtank/sim/ovs"
	"towtank/sim/packet"
)

const (
	bridge   = "br-int"
	underlay = "br-phy"
	physical = "phy0" // the underlay bridge's uplink port
)

// ovsTimeout is how long OVS may take for one operation, in real time.
const ovsTimeout = 20 * time.Second

// Switch implements sim.Switch for a simulated node with a real ovs-vswitchd. It is not safe for concurrent use.
type Switch struct {
	cfg       simovs.Config
	model     *simovs.Switch // manages only the ports
	server    *vswitchd.Server
	of        *ovs.Switch
	loop      chan func()
	packetIns chan *openflow.PacketIn
	ports     map[string]*port // in OVS, by name
	nextID    int              // counter for the names of port sockets

	warped         time.Time // the virtual time that OVS's clock has reached
	down           bool
	sent           map[uint64]*packet.Packet
	firstFragments map[string][]*packet.Packet // by exit port or tunnel; they await their last fragment
	nextPkt        uint64

	neighboursSetAt time.Time     // the last call of setNeighbours
	local           [2]netip.Addr // addresses of the underlay, IPv4 and IPv6

	tracer packet.Tracer
	node   string
}

var _ sim.Switch = (*Switch)(nil)

// New starts an Open vSwitch instance for the named node, creates its bridges, and connects to it.
func New(node string, c simovs.Config) (*Switch, error) {
	s := &Switch{
		cfg: c, model: simovs.New(c), loop: make(chan func(), 1<<16), packetIns: make(chan *openflow.PacketIn, 1<<12),
		ports: map[string]*port{}, sent: map[uint64]*packet.Packet{}, firstFragments: map[string][]*packet.Packet{},
		node: node, warped: c.Now(),
	}
	var err error
	if s.server, err = vswitchd.Start(); err != nil {
		return nil, err
	}
	if err = s.createBridges(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// createBridges creates the integration and underlay bridges, and connects to vswitchd.
func (s *Switch) createBridges() error {
	if err := s.server.AddBridge(bridge); err != nil {
		return err
	}
	if err := s.server.AddPlainBridge(underlay, map[string]string{"hwaddr": underlayMAC.String()}); err != nil {
		return err
	}
	return s.connect()
}

// connect connects to a newly started vswitchd, stops its clock, and configures the underlay.
func (s *Switch) connect() (err error) {
	s.of, err = ovs.Connect(context.Background(), ovs.Config{
		Bridge: bridge, Database: s.server.Database(), OpenFlow: s.server.OpenFlow(bridge), Control: s.server.Control(),
		Post: func(f func()) { s.loop <- f }, PacketIn: func(p *openflow.PacketIn) { s.packetIns <- p },
		LearnedTables: []uint8{pipeline.TableAffinity}, MostLearned: pipeline.MostLearned,
	})
	if err != nil {
		return err
	}
	if _, err := s.server.Call("time/stop"); err != nil {
		return err
	}
	if err := s.addPhysical(); err != nil {
		return err
	}
	return s.setUnderlay()
}

// Features returns the features that the installed version of Open vSwitch supports.
func (s *Switch) Features() datapath.Features { return s.of.Features() }

// Close closes all connections to Open vSwitch, and stops its processes.
func (s *Switch) Close() {
	if s.of != nil {
		s.of.Close()
	}
	for _, p := range s.ports {
		p.close()
	}
	s.server.Close()
}

// reportError reports to the simulator that the named operation has failed unexpectedly. The simulator then fails the
// run. A nil error is ignored.
func (s *Switch) reportError(operation string, err error) {
	if err != nil && s.cfg.Disconnected != nil {
		s.cfg.Disconnected(operation + ": " + err.Error())
	}
}

// wait makes an asynchronous operation synchronous. It calls the function start, and then runs the OVS driver's
// callbacks until the operation calls done. After ovsTimeout, it reports an error with the operation's name, and
// returns.
func (s *Switch) wait(operation string, start func(done func())) {
	finished := false
	start(func() { finished = true })
	timer := time.NewTimer(ovsTimeout)
	defer timer.Stop()
	for !finished {
		select {
		case f := <-s.loop:
			f()
		case <-timer.C:
			s.reportError(operation, fmt.Errorf("no answer within %s", ovsTimeout))
			return
		}
	}
}

func (s *Switch) call(command string, args ...string) string {
	out, err := s.server.Call(command, args...)
	s.reportError(command, err)
	return out
}

// waitIdle waits for three iterations of vswitchd's main loop, after which its queued frames have been written to the
// port sockets.
func (s *Switch) waitIdle() {
	for range 3 {
		s.reportError("round", s.server.Round())
	}
}

// Tick advances OVS's clock to the simulator's current time, and refreshes the tunnel neighbours before they expire.
func (s *Switch) Tick() {
	s.model.Tick()
	if s.down {
		return
	}
	ms := s.cfg.Now().Sub(s.warped).Milliseconds()
	if ms <= 0 {
		return
	}
	s.warped = s.warped.Add(time.Duration(ms) * time.Millisecond)
	s.call("time/warp", fmt.Sprint(ms))
	if ms >= 500 { // something may have expired: vswitchd checks once a second
		s.waitIdle()
	}
	if s.cfg.Now().Sub(s.neighboursSetAt) > neighbourLifetime/2 {
		s.reportError("tunnel neighbours", s.setNeighbours())
	}
}

// apply sends OVS a batch of operations that belong to the given stage of a datapath update, and waits for their
// results. If the switch is stopped, every outcome is datapath.Unknown.
func (s *Switch) apply(stage datapath.Stage, ops []datapath.Op) []datapath.OpResult {
	s.Tick()
	res := datapath.AllResults(len(ops), datapath.Unknown, fmt.Errorf("the switch is not running"))
	if s.down {
		return res
	}
	s.wait(stage.String(), func(done func()) {
		s.of.Apply(stage, ops, func(r []datapath.OpResult) {
			res = r
			done()
		})
	})
	return res
}

// ApplyMeters applies meter operations to OVS, and returns their results.
func (s *Switch) ApplyMeters(ops []datapath.Op) []datapath.OpResult {
	return s.apply(datapath.StageMeterAdd, ops)
}

// ApplyBundle applies ops to OVS as one atomic bundle, and returns their results.
func (s *Switch) ApplyBundle(ops []datapath.Op) []datapath.OpResult {
	return s.apply(datapath.StageBundle, ops)
}

// ApplyPorts applies port operations to the simulator's switch model, which assigns the port numbers. It then updates
// the ports of OVS to match, and returns the model's results.
func (s *Switch) ApplyPorts(ops []datapath.Op) []datapath.OpResult {
	res := s.model.ApplyPorts(ops)
	s.syncPorts()
	return res
}

// tables dumps the flows, groups and meters of OVS. The result is empty if the switch is stopped.
func (s *Switch) tables() (t ovs.Tables) {
	s.Tick()
	if s.down {
		return t
	}
	s.wait("dump", func(done func()) {
		s.of.DumpTables(func(x ovs.Tables, err error) {
			s.reportError("dump", err)
			t = x
			done()
		})
	})
	return t
}

// objects returns one list of the switch's datapath objects, sorted by key. The list contains:
//   - all groups and meters of the OVS dump t
//   - the flows of t that the function keep accepts, except learned session affinity flows
//   - the objects of kind KindPort in the slice ports
func (s *Switch) objects(t ovs.Tables, ports []datapath.Object, keep func(*openflow.Flow) bool) []datapath.Object {
	list := slices.DeleteFunc(ports, func(o datapath.Object) bool { return o.Kind() != datapath.KindPort })
	for _, f := range t.Flows {
		if f.Table() != pipeline.TableAffinity && keep(f) {
			list = append(list, f)
		}
	}
	for _, g := range t.Groups {
		list = append(list, g)
	}
	for _, m := range t.Meters {
		list = append(list, m)
	}
	slices.SortFunc(list, func(a, b datapath.Object) int { return a.Key().Compare(b.Key()) })
	return list
}

func (s *Switch) Dump() []datapath.Object {
	t := s.tables()
	list := s.objects(t, s.model.Dump(), func(f *openflow.Flow) bool { return openflow.OurCookie(f.Cookie()) })
	if len(t.Rounds) > 0 {
		for _, r := range t.Rounds {
			list = append(list, r)
		}
		datapath.SortObjects(list)
	}
	return list
}

func (s *Switch) DumpAll() []datapath.Object {
	return s.objects(s.tables(), s.model.DumpAll(), func(*openflow.Flow) bool { return true })
}

func (s *Switch) Foreign() []string {
	out := s.model.Foreign()
	for _, f := range s.tables().Flows {
		if !openflow.OurCookie(f.Cookie()) && f.Table() != pipeline.TableAffinity {
			out = append(out, "flow "+f.String())
		}
	}
	slices.Sort(out)
	return out
}

func (s *Switch) Flows() []*openflow.Flow {
	list := s.tables().Flows
	simovs.SortFlows(list)
	return list
}

func (s *Switch) DumpText() string {
	t := s.tables()
	simovs.SortFlows(t.Flows)
	slices.SortFunc(t.Groups, func(a, b *openflow.Group) int { return int(int64(a.ID()) - int64(b.ID())) })
	slices.SortFunc(t.Meters, func(a, b *openflow.Meter) int { return int(int64(a.ID) - int64(b.ID)) })
	var b strings.Builder
	for _, f := range t.Flows {
		b.WriteString(f.String() + "\n")
	}
	for _, g := range t.Groups {
		b.WriteString(g.String() + "\n")
	}
	for _, m := range t.Meters {
		b.WriteString(m.String() + "\n")
	}
	return b.String()
}

func (s *Switch) FlushConntrack(tuples []datapath.Tuple) int {
	s.Tick()
	if s.down {
		return 0
	}
	s.wait("conntrack flush", func(done func()) {
		s.of.FlushConntrack(tuples, func(err error) {
			s.reportError("conntrack flush", err)
			done()
		})
	})
	return len(tuples)
}

func (s *Switch) DumpConntrack(zones []uint16) (all []datapath.ConntrackEntry) {
	s.Tick()
	if s.down {
		return nil
	}
	s.wait("conntrack dump", func(done func()) {
		s.of.DumpConntrack(zones, func(e []datapath.ConntrackEntry, err error) {
			s.reportError("conntrack dump", err)
			all = e
			done()
		})
	})
	slices.SortFunc(all, func(a, b datapath.ConntrackEntry) int {
		return strings.Compare(fmt.Sprint(a),
			fmt.Sprint(b))
	})
	return all
}

// Connections returns the number of conntrack entries in all zones, including expired entries that OVS has not removed
// yet.
func (s *Switch) Connections() int {
	s.Tick()
	out := strings.TrimSpace(s.call("dpctl/ct-get-nconns"))
	n, err := strconv.Atoi(out)
	s.reportError("dpctl/ct-get-nconns", err)
	return n
}

func (s *Switch) ConntrackText() string {
	s.Tick()
	if s.down {
		return ""
	}
	lines := strings.Split(strings.TrimSpace(s.call("dpctl/dump-conntrack")), "\n")
	slices.Sort(lines)
	return strings.Join(lines, "\n") + "\n"
}

func (s *Switch) Ports() []*simovs.PortState { return s.model.Ports() }

func (s *Switch) PortByName(name string) *simovs.PortState { return s.model.PortByName(name) }

func (s *Switch) PortByNumber(n uint32) *simovs.PortState { return s.model.PortByNumber(n) }

func (s *Switch) DeviceChanged(name string) {
	s.model.DeviceChanged(name)
	s.syncPorts()
}

func (s *Switch) ReleaseLate() {
	s.model.ReleaseLate()
	s.syncPorts()
}

// Stop kills vswitchd.
func (s *Switch) Stop() {
	s.model.Stop()
	if s.down {
		return
	}
	s.down = true
	s.of.Close()
	s.reportError("kill", s.server.Kill())
	for _, p := range s.ports {
		p.close()
	}
}

func (s *Switch) Start() {
	if s.down {
		err := s.server.StartAgain()
		if err == nil {
			err = s.connect()
		}
		if err != nil {
			s.reportError("start", err)
			return
		}
		s.warped = s.cfg.Now()
		s.down = false
		for _, p := range s.ports {
			s.reportError("port "+p.name, p.open())
		}
		s.waitIdle()
	}
	s.model.Start()
	s.syncPorts()
}

func (s *Switch) Restart() {
	s.Stop()
	s.Start()
}

// SetTracer sets the tracer that receives the packets entering and leaving OVS. The steps inside OVS are not traced.
func (s *Switch) SetTracer(t packet.Tracer, node string) {
	s.tracer = t
	s.node = node
}

// Counters returns zeros, because real OVS does not have the counters of the simulator's switch model.
func (s *Switch) Counters() simovs.Counters { return simovs.Counters{} }

func (s *Switch) Receive(inPort uint32, p *packet.Packet) {
	st := s.model.PortByNumber(inPort)
	if st == nil || s.down {
		return
	}
	s.traceStep("in_port "+openflow.PortName(inPort)+" "+st.Name, p.String(), false)
	frames, err := s.marshalFrames(p)
	if err != nil {
		s.reportError("frame", err)
		return
	}
	s.inject(st.Name, frames...)
}

func (s *Switch) PacketOut(inPort uint32, p *packet.Packet, actions ...openflow.Action) error {
	if s.down {
		return nil
	}
	frames, err := s.marshalFrames(p)
	s.Tick()
	for i := 0; i < len(frames) && err == nil; i++ {
		err = s.of.PacketOut(inPort, actions, frames[i])
	}
	s.deliverOutput()
	return err
}

func (s *Switch) ReceiveTunnel(portNumber uint32, p *packet.Packet, tunSrc, tunDst netip.Addr, id uint64) {
	st := s.model.PortByNumber(portNumber)
	if st == nil || s.down {
		return
	}
	s.traceStep("in_port "+openflow.PortName(portNumber)+" "+st.Name, p.String(), false)
	frames, err := s.marshalFrames(p)
	s.setTunnelAddress(tunDst)
	for i := 0; i < len(frames) && err == nil; i++ {
		frames[i], err = encapsulate(st.Type, frames[i], tunSrc, tunDst, id)
	}
	if err != nil {
		s.reportError("tunnel frame", err)
		return
	}
	s.inject(physical, frames...)
}

// inject makes OVS receive frames on the named port, and delivers all resulting output to the simulator.
func (s *Switch) inject(name string, frames ...[]byte) {
	s.Tick()
	s.call("revalidator/purge") // drop cached flows, so that the latest changes apply
	for _, f := range frames {
		s.call("netdev-dummy/receive", name, hex.EncodeToString(f))
	}
	s.deliverOutput()
}

func (s *Switch) traceStep(where, text string, drop bool) {
	if s.tracer != nil {
		s.tracer.Step(packet.TraceStep{Node: s.node, Where: where, Text: text, Drop: drop})
	}
}

// Reset deletes all flows, groups, meters and conntrack entries. It keeps the ports.
func (s *Switch) Reset() {
	t := s.tables()
	var ops, meters []datapath.Op
	for _, f := range t.Flows {
		ops = append(ops, datapath.Op{Old: f})
	}
	for _, g := range t.Groups {
		ops = append(ops, datapath.Op{Old: g})
	}
	for _, m := range t.Meters {
		meters = append(meters, datapath.Op{Old: m})
	}
	if len(ops) > 0 {
		s.apply(datapath.StageBundle, ops)
	}
	if len(meters) > 0 {
		s.apply(datapath.StageMeterDelete, meters)
	}
	s.call("dpctl/flush-conntrack")
}
