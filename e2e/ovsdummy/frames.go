package ovsdummy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/datapath/modes"
	"towtank/datapath/openflow"
	simovs "towtank/sim/ovs"
	"towtank/sim/packet"
)

// These describe the trailer that is appended to each frame sent to OVS: trailerMagic, followed by a packet ID. OVS
// passes the trailer on as padding. When the frame comes out of OVS, the ID identifies the original packet. The
// simulator's packet fields that have no wire format are then restored from that original.
const (
	trailerMagic = 0x746f7774 // "towt"
	trailerLen   = 12
)

// maxWireSize is the size of the largest IP packet that is sent to OVS, in bytes. It is below the MTU of the dummy
// ports even with tunnel headers. A larger packet is sent with this size, and gets its original size back when it comes
// out.
const maxWireSize = 1400

// marshalFrames converts the simulator's packet p to an Ethernet frame, or to two frames if p is fragmented. It
// remembers p, and appends a packet ID to each frame, so that unmarshalFrame can find p when the frame comes out of
// OVS.
func (s *Switch) marshalFrames(p *packet.Packet) ([][]byte, error) {
	small := *p
	small.Size = min(p.Size, maxWireSize)
	if p.Fragmented() {
		small.Size = maxWireSize
	}
	b, err := packet.Marshal(&small)
	if err != nil {
		return nil, err
	}
	s.nextPkt++
	s.sent[s.nextPkt] = p.Clone()
	list := [][]byte{b}
	if p.Fragmented() {
		list = packet.Fragments(b, uint32(s.nextPkt))
	}
	for i := range list {
		list[i] = binary.BigEndian.AppendUint32(list[i], trailerMagic)
		list[i] = binary.BigEndian.AppendUint64(list[i], s.nextPkt)
	}
	return list, nil
}

// unmarshalFrame parses a frame that came out of OVS. If the frame ends with a packet ID from marshalFrames, the
// payload, size and trace are restored from the original packet.
func (s *Switch) unmarshalFrame(b []byte) (*packet.Packet, error) {
	p, rest, err := packet.Unmarshal(b)
	if err != nil {
		return nil, err
	}
	p.Size = 0
	if p.Inner != nil {
		p.Inner.Size = 0
	}
	if len(rest) < trailerLen || binary.BigEndian.Uint32(rest) != trailerMagic {
		return p, nil // OVS generated this frame
	}
	if from := s.sent[binary.BigEndian.Uint64(rest[4:])]; from != nil {
		p.Payload = from.Payload
		p.Size = from.Size
		p.MaxFragment = from.MaxFragment
		p.Trace = from.Trace
		if p.Inner != nil && from.Inner != nil {
			p.Inner.Payload = from.Inner.Payload
			p.Inner.Size = from.Inner.Size
			p.Inner.Trace = from.Inner.Trace
			p.Inner.Inner = from.Inner.Inner
		}
	}
	return p, nil
}

// ErrParted means that OVS treated the fragments of one packet differently. The simulator cannot represent this,
// because it handles all fragments as a single packet. One cause is that a meter counts each fragment separately.
// Another is that only the first fragment has the port numbers that a select group hashes.
var ErrParted = errors.New("the fragments of a packet had different fates")

// reassemble joins the two fragments of a packet that come out of OVS. The argument exit names the port or tunnel
// through which packet p left.
//
// An unfragmented packet is returned unchanged. A first fragment is stored, and the result is nil. For the last
// fragment, the result is the whole packet, or ErrParted if the first fragment is missing or does not match.
func (s *Switch) reassemble(exit string, p *packet.Packet) (*packet.Packet, error) {
	switch p.Frag {
	case 0:
		return p, nil
	case 1:
		s.firstFragments[exit] = append(s.firstFragments[exit], p)
		return nil, nil
	}
	list := s.firstFragments[exit]
	if len(list) == 0 {
		return nil, fmt.Errorf("%w: only the last one left by %s: %s", ErrParted, exit, p)
	}
	first := list[0]
	s.firstFragments[exit] = list[1:]
	if header(first) != header(p) {
		return nil, fmt.Errorf("%w: by %s they left as %v and as %v", ErrParted, exit, header(first), header(p))
	}
	first.Frag = 0
	return first, nil
}

// header returns the header fields that all fragments of a packet should share. The fields differ between fragments
// only if OpenFlow flows or groups treated the fragments differently.
func header(p *packet.Packet) [7]any {
	return [...]any{p.EthSrc, p.EthDst, p.VLAN, p.Src, p.Dst, p.TOS, p.TTL}
}

// deliverOutput waits until OVS is idle, and passes all output frames and packet-ins to the simulator. OVS writes one
// frame per port in each iteration of its main loop. deliverOutput therefore keeps reading until several iterations in
// a row have produced no frame.
func (s *Switch) deliverOutput() {
	for more, mayRetry := true, true; more; {
		s.waitIdle()
		more = false
		for _, name := range slices.Sorted(maps.Keys(s.ports)) {
			p := s.ports[name]
			if p == nil {
				continue
			}
			list, err := p.readFrames()
			s.reportError("port "+name, err)
			for _, b := range list {
				more = true
				if name == physical {
					err = s.deliverTunnelFrame(b)
				} else {
					err = s.deliverFrame(p, b)
				}
				s.reportError("port "+name, err)
			}
		}
		if more {
			mayRetry = false
		} else if mayRetry { // wait once more before treating the packet as dropped
			mayRetry = false
			more = true
			time.Sleep(time.Millisecond) // OVS is another process, and does not signal that it is done
		}
	}
	s.wait("barrier", func(done func()) {
		s.of.Barrier(func(err error) {
			s.reportError("barrier", err)
			done()
		})
	})
	for {
		select {
		case in := <-s.packetIns:
			s.reportError("packet-in", s.packetIn(in))
			continue
		default:
		}
		break
	}
	clear(s.sent)
	for _, exit := range slices.Sorted(maps.Keys(s.firstFragments)) {
		if len(s.firstFragments[exit]) > 0 {
			s.reportError(exit, fmt.Errorf("%w: only the first one left: %s", ErrParted, s.firstFragments[exit][0]))
		}
	}
	clear(s.firstFragments)
}

func (s *Switch) deliverFrame(p *port, b []byte) error {
	out, err := s.unmarshalFrame(b)
	if err == nil {
		out, err = s.reassemble("port "+p.name, out)
	}
	if out == nil || err != nil {
		return err
	}
	s.traceStep("out_port "+openflow.PortName(p.number)+" "+p.name, out.String(), false)
	if s.cfg.Output != nil {
		s.cfg.Output(p.number, out)
	}
	return nil
}

func (s *Switch) packetIn(in *openflow.PacketIn) error {
	p, err := s.unmarshalFrame(in.Packet)
	if err != nil || p.Frag == 3 {
		return err
	}
	p.Frag = 0 // MaxFragment of the original packet records the fragmentation
	port := uint32(in.Get(openflow.InPort).Lo)
	s.traceStep("controller", p.String(), false)
	if s.cfg.PacketIn != nil {
		x := simovs.PacketIn{
			Packet: p, InPort: port, Userdata: in.Userdata, Cookie: in.Cookie, TableID: in.Table,
			CTState: uint32(in.Get(openflow.CTState).Lo), CTMark: uint32(in.Get(openflow.CTMark).Lo),
			CTZone: uint16(in.Get(openflow.CTZone).Lo), TunSrc: in.TunnelPeer(),
		}
		src := in.Get(openflow.CTNwSrc).Addr4()
		dst := in.Get(openflow.CTNwDst).Addr4()
		if p.Src.Is6() {
			src, dst = in.Get(openflow.CTIPv6Src).Addr6(), in.Get(openflow.CTIPv6Dst).Addr6()
		}
		x.CTSrc = netip.AddrPortFrom(src, uint16(in.Get(openflow.CTTpSrc).Lo))
		x.CTDst = netip.AddrPortFrom(dst, uint16(in.Get(openflow.CTTpDst).Lo))
		x.TunDst = in.Get(openflow.TunDst).Addr4()
		if x.TunDst.IsUnspecified() {
			x.TunDst = in.Get(openflow.TunIPv6Dst).Addr6()
		}
		for i := range 16 {
			x.Regs[i] = uint32(in.Get(openflow.Reg(i)).Lo)
		}
		s.cfg.PacketIn(x)
	}
	return nil
}

// These are the UDP ports of Geneve and VXLAN, and the lengths in bytes of the UDP header and the fixed tunnel header.
const (
	portGeneve = 6081
	portVXLAN  = 4789
	udpHeader  = 8
	tunHeader  = 8
)

// deliverTunnelFrame decapsulates a Geneve or VXLAN frame that left the underlay bridge, and passes the inner packet to
// the simulator. It ignores other frames.
func (s *Switch) deliverTunnelFrame(b []byte) error {
	outer, _, err := packet.Unmarshal(b)
	if err != nil {
		return err
	}
	if outer.Proto != packet.ProtoUDP || (outer.DstPort != portGeneve && outer.DstPort != portVXLAN) {
		return nil // ARP and neighbour discovery of the underlay
	}
	at := 14 + 20 + udpHeader
	if outer.EthType == packet.EthIPv6 {
		at += 20
	}
	if len(b) < at+tunHeader {
		return errors.New("a tunnel packet without a tunnel header")
	}
	h := b[at:]
	id := uint64(h[4])<<16 | uint64(h[5])<<8 | uint64(h[6])
	inner := h[tunHeader:]
	if outer.DstPort == portGeneve {
		options := int(h[0]&0x3f) * 4
		if len(inner) < options {
			return errors.New("a geneve packet ends in its options")
		}
		inner = inner[options:]
	}
	p, err := s.unmarshalFrame(inner)
	if err == nil {
		p, err = s.reassemble("the tunnel to "+outer.Dst.String(), p)
	}
	if p == nil || err != nil {
		return err
	}
	for _, st := range s.model.Ports() {
		if st.IsTunnel() && st.OFPort != 0 {
			where := "out_port " + openflow.PortName(st.OFPort) + " " + st.Name
			s.traceStep(where, p.String()+" to "+outer.Dst.String(), false)
			if s.cfg.Tunnel != nil {
				// no flow sets tun_src, so the node's address is used
				s.cfg.Tunnel(st, p, outer.Dst, netip.Addr{}, id)
			}
			return nil
		}
	}
	return errors.New("a tunnel packet left and there is no tunnel port")
}

// encapsulate wraps an Ethernet frame in a tunnel packet from address src to address dst. The argument kind is "geneve"
// or "vxlan", and id is the VNI.
func encapsulate(kind string, inner []byte, src, dst netip.Addr, id uint64) ([]byte, error) {
	outer := packet.Packet{
		EthSrc: neighbourMAC, EthDst: underlayMAC, Proto: packet.ProtoUDP, TTL: 64, SrcPort: 49152, DstPort: portGeneve,
	}
	head := []byte{0, 0, 0x65, 0x58, byte(id >> 16), byte(id >> 8), byte(id), 0}
	switch kind {
	case modes.TunnelGeneve:
	case modes.TunnelVXLAN:
		outer.DstPort = portVXLAN
		head = []byte{8, 0, 0, 0, byte(id >> 16), byte(id >> 8), byte(id), 0}
	default:
		return nil, fmt.Errorf("tunnels of type %s are not supported", kind)
	}
	outer.SetIPs(src, dst)
	return packet.MarshalData(&outer, append(head, inner...))
}
