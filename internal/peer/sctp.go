//go:build linux

package peer

import (
	"encoding/binary"
	"net"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// isStream reports whether proto is used through a stream socket, which is true for TCP and SCTP.
func isStream(proto string) bool { return proto == "tcp" || proto == "sctp" }

// makeSCTP replaces the new TCP socket fd with an SCTP socket. Package net does not support SCTP, but its system calls
// for TCP also work on an SCTP socket.
func makeSCTP(fd int) error {
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return err
	}
	s, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_SCTP)
	if err != nil {
		return err
	}
	defer unix.Close(s)
	if family == unix.AF_INET6 { // otherwise it would also advertise its IPv4 addresses as paths
		if err := unix.SetsockoptInt(s, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1); err != nil {
			return err
		}
	}
	if err := unix.SetsockoptInt(s, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return err
	}
	return unix.Dup3(s, fd, unix.O_CLOEXEC)
}

// localOfSCTP returns the first local address of the SCTP association c, or the zero Addr if c is not SCTP. getsockname
// would return only the listener's address.
func localOfSCTP(c *net.TCPConn) (a netip.Addr) {
	const getLocalAddrs = 109 // SCTP_GET_LOCAL_ADDRS (linux/sctp.h): the association, a count, then sockaddrs
	b := make([]byte, 4096)
	b[0] = 1 // any association ID except 0, which means the listener
	size := uint32(len(b))
	_ = control(c, func(fd int) error {
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.IPPROTO_SCTP, getLocalAddrs,
			uintptr(unsafe.Pointer(&b[0])), uintptr(unsafe.Pointer(&size)), 0)
		switch family := binary.NativeEndian.Uint16(b[8:]); {
		case errno == 0 && family == unix.AF_INET:
			a = netip.AddrFrom4([4]byte(b[12:]))
		case errno == 0 && family == unix.AF_INET6:
			a = netip.AddrFrom16([16]byte(b[16:]))
		}
		return nil
	})
	return a
}
