package ovs

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"testing"
)

func TestOverlongPacketInIsSkipped(t *testing.T) {
	packetIn := func(frame, metadata int) []byte {
		b := make([]byte, 20+frame+metadata)
		copy(b, []byte{6, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0x23, 0x20, 0, 0, 0, 30})
		binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
		binary.BigEndian.PutUint16(b[18:], uint16(4+frame))
		return b
	}
	for _, frame := range []int{65316, 65320, 65400, 65531} { // the first two wrap to less than a header
		next := packetIn(65000, 200)
		got, err := readMessage(bufio.NewReader(bytes.NewReader(append(packetIn(frame, 200), next...))))
		if err != nil || !bytes.Equal(got, next) {
			t.Errorf("after a frame of %d bytes: got %d bytes and %v, want the next message", frame, len(got), err)
		}
	}
}
