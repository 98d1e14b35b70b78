//go:build !linux

package udp

import "net/netip"

// Receive waits for a packet, and copies it into buffer.
func (s *Socket) Receive(buffer []byte) (n int, from netip.AddrPort, err error) {
	return s.conn.ReadFromUDPAddrPort(buffer)
}

// Send sends one packet.
func (s *Socket) Send(packet []byte, to netip.AddrPort) error {
	_, err := s.conn.WriteToUDPAddrPort(packet, to)
	return err
}
