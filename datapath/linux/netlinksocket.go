//go:build linux

package linux

import (
	"encoding/binary"
	"errors"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// netlinkSocket sends netlink requests, and reads all replies into one buffer. The netlink library allocates a buffer
// for each read, which adds up to hundreds of megabytes for a large conntrack table.
type netlinkSocket struct {
	fd     int
	buffer []byte
}

// openNetlink opens a socket for the given netlink protocol, in the network namespace of the calling thread.
func openNetlink(protocol int) (*netlinkSocket, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return nil, err
	}
	return &netlinkSocket{fd, make([]byte, nl.RECEIVE_BUFFER_SIZE)}, nil
}

func (s *netlinkSocket) close() { _ = unix.Close(s.fd) }

// exchange sends the request r, and calls visit with the payload of each reply. The payload is valid only during that
// call. If visit returns an error, exchange returns it at once, and the socket must not be used again.
func (s *netlinkSocket) exchange(r *nl.NetlinkRequest, visit func(payload []byte) error) error {
	if _, err := unix.Write(s.fd, r.Serialize()); err != nil {
		return err
	}
	isDump := r.Flags&unix.NLM_F_DUMP == unix.NLM_F_DUMP
	for {
		n, err := unix.Read(s.fd, s.buffer)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return err
		}
		for rest := s.buffer[:n]; len(rest) >= unix.SizeofNlMsghdr; {
			length := int(binary.NativeEndian.Uint32(rest))
			if length < unix.SizeofNlMsghdr || length > len(rest) {
				return errors.New("truncated netlink message")
			}
			payload := rest[unix.SizeofNlMsghdr:length]
			if kind := binary.NativeEndian.Uint16(rest[4:]); kind == unix.NLMSG_DONE || kind == unix.NLMSG_ERROR {
				return errnoOf(payload)
			}
			if err := visit(payload); err != nil || !isDump {
				return err
			}
			rest = rest[min((length+3)&^3, len(rest)):]
		}
	}
}

// errnoOf returns the error in the payload of an NLMSG_DONE or NLMSG_ERROR message, or nil if it reports success.
func errnoOf(payload []byte) error {
	if len(payload) < 4 || binary.NativeEndian.Uint32(payload) == 0 {
		return nil
	}
	return unix.Errno(-int32(binary.NativeEndian.Uint32(payload)))
}
