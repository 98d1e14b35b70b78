package ovs

import (
	"fmt"
	"net/netip"

	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// These are the limits of OVS for one pass of a packet through the tables: the nesting depth of resubmit actions, and
// their total number (ofproto-dpif-xlate.c: MAX_DEPTH, MAX_RESUBMITS). Only resubmits to the same or an earlier table
// add to the depth.
const (
	maxDepth     = 64
	maxResubmits = maxDepth * maxDepth
)

// packetRun holds the state of one packet as it passes through the flow tables. When a ct action recirculates the
// packet, the recirculated packet gets a copy of this state.
type packetRun struct {
	s            *Switch
	pkt          *packet.Packet // the packet as it arrived; never modified
	k            key            // the current header fields and metadata
	inner        *packet.Packet // the embedded packet of an ICMP error after NAT; overrides pkt.Inner
	ct           ctMeta
	depth        int
	resubmits    int
	groupDepth   int
	recircs      int // number of datapath passes before the current pass
	aborted      bool
	pendingFlows []pendingFlow // flows learned in this pass, which endPass installs
	outerDst     netip.Addr    // the outer destination, if the packet arrived through a tunnel
	outcome      *packetOutcome
}

// packetOutcome records what happened to a packet, such as whether it was sent or dropped. The original packet and its
// recirculated copies share one packetOutcome.
type packetOutcome struct {
	metered    bool  // a meter has dropped the packet in the present pass through the datapath
	sent       int   // number of frames sent to a port or to the controller
	dropTraced bool  // the trace already has a reason for a drop
	dropRule   *rule // the last matched flow without actions; it counts as the drop only if nothing was sent
	// These fields serve Config.Lost: the number of frames sent to the controller, the event of the meter that dropped
	// the packet, and the packet's fields at its last table lookup.
	toController int
	meterDrop    packet.Event
	lastKey      key
	lastFlow     *openflow.Flow // the last flow that the packet has matched
}

// Receive handles a frame that arrives at a port.
func (s *Switch) Receive(inPort uint32, p *packet.Packet) {
	r, ok := s.admit(inPort, p)
	if !ok {
		return
	}
	r.start()
}

// ReceiveTunnel handles a frame that arrived in a tunnel and was decapsulated.
func (s *Switch) ReceiveTunnel(port uint32, p *packet.Packet, tunSrc, tunDst netip.Addr, tunID uint64) {
	r, ok := s.admit(port, p)
	if !ok {
		return
	}
	r.recircs = 1 // decapsulation was the first pass through the datapath
	r.k[wTunID] = tunID
	r.outerDst = tunDst
	if tunSrc.Is6() || tunDst.Is6() {
		r.k.setVal(openflow.TunIPv6Src, openflow.AddrValue(tunSrc))
		r.k.setVal(openflow.TunIPv6Dst, openflow.AddrValue(tunDst))
	} else {
		r.k[wTunIPv4] = ipv4Bits(tunSrc)<<32 | ipv4Bits(tunDst)
	}
	r.start()
}

// PacketOut runs actions on a packet that the controller injects, as if the packet had arrived at inPort.
func (s *Switch) PacketOut(inPort uint32, p *packet.Packet, actions ...openflow.Action) error {
	if err := s.checkActions(actions, false); err != nil {
		return fmt.Errorf("packet-out: %w", err)
	}
	if s.stopped {
		return fmt.Errorf("packet-out: %w", errNotConnected)
	}
	s.Tick()
	r := s.newRun(inPort, p)
	if s.tracer != nil {
		s.traceText("packet-out", openflow.ActionsText(actions), 0, false)
	}
	next := r.actions(actions, nil, 0)
	if next >= 0 {
		r.lookup(uint8(next))
	}
	r.finish()
	return nil
}

// admit returns the processing state for a frame that arrives at inPort. It returns false if the frame is dropped,
// because the switch is stopped or the port is missing or down.
func (s *Switch) admit(inPort uint32, p *packet.Packet) (*packetRun, bool) {
	s = s.forwarder()
	if s.stopped {
		s.counters.Stopped++
		if s.cfg.Lost != nil {
			s.cfg.Lost(p, packet.SwitchDown{})
		}
		s.dropf("in_port "+openflow.PortName(inPort), 0, "the switch is not running")
		return nil, false
	}
	s.Tick()
	st := s.byNumber[inPort]
	if st == nil || !st.Up {
		s.dropf("in_port "+openflow.PortName(inPort), 0, "no such port, or it is down")
		return nil, false
	}
	if s.tracer != nil {
		s.traceText("in_port "+openflow.PortName(inPort)+" "+st.Name, p.String(), 0, false)
	}
	return s.newRun(inPort, p), true
}

func (s *Switch) newRun(inPort uint32, p *packet.Packet) *packetRun {
	r := &packetRun{s: s, pkt: p, outcome: &packetOutcome{}}
	r.k.extract(p)
	r.k.setInPort(inPort)
	if s.usesKernel() {
		r.k.setNum(openflow.PktMark, uint64(p.Mark))
		r.k[wCT] = uint64(p.CTState)<<32 | uint64(p.CTMark)
	}
	r.outcome.lastKey = r.k
	return r
}

func (r *packetRun) start() {
	if r.checkFlowCache() {
		r.lookup(0)
	}
	r.finish()
}

// finish completes the processing of the packet. It installs any learned flows, and reports a lost probe packet to
// Config.Lost. If nothing was sent and the packet trace has no drop reason yet, finish adds the reason to the trace.
func (r *packetRun) finish() {
	r.endPass()
	r.s.muteTrace = false
	r.reportLoss()
	if r.s.tracer == nil || r.outcome.sent > 0 || r.outcome.dropTraced {
		return
	}
	if dropRule := r.outcome.dropRule; dropRule != nil {
		r.s.traceEvent(r.s.tableName(dropRule.flow.Table()), packet.FlowDropped{}, dropRule.flow.Cookie(), true)
		return
	}
	r.s.traceEvent("end", packet.NoOutput{}, 0, true)
}

// reportLoss calls Config.Lost if no copy of the packet has left through a port. It only reports packets that belong to
// a simulated connectivity probe, which have a non-zero Trace field.
func (r *packetRun) reportLoss() {
	if r.s.cfg.Lost == nil || r.pkt.Trace == 0 || r.outcome.sent > r.outcome.toController {
		return
	}
	why := r.outcome.meterDrop
	if why == nil {
		why = packet.NoOutput{}
	}
	r.k = r.outcome.lastKey
	p := r.packet()
	r.s.cfg.Lost(p, why)
	if lostAt := r.s.cfg.LostAt; lostAt != nil && r.outcome.lastFlow != nil {
		lostAt(p, r.outcome.lastFlow)
	}
}

// drop records in the trace why this copy of the packet was dropped.
func (r *packetRun) drop(where string, cookie uint64, format string, args ...any) {
	if r.s.tracer != nil {
		r.outcome.dropTraced = true
		r.s.traceText(where, fmt.Sprintf(format, args...), cookie, true)
	}
}

// abort stops processing a packet that has exceeded a limit on resubmits or group nesting. It counts and traces the
// drop.
func (r *packetRun) abort(table uint8, rl *rule, format string, args ...any) {
	r.aborted = true
	r.s.counters.TooDeep++
	r.drop(r.s.tableName(table), cookieOf(rl), format, args...)
}

func cookieOf(r *rule) uint64 {
	if r == nil {
		return 0
	}
	return r.flow.Cookie()
}

// match returns the rule that the packet matches in table t, or nil.
//
// If the packet is a fragment, its transport ports are treated as zero, even in the first fragment. The conntrack ports
// (ct_tp_src, ct_tp_dst) are also treated as zero, except in the first fragment. A packet that stands for all its
// fragments follows the later ones, unless the first is dropped, which loses the whole packet.
func (r *packetRun) match(t uint8) *rule {
	if !r.k.isFragment() {
		return r.s.tables[t].lookup(&r.k)
	}
	k := r.k
	k[wL4] &= 0xffffffff
	if r.pkt.Frag == 1 || r.pkt.Fragmented() {
		first := r.s.tables[t].lookup(&k)
		if r.pkt.Frag == 1 || (first != nil && len(first.flow.Actions()) == 0) {
			return first
		}
	}
	k[wCTL4] &= 0xffffffff
	return r.s.tables[t].lookup(&k)
}

// lookup finds the matching flow in table t and runs its actions. It follows goto_table until the pipeline ends.
func (r *packetRun) lookup(t uint8) {
	s := r.s
	r.outcome.lastKey = r.k
	for {
		rl := r.match(t)
		if rl == nil {
			if s.tracer != nil {
				s.traceEvent(s.tableName(t), packet.Missed{}, 0, false)
			}
			return
		}
		s.countMatch(rl)
		r.outcome.lastFlow = rl.flow
		if s.tracer != nil {
			s.traceLearnedFlow(rl)
			s.traceEvent(s.tableName(t), packet.Matched{Flow: rl.flow}, rl.flow.Cookie(), false)
			if len(rl.flow.Actions()) == 0 {
				r.outcome.dropRule = rl
			}
		}
		next := r.actions(rl.flow.Actions(), rl, t)
		if next < 0 || r.aborted {
			return
		}
		t = uint8(next)
	}
}

// actions runs a list of actions on the packet. The list belongs to rule rl in table t, and the rule is nil for a
// packet-out. The result is the target table if a goto_table action is reached, and otherwise -1.
func (r *packetRun) actions(list []openflow.Action, rl *rule, t uint8) (next int) {
	for _, a := range list {
		if r.aborted {
			return -1
		}
		switch a := a.(type) {
		case openflow.SetFieldAction:
			r.k.set(a.Field, a.Value, a.Mask)
			if a.Field == openflow.VLANVID { // the frame has a tag now
				r.k[wEthSrc] |= 0x1000
			}
		case openflow.MoveAction:
			r.k.setRange(a.Dst, r.readField(a.Src))
		case openflow.GotoAction:
			return int(a.Table)
		case openflow.ResubmitAction:
			r.resubmit(a, rl, t)
		case openflow.OutputAction:
			r.output(a.Port, rl, t)
		case openflow.OutputRegAction:
			r.output(portNumber(uint16(r.k.get(a.Src).Lo)), rl, t)
		case openflow.GroupAction:
			r.group(a.ID, rl, t)
		case openflow.CT:
			r.executeCT(a, rl, t)
		case openflow.CTClearAction:
			r.clearCT()
		case openflow.Learn:
			r.learn(a, rl, t)
		case openflow.DecTTLAction:
			if !r.decTTL(rl, t) {
				return -1
			}
		case openflow.MeterAction:
			r.meter(a.ID, rl, t)
		case openflow.Controller:
			r.controller(a, rl, t)
		case openflow.PushVLANAction:
			if r.k[wEthSrc]&0x1000 != 0 {
				r.s.counters.Unmodelled++
				r.drop(r.s.tableName(t), cookieOf(rl), "push_vlan on a frame with a tag: a second tag is not modelled")
				r.aborted = true
				return -1
			}
			r.k[wEthSrc] = r.k[wEthSrc]&^0xffff | 0x1000
		case openflow.PopVLANAction:
			r.k[wEthSrc] &^= 0xffff
		}
	}
	return -1
}

func (r *packetRun) resubmit(a openflow.ResubmitAction, rl *rule, t uint8) {
	to := a.Table
	if to == 255 {
		to = t
	}
	if to > openflow.MaxTable {
		return
	}
	r.resubmits++
	if r.resubmits > maxResubmits {
		r.abort(t, rl, "over %d resubmits", maxResubmits)
		return
	}
	if to <= t {
		if r.depth >= maxDepth {
			r.abort(t, rl, "over %d resubmits deep", maxDepth)
			return
		}
		r.depth++
		defer func() { r.depth-- }()
	}
	if !a.SetPort || a.InPort == openflow.PortInPort {
		r.lookup(to)
		return
	}
	// With resubmit(PORT,TABLE) only this one lookup sees the other port.
	port := r.k.inPort()
	r.k.setInPort(a.InPort)
	found := r.match(to)
	r.k.setInPort(port)
	if found == nil {
		return
	}
	r.s.countMatch(found)
	r.outcome.lastFlow = found.flow
	if r.s.tracer != nil {
		r.s.traceEvent(r.s.tableName(to), packet.Matched{Flow: found.flow}, found.flow.Cookie(), false)
	}
	if next := r.actions(found.flow.Actions(), found, to); next >= 0 {
		r.lookup(uint8(next))
	}
}

// recirculate reports whether the packet may re-enter the datapath. The result is false if a meter has dropped the
// packet. Otherwise recirculate ends the current pass through the tables, and checks the recirculation limit. A false
// result drops only the recirculated copy, and does not abort the remaining actions.
func (r *packetRun) recirculate(t uint8, rl *rule) bool {
	if r.outcome.metered {
		return false
	}
	r.endPass()
	return r.checkRecircLimit(t, rl)
}

// checkRecircLimit reports whether the packet may recirculate once more. If not, it counts and traces the drop.
func (r *packetRun) checkRecircLimit(t uint8, rl *rule) bool {
	if r.recircs >= r.s.cfg.MaxRecirculations {
		r.s.counters.Recirculations++
		r.drop(r.s.tableName(t), cookieOf(rl), "over %d recirculations", r.s.cfg.MaxRecirculations)
		return false
	}
	return true
}

func (r *packetRun) decTTL(rl *rule, t uint8) bool {
	if !r.k.isIP() {
		return true // only in a bucket: a flow with dec_ttl must match ip
	}
	ttl := uint8(r.k[wIP] >> 24)
	if ttl <= 1 {
		r.drop(r.s.tableName(t), cookieOf(rl), "dec_ttl: the TTL is %d", ttl)
		return false // only this list of actions ends
	}
	r.k[wIP] -= 1 << 24
	return true
}

// meter applies the meter with the given ID to the packet. If the packet exceeds the rate, all later outputs of this
// copy of the packet are suppressed. Later learn actions still run, because OVS runs them while it translates the flow,
// before the datapath applies the meter.
func (r *packetRun) meter(id uint32, rl *rule, t uint8) {
	m := r.s.meters[id]
	if r.outcome.metered || m == nil {
		return
	}
	if r.s.cfg.Charged != nil {
		r.s.cfg.Charged(r.pkt, *m.m)
	}
	if r.meterAllows(m) {
		return
	}
	r.s.counters.Metered++
	r.outcome.meterDrop = packet.Metered{Meter: *m.m}
	if r.s.tracer != nil {
		r.outcome.dropTraced = true
		r.s.traceEvent(r.s.tableName(t), r.outcome.meterDrop, cookieOf(rl), true)
	}
	r.outcome.metered = true
	r.s.muteTrace = true
}

// meterAllows charges the packet to meter m, and reports whether the packet is within the meter's rate. Each fragment
// is charged separately. If any fragment is dropped, the whole packet is dropped.
func (r *packetRun) meterAllows(m *meter) bool {
	n := 1
	size := frameSize(r.pkt)
	if r.k.isFragment() && r.pkt.Fragmented() {
		n = (r.pkt.Size + r.pkt.MaxFragment - 1) / r.pkt.MaxFragment
	}
	for i := range n {
		if !r.s.meterAllows(m, size/n) {
			if i > 0 { // in real OVS, the earlier fragments may wait in conntrack and continue 15 s later
				r.s.counters.Unmodelled++
			}
			return false
		}
	}
	return true
}

// frameSize returns p.Size plus the length of the Ethernet header, in bytes, but at least the minimum frame size.
func frameSize(p *packet.Packet) int {
	const header, minFrame = 14, 60
	return max(p.Size+header, minFrame)
}

// packet returns a copy of the packet with the changes that actions have made so far, ready for output.
func (r *packetRun) packet() *packet.Packet {
	p := *r.pkt
	r.k.writeTo(&p)
	if r.inner != nil {
		p.Inner = r.inner
	}
	if p.Inner != nil {
		p.Inner = p.Inner.Clone()
	}
	p.Mark = 0
	p.CTState = 0
	p.CTMark = 0
	if r.s.usesKernel() {
		p.Mark = uint32(r.k.num(openflow.PktMark))
	}
	return &p
}

func (r *packetRun) controller(a openflow.Controller, rl *rule, t uint8) {
	s := r.s
	if r.outcome.metered || s.isFrozen() {
		return
	}
	if m := s.meters[a.MeterID]; a.MeterID != 0 && m != nil && !r.meterAllows(m) {
		s.counters.Metered++
		r.outcome.meterDrop = packet.Unreported{Table: t, Meter: a.MeterID}
		if s.tracer != nil {
			r.outcome.dropTraced = true
			s.traceEvent(s.tableName(t), r.outcome.meterDrop, cookieOf(rl), true)
		}
		return
	}
	r.outcome.sent++
	r.outcome.toController++
	in := PacketIn{
		Packet: r.packet(), InPort: r.k.inPort(), Userdata: a.Userdata, Cookie: cookieOf(rl), TableID: t,
		Reason:  a.Reason,
		PktMark: uint32(r.k.num(openflow.PktMark)), CTState: uint32(r.k.num(openflow.CTState)),
		CTMark: uint32(r.k.num(openflow.CTMark)),
		CTZone: uint16(r.k.num(openflow.CTZone)), TunID: r.k[wTunID],
	}
	if s.usesKernel() && !r.k.isFragment() {
		in.Packet.MaxFragment = 0 // ct has reassembled the packet
	}
	if in.Reason == "" {
		in.Reason = "action"
	}
	in.TunSrc = optionAddr("", uint32(r.k[wTunIPv4]>>32), r.k.val(openflow.TunIPv6Src))
	in.TunDst = optionAddr("", uint32(r.k[wTunIPv4]), r.k.val(openflow.TunIPv6Dst))
	src := r.k.val(openflow.CTNwSrc).Addr4()
	dst := r.k.val(openflow.CTNwDst).Addr4()
	if in.Packet.EthType == packet.EthIPv6 {
		src, dst = r.k.val(openflow.CTIPv6Src).Addr6(), r.k.val(openflow.CTIPv6Dst).Addr6()
	}
	in.CTSrc = netip.AddrPortFrom(src, uint16(r.k.num(openflow.CTTpSrc)))
	in.CTDst = netip.AddrPortFrom(dst, uint16(r.k.num(openflow.CTTpDst)))
	for i := range in.Regs {
		in.Regs[i] = uint32(r.k.num(openflow.Reg(i)))
	}
	if s.tracer != nil {
		s.traceText(s.tableName(t), "packet-in: "+in.Packet.String(), cookieOf(rl), false)
	}
	if s.cfg.PacketIn != nil {
		s.cfg.PacketIn(in)
	}
}

// output runs an output action. port is an ordinary port, or a reserved port such as NORMAL or IN_PORT.
func (r *packetRun) output(port uint32, rl *rule, t uint8) {
	switch port {
	case openflow.PortInPort:
		r.emit(r.k.inPort(), rl, t, "IN_PORT ")
		return
	case openflow.PortNormal:
		r.normal(rl, t)
		return
	case openflow.PortFlood, openflow.PortAll:
		for _, st := range r.s.Ports() {
			if st.OFPort != 0 && st.Up && st.OFPort != r.k.inPort() {
				r.emit(st.OFPort, rl, t, "FLOOD ")
			}
		}
		return
	case openflow.PortController:
		r.controller(openflow.Controller{}, rl, t)
		return
	}
	if port == r.k.inPort() {
		r.drop(r.s.tableName(t), cookieOf(rl), "output to port %s: it is where the packet came from",
			openflow.PortName(port))
		return
	}
	r.emit(port, rl, t, "")
}

// byNormal is the prefix that marks an output in the packet trace as caused by the NORMAL action.
const byNormal = "NORMAL "

// emit sends the packet out of one port, which may be a tunnel. If an output to a reserved port led here, tracePrefix
// is that port's name for the packet trace, such as "FLOOD ". For a direct output, tracePrefix is empty.
func (r *packetRun) emit(port uint32, rl *rule, t uint8, tracePrefix string) {
	s := r.s
	if r.outcome.metered {
		return
	}
	st := s.byNumber[port]
	if st == nil || !st.Up {
		s.counters.ToMissingPort++
		r.drop(s.tableName(t), cookieOf(rl), "output %sto port %s: there is no such port, or it is down", tracePrefix,
			openflow.PortName(port))
		return
	}
	if st.IsTunnel() {
		dst, src, id := s.tunnelHeader(st, &r.k)
		if !dst.IsValid() {
			s.counters.TunnelWithoutDst++
			r.drop(s.tableName(t), cookieOf(rl), "output %sto tunnel port %d %s: tun_dst is not set", tracePrefix, port,
				st.Name)
			return
		}
		if dst == r.outerDst {
			// OVS does not tunnel to its own address, and does not restore the source that it has cleared for the port.
			r.k.setVal(openflow.TunSrc, openflow.Value{})
			r.k.setVal(openflow.TunIPv6Src, openflow.Value{})
			r.drop(s.tableName(t), cookieOf(rl), "output %sto tunnel port %d %s: %s is the node's own address",
				tracePrefix, port, st.Name, dst)
			return
		}
		p := r.packet()
		r.outcome.sent++
		if s.tracer != nil {
			text := fmt.Sprintf("output %sto tunnel port %d %s to %s id %#x: %s",
				tracePrefix, port, st.Name, dst, id, p)
			s.traceText(s.tableName(t), text, cookieOf(rl), false)
		}
		if s.cfg.Tunnel != nil {
			s.cfg.Tunnel(st, p, dst, src, id)
		}
		return
	}
	p := r.packet()
	r.outcome.sent++
	if s.tracer != nil {
		to := openflow.PortName(port) + " " + st.Name
		if tracePrefix == byNormal {
			s.traceEvent(s.tableName(t), packet.Switched{Port: to, Frame: p.String()}, cookieOf(rl), false)
		} else {
			s.traceText(s.tableName(t), fmt.Sprintf("output %sto port %s: %s", tracePrefix, to, p), cookieOf(rl), false)
		}
	}
	if s.cfg.Output != nil {
		s.cfg.Output(port, p)
	}
}
