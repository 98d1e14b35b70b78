package shell

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Receive waits for a packet, and copies it into buffer.
func (s *udpSocket) Receive(buffer []byte) (n int, from netip.AddrPort, err error) {
	var sender sockaddr
	var length uintptr
	var errno unix.Errno
	err = s.raw.Read(func(fd uintptr) (done bool) {
		size := uint32(len(sender))
		length, _, errno = unix.RawSyscall6(unix.SYS_RECVFROM, fd,
			uintptr(unsafe.Pointer(unsafe.SliceData(buffer))), uintptr(len(buffer)), unix.MSG_DONTWAIT,
			uintptr(unsafe.Pointer(&sender)), uintptr(unsafe.Pointer(&size)))
		return errno != unix.EAGAIN
	})
	if err == nil && errno != 0 {
		err = os.NewSyscallError("recvfrom", errno)
	}
	if err != nil {
		return 0, netip.AddrPort{}, err
	}
	return int(length), sender.addrPort(), nil
}

// Send sends one packet. As in package net, an error is a *net.OpError with the operation "write". memberlist suspects
// an unreachable member only after an error of that form.
func (s *udpSocket) Send(packet []byte, to netip.AddrPort) error {
	receiver := sockaddrOf(to)
	var errno unix.Errno
	err := s.raw.Write(func(fd uintptr) (done bool) {
		_, _, errno = unix.RawSyscall6(unix.SYS_SENDTO, fd,
			uintptr(unsafe.Pointer(unsafe.SliceData(packet))), uintptr(len(packet)), unix.MSG_DONTWAIT,
			uintptr(unsafe.Pointer(&receiver)), uintptr(len(receiver)))
		return errno != unix.EAGAIN
	})
	if err == nil && errno != 0 {
		err = os.NewSyscallError("sendto", errno)
	}
	if err != nil {
		return &net.OpError{Op: "write", Net: "udp", Addr: net.UDPAddrFromAddrPort(to), Err: err}
	}
	return nil
}

// sockaddr holds a struct sockaddr_in or sockaddr_in6; see ip(7) and ipv6(7). Both start with the address family.
type sockaddr [unix.SizeofSockaddrInet6]byte

const (
	portOffset = 2
	ipv4Offset = 4
	ipv6Offset = 8
)

func sockaddrOf(address netip.AddrPort) (a sockaddr) {
	binary.BigEndian.PutUint16(a[portOffset:], address.Port())
	if ip := address.Addr().Unmap(); ip.Is4() {
		binary.NativeEndian.PutUint16(a[:], unix.AF_INET)
		copy(a[ipv4Offset:], ip.AsSlice())
	} else {
		binary.NativeEndian.PutUint16(a[:], unix.AF_INET6)
		copy(a[ipv6Offset:], ip.AsSlice())
	}
	return a
}

func (a *sockaddr) addrPort() netip.AddrPort {
	port := binary.BigEndian.Uint16(a[portOffset:])
	if binary.NativeEndian.Uint16(a[:]) == unix.AF_INET {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte(a[ipv4Offset:])), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(a[ipv6Offset:])), port)
}
