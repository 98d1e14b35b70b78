package shell

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"towtank/agent/boundary"
)

// The flags in the binary encoding of a boundary.EgressConnection; see pack. The encoding consists of the flags byte,
// the protocol, the field Seconds, and then the address and port in each of the fields Pod, Server and As. Numbers are
// in network byte order.
const (
	packedReplied = 1 << iota
	packedClosing
	packedIPv6
)

// packedSize returns the size in bytes of one connection in the encoding of the function pack. addressSize is 4 for
// IPv4, and 16 for IPv6.
func packedSize(addressSize int) int { return 6 + 3*(addressSize+2) }

// pack appends the binary encoding of the given connections to the buffer b. All addresses of one connection must have
// the same IP family.
func pack(b []byte, list []boundary.EgressConnection) []byte {
	for i := range list {
		c := &list[i]
		from := 12
		var flags byte
		if c.Replied {
			flags |= packedReplied
		}
		if c.Closing {
			flags |= packedClosing
		}
		if c.As.Addr().Is6() {
			flags |= packedIPv6
			from = 0
		}
		b = binary.BigEndian.AppendUint32(append(b, flags, c.Proto), c.Seconds)
		for _, end := range []*netip.AddrPort{&c.Pod, &c.Server, &c.As} {
			address := end.Addr().As16()
			b = binary.BigEndian.AppendUint16(append(b, address[from:]...), end.Port())
		}
	}
	return b
}

// unpack decodes the output of pack. It fails if b is truncated, or has more than boundary.MaxHandoverConnections
// connections.
func unpack(b []byte) ([]boundary.EgressConnection, error) {
	list := make([]boundary.EgressConnection, 0, min(len(b)/packedSize(4), boundary.MaxHandoverConnections))
	for len(b) > 0 {
		size := 4
		if b[0]&packedIPv6 != 0 {
			size = 16
		}
		if len(b) < packedSize(size) || len(list) == boundary.MaxHandoverConnections {
			return nil, errors.New("the list of connections is cut off or too long")
		}
		c := boundary.EgressConnection{Replied: b[0]&packedReplied != 0, Closing: b[0]&packedClosing != 0, Proto: b[1],
			Seconds: binary.BigEndian.Uint32(b[2:])}
		b = b[6:]
		for _, end := range []*netip.AddrPort{&c.Pod, &c.Server, &c.As} {
			address, _ := netip.AddrFromSlice(b[:size]) // the size is valid
			*end, b = netip.AddrPortFrom(address, binary.BigEndian.Uint16(b[size:])), b[size+2:]
		}
		list = append(list, c)
	}
	return list, nil
}
