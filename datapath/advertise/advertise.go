// Package advertise builds the frames with which an interface tells its neighbours that it has an address.
package advertise

import (
	"encoding/binary"
	"net/netip"

	"towtank/lib/checksum"
)

// Frame returns an Ethernet frame from mac that announces the address ip: a gratuitous ARP request for IPv4, and an
// unsolicited neighbour advertisement for IPv6.
func Frame(mac [6]byte, ip netip.Addr) []byte {
	if ip.Is4() {
		return gratuitousARP(mac, ip)
	}
	return neighbourAdvertisement(mac, ip)
}

// gratuitousARP returns a broadcast Ethernet frame with an ARP request for the sender's own address (RFC 5227, section
// 3).
func gratuitousARP(mac [6]byte, ip netip.Addr) []byte {
	a := ip.As4()
	b := append([]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, mac[:]...)
	b = append(b, 0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1)
	b = append(append(b, mac[:]...), a[:]...)
	return append(append(b, 0, 0, 0, 0, 0, 0), a[:]...)
}

// neighbourAdvertisement returns an Ethernet frame with an unsolicited neighbour advertisement for ip. It is addressed
// to all nodes and has the override flag (RFC 4861, section 7.2.6).
func neighbourAdvertisement(mac [6]byte, ip netip.Addr) []byte {
	src := ip.As16()
	dst := netip.IPv6LinkLocalAllNodes().As16()
	body := append([]byte{136, 0, 0, 0, 0x20, 0, 0, 0}, src[:]...)
	body = append(append(body, 2, 1), mac[:]...)
	binary.BigEndian.PutUint16(body[2:], checksum.Pseudo(ip, netip.AddrFrom16(dst), 58, len(body)).Add(body).Fold())
	b := append([]byte{0x33, 0x33, 0, 0, 0, 1}, mac[:]...)
	b = append(b, 0x86, 0xdd, 0x60, 0, 0, 0, 0, byte(len(body)), 58, 255)
	b = append(append(b, src[:]...), dst[:]...)
	return append(b, body...)
}
