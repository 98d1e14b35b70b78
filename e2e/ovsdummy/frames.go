package ovsdummy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/datapath/openflow"
	simovs "towtank/sim/ovs"
	"towtank/sim/packet"
)

// A frame carries after its end (where padding is, which OVS passes on) the number under which the packet is
// known here: what is not on a wire is taken from there when it comes out.
const (
	trailerMagic = 0x746f7774 // "towt"
	trailerLen   = 12
)

// maxWireSize is the largest IP packet that is put on the wire in full: with a tunnel's headers it is below the
// MTU of the dummy ports. One that says that it is larger is made so long, and comes out as large as it was.
const maxWireSize = 1400

// marshalFrames marshals a packet, with its number behind it. One that travels in fragments is made two.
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

// unmarshalFrame unmarshals a frame that came out.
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
		return p, nil // made by OVS itself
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

// ErrParted says that the fragments of a packet had different fates, which the world, where they are one packet, cannot
// express: a meter counts each, and a group's hash has the ports of the first.
var ErrParted = errors.New("the fragments of a packet had different fates")

// reassemble returns the packet whose fragments left by a way, once the last of them did; nil before that.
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

// header is what the fragments of a packet have in common, unless flows or groups treated them differently.
func header(p *packet.Packet) [7]any {
	return [...]any{p.EthSrc, p.EthDst, p.VLAN, p.Src, p.Dst, p.TOS, p.TTL}
}

// deliverOutput waits until OVS is idle, and hands out the frames of all ports and packet-ins. OVS writes one frame of
// a port in each round of its main loop: there are no more when none came during some rounds.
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
		} else if mayRetry { // before it is called lost, it gets a little more time
			mayRetry = false
			more = true
			time.Sleep(time.Millisecond) // OVS runs in another process, which does not say that it has nothing more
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
	p.Frag = 0 // the sender's packet says that it was fragmented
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

// UDP ports of tunnels, and the lengths of their headers.
const (
	portGeneve = 6081
	portVXLAN  = 4789
	udpHeader  = 8
	tunHeader  = 8
)

// deliverTunnelFrame takes an encapsulated frame off the underlay.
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
			s.traceStep("out_port "+openflow.PortName(st.OFPort)+" "+st.Name, p.String()+" to "+outer.Dst.String(), false)
			if s.cfg.Tunnel != nil {
				s.cfg.Tunnel(st, p, outer.Dst, netip.Addr{}, id) // no flow sets tun_src: the node's address
			}
			return nil
		}
	}
	return errors.New("a tunnel packet left and there is no tunnel port")
}

// encapsulate puts a frame into a tunnel packet from src to dst.
func encapsulate(kind string, inner []byte, src, dst netip.Addr, id uint64) ([]byte, error) {
	outer := packet.Packet{
		EthSrc: neighbourMAC, EthDst: underlayMAC, Proto: packet.ProtoUDP, TTL: 64, SrcPort: 49152, DstPort: portGeneve,
	}
	head := []byte{0, 0, 0x65, 0x58, byte(id >> 16), byte(id >> 8), byte(id), 0}
	switch kind {
	case "geneve":
	case "vxlan":
		outer.DstPort = portVXLAN
		head = []byte{8, 0, 0, 0, byte(id >> 16), byte(id >> 8), byte(id), 0}
	default:
		return nil, fmt.Errorf("tunnels of type %s are not supported", kind)
	}
	outer.SetIPs(src, dst)
	return packet.MarshalUDP(&outer, append(head, inner...))
}
