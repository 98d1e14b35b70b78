package ovs

import (
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"towtank/datapath"
	"towtank/datapath/modes"
	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// Config configures a Switch and connects it to its environment. All callbacks except Now are optional. The switch
// calls them synchronously from its methods.
type Config struct {
	// Name is the name of the bridge, and of its local port.
	Name string
	// Now is the (virtual) time. Required.
	Now func() time.Time
	// Datapath is "netdev" for the userspace datapath, which is the default, or "system" for the kernel datapath. In
	// userspace, pkt_mark does not cross ports. kernelct.go and flowcache.go describe the other differences.
	Datapath string
	// Output receives each frame that leaves through a non-tunnel port. It may keep and modify p.
	Output func(port uint32, p *packet.Packet)
	// Tunnel receives each frame that leaves through a tunnel port, with the outer addresses and the tunnel ID. src is
	// zero unless the port's local_ip option sets it, directly or from a flow.
	Tunnel func(port *PortState, p *packet.Packet, dst, src netip.Addr, id uint64)
	// PacketIn receives each packet that is sent to the OpenFlow controller.
	PacketIn func(PacketIn)
	// PortChanged is called when a port gets or loses its number, or its link goes up or down.
	PortChanged func(datapath.PortEvent)
	// Disconnected is called when the OpenFlow connection ends because a message was too long.
	Disconnected func(reason string)
	// Device reports whether the host has the named network device. A port of type "" gets no number while its device
	// is missing. If Device is nil, every device exists.
	Device func(name string) bool
	// ConntrackFull reports whether the kernel's conntrack table is full. If it is nil, the table is never full. The
	// userspace datapath has a separate table, and does not call it.
	ConntrackFull func() bool
	// Late injects a fault: if it returns true for a new port, the port gets no number until ReleaseLate is called.
	Late func(name string) bool
	// Numbers reserves OpenFlow port numbers by port name. A port's ofport_request takes precedence. A reserved number
	// is never assigned automatically to another port.
	Numbers map[string]uint32
	// PickBucket overrides the choice of a bucket in a select group. It returns an index among the n buckets that have
	// a non-zero weight. It is also called with groupID 0 when a move action reads dp_hash, and then picks one of n
	// values. If it is nil, buckets are chosen by hash and weight.
	PickBucket func(groupID uint32, n int, hash uint32) int
	// HashSeed varies the hashes of select groups.
	HashSeed uint64
	// Lost is called for a probe packet that leaves through no port, with p as it was at its last table lookup. It is
	// also called for any packet that is dropped because the switch is stopped.
	Lost func(p *packet.Packet, why packet.Event)
	// Charged, if set, is called when the action meter applies meter m to packet p, whether or not p passes.
	Charged func(p *packet.Packet, m openflow.Meter)
	// TableName returns the name of a table for traces. If it is nil, traces show only the table number.
	TableName func(table uint8) string
	// LocalMAC is the Ethernet address of the local port.
	LocalMAC packet.MAC
	// SCTPByAddress makes ct ignore SCTP ports, as the userspace datapath of OVS does: the ports neither distinguish
	// connections nor get translated. By default, SCTP ports are treated like UDP ports, as in the kernel.
	SCTPByAddress bool
	// MaxRecirculations limits how often a packet may re-enter the datapath. ct(table=…), computing dp_hash for a
	// select group, and tunnel decapsulation each count once. The default is 6, as in the userspace datapath of OVS 3.1
	// (MAX_RECIRC_DEPTH; later versions allow 8).
	MaxRecirculations int

	// LostAt, if set, is called after Config.Lost with the last flow that the packet has matched, if there is one.
	LostAt func(p *packet.Packet, last *openflow.Flow)
}

// PacketIn is a packet sent to the OpenFlow controller, with the metadata of an NXT_PACKET_IN2 message.
type PacketIn struct {
	Packet   *packet.Packet
	InPort   uint32
	Userdata []byte
	Cookie   uint64
	TableID  uint8
	Reason   string
	Regs     [16]uint32
	PktMark  uint32
	CTState  uint32
	CTMark   uint32
	CTZone   uint16
	TunID    uint64
	TunSrc   netip.Addr // zero if the packet did not come through a tunnel
	TunDst   netip.Addr
	// CTSrc and CTDst are the source and destination of the connection's original direction, if the packet is tracked.
	CTSrc, CTDst netip.AddrPort
}

// Counters counts the unusual packet outcomes of a Switch, such as drops by a meter or outputs to a missing port.
type Counters struct {
	TooDeep          uint64 // packets that exceeded a limit on resubmits or group nesting
	Recirculations   uint64 // recirculations over the limit
	NATExhausted     uint64 // no free tuple for a NAT
	Metered          uint64 // packets that a meter dropped
	Stopped          uint64 // packets that arrived while the switch was stopped
	ToMissingPort    uint64 // outputs to a port that is down or missing
	TunnelWithoutDst uint64 // outputs to a tunnel port without tun_dst
	// Unmodelled counts packets that real OVS may treat differently: packets with a second VLAN tag, packets of which a
	// meter dropped only some fragments, and packets that are rewritten between two passes through a NAT zone.
	Unmodelled uint64
}

// Switch is one simulated OVS bridge. It has no goroutines and no clock, and is not safe for concurrent use.
type Switch struct {
	onBucket func(*openflow.Bucket) // see OnBucket

	cfg    Config
	tables [openflow.MaxTable + 1]table
	groups map[uint32]*group
	meters map[uint32]*meter
	// groupUsers and meterUsers list the rules that refer to each group ID and meter ID. Deleting a group or meter also
	// deletes these rules.
	groupUsers    map[uint32][]*rule
	meterUsers    map[uint32]map[*rule]struct{}
	learnerCounts map[learnKey]int                // number of installed learn actions with delete_learned
	learned       map[learnKey]map[*rule]struct{} // rules that learn actions created
	ports         map[string]*PortState
	sortedPorts   []*PortState // sorted by name
	byNumber      map[uint32]*PortState
	ct            *conntrack
	cache         *flowCache // nil on the userspace datapath
	macs          map[macKey]macEntry
	timers        timers
	stopped       bool
	tracer        packet.Tracer
	traceStart    traceStart
	node          string
	muteTrace     bool // set after a meter drops the packet, to hide its remaining steps
	counters      Counters
	undo          []func() // steps that roll back the bundle in progress
	inBundle      bool     // a bundle is in progress
	peek          *peekLog // set between BeginPeek and EndPeek
}

// New returns a running switch that has only its local port.
func New(cfg Config) *Switch {
	if cfg.Datapath == "" {
		cfg.Datapath = modes.UserspaceDatapath
	}
	if cfg.MaxRecirculations == 0 {
		cfg.MaxRecirculations = 6
	}
	s := &Switch{cfg: cfg, ports: map[string]*PortState{}, byNumber: map[uint32]*PortState{}}
	local := &PortState{Name: cfg.Name, OFPort: openflow.PortLocal, Type: "internal", Up: true, MAC: cfg.LocalMAC}
	s.addPort(local)
	s.byNumber[openflow.PortLocal] = local
	s.resetMemory()
	if s.usesKernel() {
		s.cache = &flowCache{lastUsed: map[cacheKey]int64{}}
	}
	return s
}

// resetMemory discards the state that vswitchd keeps only in memory: flows, groups, meters, connections, learned MAC
// addresses and timers.
func (s *Switch) resetMemory() {
	for i := range s.tables {
		s.tables[i] = table{}
	}
	s.groups = map[uint32]*group{}
	s.meters = map[uint32]*meter{}
	s.groupUsers = map[uint32][]*rule{}
	s.meterUsers = map[uint32]map[*rule]struct{}{}
	s.learnerCounts = map[learnKey]int{}
	s.learned = map[learnKey]map[*rule]struct{}{}
	s.ct = newConntrack()
	s.macs = map[macKey]macEntry{}
	s.timers = timers{}
}

// Restart simulates a restart of vswitchd. Flows, groups and meters are lost, and so are connections on the userspace
// datapath. Ports are stored in OVSDB, so they remain and keep their OpenFlow port numbers. Ports that were waiting for
// a number get one, unless their device is missing or Config.Late delays them.
func (s *Switch) Restart() {
	s.Stop()
	s.Start()
}

// Stop kills vswitchd. Until Start is called, ApplyBundle and ApplyMeters return Unknown, and the userspace datapath
// drops every packet. The kernel datapath keeps its connections, and forwards by its cached flows until the first
// successful bundle after Start.
func (s *Switch) Stop() {
	s.stopped = true
	if s.usesKernel() {
		s.stopInKernel()
		return
	}
	s.resetMemory()
}

// Start starts vswitchd after Stop or PowerOff, and assigns numbers to the waiting ports where possible.
func (s *Switch) Start() {
	s.stopped = false
	s.refreshOFPorts()
}

// Counters returns the counts of unusual packet outcomes since the switch was created. It does not cover the packets
// that the kernel datapath handles by its cached flows after Stop.
func (s *Switch) Counters() Counters { return s.counters }

// SetTracer makes the switch report every step of every packet to t, labelled with the given node name. A nil t turns
// tracing off.
func (s *Switch) SetTracer(t packet.Tracer, node string) {
	s.tracer = t
	s.traceStart = traceStart{s.traceStart.generation + 1, s.ct.seq}
	s.node = node
}

// traceText adds a free-text step to the packet trace. The caller must check that a tracer is set.
func (s *Switch) traceText(where, text string, cookie uint64, drop bool) {
	if s.muteTrace {
		return
	}
	s.tracer.Step(packet.TraceStep{Node: s.node, Where: where, Text: text, Cookie: cookie, Drop: drop})
}

// traceEvent adds a typed event to the packet trace. The caller must check that a tracer is set.
func (s *Switch) traceEvent(where string, e packet.Event, cookie uint64, drop bool) {
	if s.muteTrace {
		return
	}
	step := packet.StepOf(s.node, where, e, drop)
	step.Cookie = cookie
	s.tracer.Step(step)
}

func (s *Switch) tableName(n uint8) string {
	w := "table " + strconv.Itoa(int(n))
	if s.cfg.TableName != nil {
		if name := s.cfg.TableName(n); name != "" {
			w += " " + name
		}
	}
	return w
}

func (s *Switch) now() int64 { return s.cfg.Now().UnixNano() }

// dropf records in the trace why a packet was dropped.
func (s *Switch) dropf(where string, cookie uint64, format string, args ...any) {
	if s.tracer != nil {
		s.traceText(where, fmt.Sprintf(format, args...), cookie, true)
	}
}

const (
	millisecond = int64(time.Millisecond)
	second      = int64(time.Second)
)
