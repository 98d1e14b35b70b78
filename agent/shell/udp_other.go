//go:build !linux

package shell

import "net/netip"

// Receive waits for a packet, and copies it into buffer.
func (s *udpSocket) Receive(buffer []byte) (n int, from netip.AddrPort, err error) {
	return s.conn.ReadFromUDPAddrPort(buffer)
}

// Send sends one packet.
func (s *udpSocket) Send(packet []byte, to netip.AddrPort) error {
	_, err := s.conn.WriteToUDPAddrPort(packet, to)
	return err
}
