//go:build linux

package linux

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/internal/lib/checksum"
)

// Announce implements datapath.Host. For each announcement, it sends a gratuitous ARP request or an unsolicited
// neighbour advertisement. It skips links that have no Ethernet address.
func (h *Host) Announce(announcements []datapath.Announcement, done func(error)) {
	h.enqueue(func() {
		var errs []error
		for _, a := range announcements {
			if err := h.announce(a); err != nil {
				errs = append(errs, fmt.Errorf("announce %s on %s: %w", a.IP, a.Link, err))
			}
		}
		h.cfg.Post(func() { done(errors.Join(errs...)) })
	})
}

// announce sends one gratuitous ARP request for an IPv4 address, or one unsolicited neighbour advertisement for an IPv6
// address. It does nothing on a link without an Ethernet address.
func (h *Host) announce(to datapath.Announcement) error {
	l, err := netlink.LinkByName(to.Link)
	if err != nil {
		return err
	}
	a := l.Attrs()
	if len(a.HardwareAddr) != 6 {
		return nil // lo and tun devices have no neighbours that resolve addresses
	}
	mac := [6]byte(a.HardwareAddr)
	var frame []byte
	proto := uint16(unix.ETH_P_ARP)
	if to.IP.Is4() {
		frame = gratuitousARP(mac, to.IP)
	} else {
		frame = neighbourAdvertisement(mac, to.IP)
		proto = unix.ETH_P_IPV6
	}
	if err := h.openPacketSocket(); err != nil {
		return fmt.Errorf("packet socket: %w", err)
	}
	dst := &unix.SockaddrLinklayer{Protocol: proto<<8 | proto>>8, Ifindex: a.Index, Halen: 6}
	copy(dst.Addr[:], frame[:6])
	return unix.Sendto(h.packetSocket, frame, 0, dst)
}

// openPacketSocket opens the AF_PACKET socket that sends gratuitous ARP and NDP frames, unless the socket is already
// open. The socket is reused, because closing one takes 10 ms or more and delays all other changes to the node. With a
// new socket for each of 1,000 Egress IPs, no Pod could start for about 19 s.
func (h *Host) openPacketSocket() (err error) {
	if h.packetSocket == 0 {
		// Protocol 0: it receives nothing.
		h.packetSocket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	}
	return err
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
