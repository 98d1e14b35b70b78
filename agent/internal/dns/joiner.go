package dns

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"
)

// Packet is an IP packet, or a fragment of one.
type Packet struct {
	From, To netip.Addr
	Proto    uint8
	// Data is what follows the IP headers.
	Data []byte
	// ID, Offset and More describe a fragment. Offset is in bytes.
	ID     uint32
	Offset int
	More   bool
	// Sender is the source before NAT was undone: for a Service, an endpoint.
	Sender netip.Addr
}

const (
	protoTCP, protoUDP   = 6, 17
	tcpHeader, udpHeader = 20, 8
)

// The limits of one Joiner.
const (
	maxBuffers    = 64        // datagrams and connections
	maxPieces     = 128       // of one of them, that wait for an earlier piece
	maxBytes      = 256 << 10 // of all of them
	streamTimeout = 2 * time.Minute
)

// fragmentTimeout is too short for a resolver to use all 65,536 IDs of IPv4. It can be short because the switch passes on
// the fragments of a datagram only when it has all of them.
const fragmentTimeout = 500 * time.Millisecond

// Joiner joins the packets that one Pod receives from resolvers into messages. The zero value is ready.
//
// It reads a TCP connection from its first byte on. A hostile Pod can make it join the segments of two connections, so
// a message over TCP proves nothing until a Call has confirmed it.
//
// It joins only fragments of one sender. The endpoints of a resolver count their IPv4 IDs independently, so a Pod could
// otherwise have the beginning of one's answer joined with a TXT record from another. The checksum of UDP would not
// show that, because the Pod can choose bytes that make it fit.
type Joiner struct {
	buffers []*reassemblyBuffer // the oldest first
}

// reassemblyBuffer is a datagram or a connection, of which some bytes have arrived.
type reassemblyBuffer struct {
	key     bufferKey
	expires time.Time
	// data are the bytes before the position next that were not consumed. early are later pieces, by their position.
	data       []byte
	next       uint32
	outOfOrder map[uint32][]byte
	bytes      int // in data and early
	// end is the position at which it ends, if complete is set.
	end    uint32
	hasEnd bool
}

type bufferKey struct {
	from, to netip.Addr
	sender   netip.Addr
	proto    uint8
	id       uint32 // of a datagram; of a connection, the client's port
}

// Add returns the messages that a packet completes.
func (j *Joiner) Add(p Packet, now time.Time) (messages [][]byte) {
	j.drop(func(x *reassemblyBuffer) bool { return now.After(x.expires) })
	switch fragment := p.More || p.Offset > 0; {
	case p.Proto == protoUDP && fragment:
		messages = j.addFragment(p, now)
	case p.Proto == protoUDP:
		messages = messagesInDatagram(p.Data)
	case p.Proto == protoTCP:
		messages = j.addSegment(p, now)
	}
	j.trim()
	return messages
}

func messagesInDatagram(udp []byte) [][]byte {
	if len(udp) < udpHeader || binary.BigEndian.Uint16(udp) != Port {
		return nil
	}
	length := int(binary.BigEndian.Uint16(udp[4:]))
	if length < udpHeader || length > len(udp) {
		return nil
	}
	return [][]byte{udp[udpHeader:length]}
}

func (j *Joiner) addFragment(p Packet, now time.Time) [][]byte {
	k := bufferKey{p.From, p.To, p.Sender, p.Proto, p.ID}
	x := j.find(k)
	if x == nil {
		x = &reassemblyBuffer{key: k, expires: now.Add(fragmentTimeout)}
		j.buffers = append(j.buffers, x)
	}
	x.add(uint32(p.Offset), p.Data, !p.More)
	if !j.finish(x) {
		return nil
	}
	return messagesInDatagram(x.data)
}

func (j *Joiner) addSegment(p Packet, now time.Time) [][]byte {
	s, ok := p.Segment()
	if !ok {
		return nil
	}
	k := bufferKey{from: p.From, to: p.To, proto: p.Proto, id: uint32(s.To)}
	if s.Flags&(syn|rst) != 0 {
		j.drop(func(x *reassemblyBuffer) bool { return x.key == k })
	}
	if s.Flags&(syn|rst) == syn {
		s.Seq++
		j.buffers = append(j.buffers, &reassemblyBuffer{key: k, expires: now.Add(streamTimeout), next: s.Seq})
	}
	x := j.find(k)
	if x == nil {
		return nil
	}
	x.add(s.Seq, s.Data, s.Flags&fin != 0)
	j.finish(x)
	return x.messages()
}

// add takes a piece at a position. Bytes that have arrived before are kept as they are.
func (x *reassemblyBuffer) add(at uint32, piece []byte, last bool) {
	if last {
		x.end = at + uint32(len(piece))
		x.hasEnd = true
	}
	ahead := int(int32(at - x.next))
	switch {
	case ahead > 0 && len(piece) > len(x.outOfOrder[at]) && len(x.outOfOrder) < maxPieces:
		if x.outOfOrder == nil {
			x.outOfOrder = map[uint32][]byte{}
		}
		x.bytes += len(piece) - len(x.outOfOrder[at])
		x.outOfOrder[at] = append([]byte(nil), piece...)
	case ahead <= 0 && -ahead < len(piece):
		for _, b := range piece[-ahead:] {
			x.appendByte(b)
		}
		x.mergeOutOfOrder(at)
	}
}

func (x *reassemblyBuffer) appendByte(b byte) {
	x.data = append(x.data, b)
	x.next++
	x.bytes++
}

// mergeOutOfOrder adds the early pieces that begin between a position and next, which may grow meanwhile.
func (x *reassemblyBuffer) mergeOutOfOrder(from uint32) {
	for at := from; len(x.outOfOrder) > 0 && at != x.next+1; at++ {
		piece := x.outOfOrder[at]
		delete(x.outOfOrder, at)
		x.bytes -= len(piece)
		for _, b := range piece[min(len(piece), int(x.next-at)):] {
			x.appendByte(b)
		}
	}
}

func (j *Joiner) find(k bufferKey) *reassemblyBuffer {
	for _, x := range j.buffers {
		if x.key == k {
			return x
		}
	}
	return nil
}

// finish forgets a datagram or a connection if all of it has arrived, and reports whether it has.
func (j *Joiner) finish(x *reassemblyBuffer) bool {
	if !x.hasEnd || x.next != x.end {
		return false
	}
	j.drop(func(y *reassemblyBuffer) bool { return y == x })
	return true
}

func (j *Joiner) drop(unwanted func(*reassemblyBuffer) bool) {
	j.buffers = slices.DeleteFunc(j.buffers, unwanted)
}

// trim forgets the oldest datagrams and connections that exceed the limits.
func (j *Joiner) trim() {
	bytes := 0
	for i, x := range slices.Backward(j.buffers) {
		bytes += x.bytes
		if bytes > maxBytes || len(j.buffers)-i > maxBuffers {
			j.buffers = slices.Delete(j.buffers, 0, i+1)
			return
		}
	}
}
