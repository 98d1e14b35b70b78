package ovs

import (
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// Config connects a switch to its world. All functions are optional but Now, and are called within calls of the switch.
type Config struct {
	// Name is the name of the bridge, and of its local port.
	Name string
	// Now is the (virtual) time. Required.
	Now func() time.Time
	// Datapath is "netdev" (the default: pkt_mark does not cross ports) or "system", the kernel's: see kernelct.go and
	// cache.go.
	Datapath string
	// Output gets a frame that leaves by an ordinary port, and may keep and change it.
	Output func(port uint32, p *packet.Packet)
	// Tunnel gets a frame that leaves by a tunnel port, with its outer addresses. src is zero if neither a flow nor
	// local_ip of the port sets it.
	Tunnel func(port *PortState, p *packet.Packet, dst, src netip.Addr, id uint64)
	// PacketIn gets a packet for the controller.
	PacketIn func(PacketIn)
	// PortChanged is called when a port gets or loses its number, or its link goes up or down.
	PortChanged func(datapath.PortEvent)
	// Disconnected is called when the OpenFlow connection ends because a message was too long.
	Disconnected func(reason string)
	// Device reports whether the host has a network device; nil: it has all. A port of type "" gets no number without
	// its device.
	Device func(name string) bool
	// ConntrackFull reports whether the kernel's conntrack table is full; nil: it never is. The userspace datapath has
	// a table of its own.
	ConntrackFull func() bool
	// Late reports whether a new port gets no number before ReleaseLate, which is a fault; nil: none.
	Late func(name string) bool
	// Numbers are those that ports of these names get, unless they request one. No other port gets them.
	Numbers map[string]uint32
	// PickBucket chooses among n live buckets of a select group, and as group 0 among the values of dp_hash that an
	// action reads; nil: by hash and weight.
	PickBucket func(groupID uint32, n int, hash uint32) int
	// HashSeed varies the hashes of select groups.
	HashSeed uint64
	// Lost, if set, is told of each packet of a probe that leaves by no port, with the addresses that it had last.
	Lost func(p *packet.Packet, why packet.Event)
	// TableName names a table in traces; nil: the number alone.
	TableName func(table uint8) string
	// LocalMAC is the Ethernet address of the local port.
	LocalMAC packet.MAC
	// SCTPByAddress makes ct ignore the ports of SCTP, as in the userspace datapath of OVS: it neither tells
	// connections apart by them nor translates them. By default they are treated like those of UDP, as in the kernel.
	SCTPByAddress bool
	// MaxRecirculations is how often a packet may go through the datapath again, for ct(table=…), for select groups,
	// and for a tunnel that it arrived in. 0 stands for 6, as in the userspace datapath of OVS 3.1 (MAX_RECIRC_DEPTH;
	// later versions have 8).
	MaxRecirculations int
}

// PacketIn is a packet for the controller, as NXT_PACKET_IN2 carries it.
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
	// CTSrc and CTDst are the original direction of the connection, if the packet is tracked.
	CTSrc, CTDst netip.AddrPort
}

// Counters count what a good pipeline never does. Invariants check that.
type Counters struct {
	TooDeep          uint64 // resubmits over the limits
	Recirculations   uint64 // recirculations over the limit
	NATExhausted     uint64 // no free tuple for a NAT
	Metered          uint64 // packets that a meter dropped
	Stopped          uint64 // packets that came while the switch was stopped
	ToMissingPort    uint64 // outputs to a port that is down or not there
	TunnelWithoutDst uint64 // outputs to a tunnel port without tun_dst
	// Unmodelled counts packets that real OVS may treat otherwise: packets with a second VLAN tag, fragments that a
	// meter has dropped in part, and packets that are rewritten between two passes through a zone that translates them.
	Unmodelled uint64
}

// Switch is one bridge. It has no goroutines and no clock of its own; calls must not overlap.
type Switch struct {
	onBucket func(*openflow.Bucket) // see OnBucket

	cfg    Config
	tables [openflow.MaxTable + 1]table
	groups map[uint32]*group
	meters map[uint32]*meter
	// groupUsers and meterUsers are the rules that use a group or a meter, and are deleted with it.
	groupUsers    map[uint32][]*rule
	meterUsers    map[uint32]map[*rule]struct{}
	learnerCounts map[learnKey]int                // how many learn actions with delete_learned there are
	learned       map[learnKey]map[*rule]struct{} // flows that learn actions made
	ports         map[string]*PortState
	sortedPorts   []*PortState // sorted
	byNumber      map[uint32]*PortState
	ct            *conntrack
	cache         *flowCache // nil in userspace
	macs          map[macKey]macEntry
	timers        timers
	stopped       bool
	tracer        packet.Tracer
	node          string
	muteTrace     bool // a meter has dropped the packet: the trace does not show what would become of it
	counters      Counters
	undo          []func() // takes back the changes of the bundle in progress
	inBundle      bool     // a bundle is in progress
	peek          *peekLog // set between BeginPeek and EndPeek
}

// New returns a switch with its local port and nothing else.
func New(cfg Config) *Switch {
	if cfg.Datapath == "" {
		cfg.Datapath = "netdev"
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

// resetMemory deletes everything that vswitchd has only in memory.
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

// Restart restarts vswitchd. Flows, groups, meters and, in userspace, connections are lost. Ports are in the
// database: they stay and keep their numbers, and one that had none gets one.
func (s *Switch) Restart() {
	s.Stop()
	s.Start()
}

// Stop kills vswitchd: every packet is dropped, and Apply answers Unknown, until Start. The kernel's datapath keeps its
// connections, and forwards by its cached flows until the first bundle after Start.
func (s *Switch) Stop() {
	s.stopped = true
	if s.usesKernel() {
		s.stopInKernel()
		return
	}
	s.resetMemory()
}

// Start starts vswitchd with an empty memory.
func (s *Switch) Start() {
	s.stopped = false
	s.refreshOFPorts()
}

// Stopped reports whether vswitchd is not running.
func (s *Switch) Stopped() bool { return s.stopped }

// Counters returns what was counted since New.
func (s *Switch) Counters() Counters { return s.counters }

// SetTracer has t told of every step of every packet; nil ends that. node is the name of the node in the trace.
func (s *Switch) SetTracer(t packet.Tracer, node string) {
	s.tracer = t
	s.node = node
}

func (s *Switch) traceText(where, text string, cookie uint64, drop bool) {
	if s.muteTrace {
		return
	}
	s.tracer.Step(packet.TraceStep{Node: s.node, Where: where, Text: text, Cookie: cookie, Drop: drop})
}

// traceEvent is step with a typed event.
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
