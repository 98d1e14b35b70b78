// Package capture writes the frames on the simulator's links to a pcapng file, for Wireshark and tshark. Create a
// Writer with New, and pass its Frame method to sim.World.Capture.
package capture

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"strings"
	"time"

	"towtank/lib/checksum"
	"towtank/sim"
	"towtank/sim/packet"
)

// The blocks and options of pcapng that are written here (draft-ietf-opsawg-pcapng).
const (
	sectionBlock   = 0x0a0d0d0a
	interfaceBlock = 1
	packetBlock    = 6
	byteOrder      = 0x1a2b3c4d
	ethernet       = 1 // LINKTYPE

	optionEnd         = 0
	optionComment     = 1
	optionName        = 2 // of an interface
	optionResolution  = 9 // of an interface: 9 is nanoseconds
	optionApplication = 4 // of a section
	optionFlags       = 2 // of a packet: 1 is inbound, 2 is outbound
)

// epoch is the wall-clock time at which the simulator's clock starts.
var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// minFrameGap is the minimum time between two frames in a capture. Packets take no virtual time in the simulator, so
// without a gap the timestamps would not show their order.
const minFrameGap = time.Microsecond

// Writer writes a pcapng capture. It keeps the first error that occurs, and Close returns that error.
type Writer struct {
	w             *bufio.Writer
	interfaces    map[string]uint32
	lastTimestamp time.Duration
	// pending is the latest frame. It is not written until the next frame arrives, because notes on how a switch
	// handled it may still follow.
	pending          []byte
	pendingInterface uint32
	pendingInbound   bool
	pendingNotes     []string
	err              error
}

var le = binary.LittleEndian

// New returns a Writer that writes a capture to w. The caller must call Close.
func New(w io.Writer) *Writer {
	c := &Writer{w: bufio.NewWriter(w), interfaces: map[string]uint32{}}
	head := le.AppendUint32(nil, byteOrder)
	head = le.AppendUint16(le.AppendUint16(head, 1), 0)
	head = le.AppendUint64(head, ^uint64(0)) // the section length is unspecified
	c.writeBlock(sectionBlock, appendOptions(head, option{optionApplication, []byte("towtank")}))
	return c
}

type option struct {
	code  uint16
	value []byte
}

func appendOptions(b []byte, list ...option) []byte {
	for _, o := range list {
		b = le.AppendUint16(le.AppendUint16(b, o.code), uint16(len(o.value)))
		b = pad(append(b, o.value...))
	}
	return le.AppendUint32(b, optionEnd)
}

func pad(b []byte) []byte {
	for len(b)%4 != 0 {
		b = append(b, 0)
	}
	return b
}

func (c *Writer) writeBlock(kind uint32, body []byte) {
	length := uint32(len(body) + 12)
	b := le.AppendUint32(le.AppendUint32(nil, kind), length)
	if _, err := c.w.Write(le.AppendUint32(append(b, body...), length)); c.err == nil {
		c.err = err
	}
}

// Frame adds a frame to the capture. A frame without a packet carries only notes, which are appended to the pcapng
// comment of the previous frame.
func (c *Writer) Frame(f sim.Frame) {
	if f.Packet == nil {
		c.pendingNotes = append(c.pendingNotes, f.Notes...)
		return
	}
	c.flush()
	data, err := marshalFrame(f.Packet)
	if err != nil {
		if c.err == nil {
			c.err = fmt.Errorf("%s %s: %w", f.On, f.Link, err)
		}
		return
	}
	name := f.On
	if f.Link != sim.Uplink {
		name += " " + f.Link
	}
	id, known := c.interfaces[name]
	if !known {
		id = uint32(len(c.interfaces))
		c.interfaces[name] = id
		head := le.AppendUint32(le.AppendUint16(le.AppendUint16(nil, ethernet), 0), 0)
		body := appendOptions(head, option{optionName, []byte(name)}, option{optionResolution, []byte{9}})
		c.writeBlock(interfaceBlock, body)
	}
	c.lastTimestamp = max(c.lastTimestamp+minFrameGap, f.At)
	c.pending = data
	c.pendingInterface = id
	c.pendingInbound = f.In
	c.pendingNotes = f.Notes
}

// flush writes the frame that is buffered in c.pending, if there is one, with its notes as the pcapng comment.
func (c *Writer) flush() {
	if c.pending == nil {
		return
	}
	at := uint64(epoch.Add(c.lastTimestamp).UnixNano())
	b := le.AppendUint32(nil, c.pendingInterface)
	b = le.AppendUint32(le.AppendUint32(b, uint32(at>>32)), uint32(at))
	b = le.AppendUint32(le.AppendUint32(b, uint32(len(c.pending))), uint32(len(c.pending)))
	b = pad(append(b, c.pending...))
	direction := uint32(2)
	if c.pendingInbound {
		direction = 1
	}
	list := []option{{optionFlags, le.AppendUint32(nil, direction)}}
	if len(c.pendingNotes) > 0 {
		list = append(list, option{optionComment, []byte(strings.Join(c.pendingNotes, "\n"))})
	}
	c.writeBlock(packetBlock, appendOptions(b, list...))
	c.pending = nil
}

// Close writes all buffered data and returns the first error that occurred. It does not close the underlying writer.
func (c *Writer) Close() error {
	c.flush()
	if err := c.w.Flush(); c.err == nil {
		c.err = err
	}
	return c.err
}

// Lengths of headers, in bytes.
const (
	ethernetHeader = 14
	vlanTag        = 4
	ip4Header      = 20
	ip6Header      = 40
)

// marshalFrame returns the wire format of p including its payload: TCP or UDP data, or the inner frame of a tunnel
// packet.
func marshalFrame(p *packet.Packet) ([]byte, error) {
	var payload []byte
	switch {
	case p.Proto == packet.ProtoUDP && p.Inner != nil:
		inner, err := marshalFrame(p.Inner)
		if err != nil {
			return nil, err
		}
		payload = append(tunnelHeader(p), inner...)
	case p.Size == 0 && p.Frag == 0 && (p.Proto == packet.ProtoTCP || p.Proto == packet.ProtoUDP):
		payload = []byte(p.Payload)
	}
	if len(payload) == 0 || !p.IsIP() {
		return packet.Marshal(p)
	}
	outer := *p
	outer.Inner = nil
	outer.Size = 0
	frame, err := packet.Marshal(&outer)
	if err != nil {
		return nil, err
	}
	return appendPayload(frame, p, payload), nil
}

// genevePort is the UDP port of Geneve. Tunnels on any other port are written as VXLAN.
const genevePort = 6081

func tunnelHeader(p *packet.Packet) []byte {
	vni := uint32(p.TunnelID) << 8
	if p.DstPort == genevePort {
		return binary.BigEndian.AppendUint32([]byte{0, 0, 0x65, 0x58}, vni) // an Ethernet frame is inside
	}
	return binary.BigEndian.AppendUint32([]byte{8, 0, 0, 0}, vni)
}

// appendPayload appends the payload to an Ethernet frame, and recomputes the lengths and checksums in its headers. The
// frame must be the wire format of p, a TCP or UDP packet.
func appendPayload(frame []byte, p *packet.Packet, payload []byte) []byte {
	be := binary.BigEndian
	frame = append(frame, payload...)
	ip := ethernetHeader
	if p.VLAN&0x1000 != 0 {
		ip += vlanTag
	}
	l4 := frame[ip+ip4Header:]
	if p.EthType == packet.EthIPv6 {
		l4 = frame[ip+ip6Header:]
		be.PutUint16(frame[ip+4:], uint16(len(l4)))
	} else {
		head := frame[ip : ip+ip4Header]
		be.PutUint16(head[2:], uint16(len(head)+len(l4)))
		head[10] = 0
		head[11] = 0
		be.PutUint16(head[10:], checksum.Sum(0).Add(head).Fold())
	}
	checksumOffset := 16
	if p.Proto == packet.ProtoUDP {
		checksumOffset = 6
		be.PutUint16(l4[4:], uint16(len(l4)))
	}
	l4[checksumOffset] = 0
	l4[checksumOffset+1] = 0
	sum := checksum.Pseudo(p.Src, p.Dst, p.Proto, len(l4)).Add(l4).Fold()
	if sum == 0 && p.Proto == packet.ProtoUDP {
		sum = 0xffff
	}
	be.PutUint16(l4[checksumOffset:], sum)
	return frame
}
