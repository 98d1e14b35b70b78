package shell

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
)

// This file has a UDP socket for a process that sleeps between packets.
//
// Each system call of package net wakes the Go runtime's monitor thread, which then polls every 20 µs until the process
// is idle again. With a few packets a second, that polling costs more than the packets. The monitor is needed only for
// calls that may block, so on Linux this package makes its non-blocking calls without notifying the runtime.

// udpSocket is a UDP socket of one IP family. It is safe for concurrent use. IPv6 zones are not supported.
type udpSocket struct {
	conn *net.UDPConn
	raw  syscall.RawConn
}

// listenUDP opens a socket at address, and asks the kernel for a receive buffer of bufferBytes.
func listenUDP(address netip.AddrPort, bufferBytes int) (*udpSocket, error) {
	network := "udp6"
	if address.Addr().Unmap().Is4() {
		network = "udp4"
	}
	conn, err := net.ListenUDP(network, net.UDPAddrFromAddrPort(address))
	if err != nil {
		return nil, err
	}
	_ = conn.SetReadBuffer(bufferBytes) // The default size works too.
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &udpSocket{conn, raw}, nil
}

// Close closes the socket. Pending and later calls fail with net.ErrClosed.
func (s *udpSocket) Close() error { return s.conn.Close() }
