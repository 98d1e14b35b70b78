//go:build linux

package netns

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"towtank/e2e/machine/space"
	"towtank/sim/packet"
)

// tap captures the frames on all devices of a node or an external host. The kernel buffers them until drain is called.
type tap struct {
	machine string
	space   *space.Space
	socket  int
}

// capturedFrame is an Ethernet frame that was captured on one device of a node or an external host.
type capturedFrame struct {
	at              time.Time
	machine, device string
	// sent is set if the frame left the machine's kernel through the device.
	sent  bool
	frame []byte
	// outer is the packet on the device. inner is the packet in the tunnel, or the same as outer.
	outer, inner *packet.Packet
}

// tapBufferBytes is the receive buffer size of a packet capture socket. The buffer must hold all of a scenario's
// background traffic while one test connection is traced.
const tapBufferBytes = 8 << 20

func openTap(machine string, s *space.Space) (*tap, error) {
	t := &tap{machine: machine, space: s}
	err := s.Do(func() (err error) {
		all := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.ETH_P_ALL))
		t.socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, int(all))
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("capturing on %s: %w", machine, err)
	}
	err = errors.Join(unix.SetsockoptInt(t.socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, tapBufferBytes),
		unix.SetsockoptInt(t.socket, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("capturing on %s: %w", machine, err), unix.Close(t.socket))
	}
	return t, nil
}

// drain returns the IP packets that the tap has captured, and closes the tap.
func (t *tap) drain() (seen []capturedFrame) {
	// Closing a packet socket waits for the kernel's readers, which takes milliseconds.
	defer func() { go unix.Close(t.socket) }()
	devices := map[int]string{}
	_ = t.space.Do(func() error { // if the machine is gone, its devices have no names
		links, err := net.Interfaces()
		for _, l := range links {
			devices[l.Index] = l.Name
		}
		return err
	})
	data := make([]byte, 1<<16)
	control := make([]byte, 64)
	for {
		n, controlBytes, _, from, err := unix.Recvmsg(t.socket, data, control, 0)
		if err != nil {
			return seen
		}
		frame := slices.Clone(data[:n])
		link, isLink := from.(*unix.SockaddrLinklayer)
		p, _, err := packet.Unmarshal(frame)
		if !isLink || err != nil || !p.IsIP() {
			continue
		}
		s := capturedFrame{
			at: timestampOf(control[:controlBytes]), machine: t.machine, device: devices[link.Ifindex],
			sent: link.Pkttype == unix.PACKET_OUTGOING, frame: frame, outer: p, inner: p,
		}
		if inner := decapsulate(p, frame); inner != nil {
			p.Inner = inner
			s.inner = inner
		}
		seen = append(seen, s)
	}
}

// timestampOf returns the kernel's capture time from the control message of a tap's socket, or the zero time if there
// is none.
func timestampOf(control []byte) time.Time {
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil || len(messages) == 0 || len(messages[0].Data) < int(unsafe.Sizeof(unix.Timespec{})) {
		return time.Time{}
	}
	return time.Unix((*unix.Timespec)(unsafe.Pointer(&messages[0].Data[0])).Unix())
}

// capture calls action, and captures the IP packets on all nodes and external hosts during the call. It returns the
// packets sorted by time.
func (c *cluster) capture(action func()) (seen []capturedFrame) {
	var taps []*tap
	open := func(machine string, s *space.Space) {
		if s == nil {
			return
		}
		t, err := openTap(machine, s)
		c.recordProblem(err)
		if err == nil {
			taps = append(taps, t)
		}
	}
	for _, m := range c.nodes() {
		open(m.name, m.netns())
	}
	for _, x := range c.externals {
		open(x.name, x.space)
	}
	if c.endpoints != nil {
		open(c.endpoints.name, c.endpoints.space)
	}
	action()
	for _, t := range taps {
		seen = append(seen, t.drain()...)
	}
	slices.SortStableFunc(seen, func(a, b capturedFrame) int { return a.at.Compare(b.at) })
	return seen
}
