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

// These constants limit the memory of one Joiner, and how long it keeps reading a TCP connection.
const (
	maxBuffers    = 64        // incomplete datagrams and open connections
	maxPieces     = 128       // out-of-order pieces in one buffer
	maxBytes      = 256 << 10 // in all buffers together
	streamTimeout = 2 * time.Minute
)

// fragmentTimeout is how long an incomplete datagram is kept. It is too short for a resolver to wrap around the 65,536
// IPv4 IDs. A short timeout is enough, because the switch forwards the fragments of a datagram only when it has all of
// them.
const fragmentTimeout = 500 * time.Millisecond

// Joiner reassembles DNS messages from the UDP fragments and TCP segments that one Pod receives from resolvers. The
// zero value is ready to use.
//
// It reads a TCP connection only if it has seen the handshake. A hostile Pod can make it mix the segments of two
// connections, so a message received over TCP must not be trusted until a Call has confirmed it.
//
// It combines fragments only if they have the same Packet.Sender. The endpoints of a resolver count their IPv4 IDs
// independently, so a Pod could otherwise get the start of one endpoint's reply combined with a TXT record from
// another. The UDP checksum would not reveal that, because the Pod can choose bytes that make it match.
type Joiner struct {
	buffers []*reassemblyBuffer // the oldest first
}

// reassemblyBuffer holds the bytes received so far for one fragmented datagram or one TCP connection.
type reassemblyBuffer struct {
	key     bufferKey
	expires time.Time
	// data has the contiguous bytes before position next that have not been consumed yet. outOfOrder has the pieces
	// after a gap, keyed by their position.
	data       []byte
	next       uint32
	outOfOrder map[uint32][]byte
	bytes      int // total size of data and outOfOrder
	// end is the position after the last byte. It is valid only if hasEnd is set.
	end    uint32
	hasEnd bool
}

type bufferKey struct {
	from, to netip.Addr
	sender   netip.Addr
	proto    uint8
	id       uint32 // the IP ID of a datagram, or the client port of a connection
}

// Add processes one packet and returns the DNS messages that are complete as a result.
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

// add stores a piece of a datagram or TCP stream, which belongs at the given byte position. If isFinal is set, the
// piece ends the datagram or stream. Contiguous bytes that were already received are not overwritten.
func (x *reassemblyBuffer) add(position uint32, piece []byte, isFinal bool) {
	if isFinal {
		x.end = position + uint32(len(piece))
		x.hasEnd = true
	}
	ahead := int(int32(position - x.next))
	switch {
	case ahead > 0 && len(piece) > len(x.outOfOrder[position]) && len(x.outOfOrder) < maxPieces:
		if x.outOfOrder == nil {
			x.outOfOrder = map[uint32][]byte{}
		}
		x.bytes += len(piece) - len(x.outOfOrder[position])
		x.outOfOrder[position] = append([]byte(nil), piece...)
	case ahead <= 0 && -ahead < len(piece):
		for _, b := range piece[-ahead:] {
			x.appendByte(b)
		}
		x.mergeOutOfOrder(position)
	}
}

func (x *reassemblyBuffer) appendByte(b byte) {
	x.data = append(x.data, b)
	x.next++
	x.bytes++
}

// mergeOutOfOrder moves buffered out-of-order pieces to the end of x.data once the gap before them has closed. It looks
// at the pieces that start between startPosition and x.next. Each piece advances x.next, which may make further pieces
// contiguous.
func (x *reassemblyBuffer) mergeOutOfOrder(startPosition uint32) {
	for at := startPosition; len(x.outOfOrder) > 0 && at != x.next+1; at++ {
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

// finish reports whether all bytes of the buffer x have arrived, and if so removes the buffer from the Joiner.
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

// trim drops the oldest reassembly buffers until the remaining buffers fit within maxBuffers and maxBytes.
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
