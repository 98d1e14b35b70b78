package ovs

import (
	"bufio"
	"encoding/binary"
)

// skipOverlong discards the next OpenFlow message in the reader if it is a packet-in of more than 65,535 bytes. The
// argument header is the message's header, which the caller has peeked at but not consumed.
//
// The kernel reassembles datagrams of nearly that size, and Open vSwitch sends them whole, with added metadata. The
// 16-bit length in the header then wraps around. If such messages were not skipped, any Pod could break the agent's
// connection to the switch.
func skipOverlong(r *bufio.Reader, header []byte) (skipped bool, err error) {
	const (
		experimenter, nicira, packetIn2, packetProperty = 4, 0x2320, 30, 0
		firstProperty                                   = 16 // its offset
	)
	be := binary.BigEndian
	length := int(be.Uint16(header[2:]))
	if header[1] != experimenter {
		return false, nil
	}
	b, err := r.Peek(firstProperty + 4)
	if err != nil {
		return false, err
	}
	isPacketIn := be.Uint32(b[8:]) == nicira && be.Uint32(b[12:]) == packetIn2 && be.Uint16(b[16:]) == packetProperty
	if !isPacketIn || firstProperty+int(be.Uint16(b[18:])) <= length {
		return false, nil
	}
	_, err = r.Discard(1<<16 + length)
	return true, err
}
