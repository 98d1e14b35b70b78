package packet

import "towtank/lib/checksum"

// firstFragmentSize is the number of data bytes in the first fragment that Fragments returns. Open vSwitch treats a
// first fragment as an attack if it is shorter than 1,200 bytes, or 1,280 bytes in IPv6 (ipf.c).
const firstFragmentSize = 1288

// Fragments splits the IP packet in the given Ethernet frame into two fragments, as its sender would, and returns their
// frames. id is the IP identification of both fragments. The packet must have no IPv6 extension headers, and more than
// 1,288 bytes after the IP header.
func Fragments(frame []byte, id uint32) [][]byte {
	return cutFrame(frame, id, firstFragmentSize, len(frame))
}

// FragmentsOf is like Fragments, but may return any number of fragments. The IP packet in each frame has at most mtu
// bytes.
func FragmentsOf(frame []byte, id uint32, mtu int) [][]byte {
	size := (mtu - ip6Header - fragHeader) &^ 7
	return cutFrame(frame, id, size, size)
}

// cutFrame fragments the IP packet in the given Ethernet frame, and returns the frames of the fragments. The first
// fragment has up to firstSize bytes of data, and each further fragment up to laterSize bytes.
func cutFrame(frame []byte, id uint32, firstSize, laterSize int) (fragments [][]byte) {
	head := ethHeader
	if be.Uint16(frame[12:]) == 0x8100 {
		head += vlanHeader
	}
	ip := frame[head:]
	size := ip4Header
	v6 := ip[0]>>4 == 6
	if v6 {
		size = ip6Header
	}
	data := ip[size:]
	cut := func(data []byte, offset int, more bool) []byte {
		b := append(append([]byte{}, frame[:head+size]...), data...)
		h := b[head:]
		if !v6 {
			word := uint16(offset / 8)
			if more {
				word |= moreFrags
			}
			be.PutUint16(h[2:], uint16(len(h)))
			be.PutUint16(h[4:], uint16(id))
			be.PutUint16(h[6:], word)
			be.PutUint16(h[10:], 0)
			be.PutUint16(h[10:], checksum.Sum(0).Add(h[:ip4Header]).Fold())
			return b
		}
		extra := []byte{h[6], 0, 0, 0, 0, 0, 0, 0}
		word := uint16(offset)
		if more {
			word |= 1
		}
		be.PutUint16(extra[2:], word)
		be.PutUint32(extra[4:], id)
		b = append(append(append([]byte{}, b[:head+size]...), extra...), data...)
		h = b[head:]
		h[6] = protoIPv6Fragment
		be.PutUint16(h[4:], uint16(len(h)-ip6Header))
		return b
	}
	for at, end := 0, firstSize; at < len(data); at, end = end, end+laterSize {
		fragments = append(fragments, cut(data[at:min(end, len(data))], at, end < len(data)))
	}
	return fragments
}
