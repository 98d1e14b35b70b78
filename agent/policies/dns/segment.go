package dns

import (
	"encoding/binary"
	"math"
	"net/netip"

	"towtank/lib/checksum"
)

// The bits in the flags byte of a TCP header.
const (
	fin = 1 << iota
	syn
	rst
	psh
	ack
)

// Segment is a segment of TCP, without its options.
type Segment struct {
	From, To uint16
	Seq, Ack uint32
	Flags    byte
	Data     []byte
}

// Segment parses the TCP segment in p. It returns false unless p is an unfragmented TCP packet from port 53.
func (p Packet) Segment() (Segment, bool) {
	be := binary.BigEndian
	tcp := p.Data
	if p.Proto != protoTCP || p.More || p.Offset > 0 || len(tcp) < tcpHeader || be.Uint16(tcp) != Port {
		return Segment{}, false
	}
	header := int(tcp[12]>>4) * 4
	if header < tcpHeader || header > len(tcp) {
		return Segment{}, false
	}
	return Segment{From: Port, To: be.Uint16(tcp[2:]), Seq: be.Uint32(tcp[4:]), Ack: be.Uint32(tcp[8:]),
		Flags: tcp[13], Data: tcp[header:]}, true
}

// Packet returns the IP packet that carries the TCP segment s between the given source and destination addresses.
func (s Segment) Packet(from, to netip.Addr) Packet {
	be := binary.BigEndian
	tcp := append(make([]byte, tcpHeader), s.Data...)
	be.PutUint16(tcp, s.From)
	be.PutUint16(tcp[2:], s.To)
	be.PutUint32(tcp[4:], s.Seq)
	be.PutUint32(tcp[8:], s.Ack)
	tcp[12] = tcpHeader / 4 << 4
	tcp[13] = s.Flags
	be.PutUint16(tcp[14:], math.MaxUint16) // the window
	be.PutUint16(tcp[16:], checksum.Pseudo(from, to, protoTCP, len(tcp)).Add(tcp).Fold())
	return Packet{From: from, To: to, Proto: protoTCP, Data: tcp}
}

// withLengthPrefix prepends the two-byte length that DNS over TCP requires.
func withLengthPrefix(message []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)
}

// messages removes the complete length-prefixed DNS messages from the start of the buffer, and returns them.
func (x *reassemblyBuffer) messages() (list [][]byte) {
	for len(x.data) >= 2 {
		end := 2 + int(binary.BigEndian.Uint16(x.data))
		if len(x.data) < end {
			break
		}
		list = append(list, x.data[2:end])
		x.data = x.data[end:]
		x.bytes -= end
	}
	return list
}
