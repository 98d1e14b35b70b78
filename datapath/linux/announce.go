//go:build linux

package linux

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/advertise"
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
	frame := advertise.Frame([6]byte(a.HardwareAddr), to.IP)
	proto := uint16(unix.ETH_P_ARP)
	if to.IP.Is6() {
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
