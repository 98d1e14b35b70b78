//go:build linux

package daemon

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"

	"towtank/datapath/linux"
)

const (
	// A router is solicited up to maxSolicitations times, solicitInterval apart. That takes as long as shell.Ping.
	maxSolicitations = 4
	solicitInterval  = 50 * time.Millisecond
	// unicastSolicitations is how many ARP requests go to the router's cached MAC address before the rest are
	// broadcast. All agents probe their router when a node fails, and every node would receive all their broadcasts.
	unicastSolicitations = 2
	// maxReplyLength is how many bytes of a reply are read.
	maxReplyLength = 128
)

// An ARP packet for IPv4 over Ethernet is arpHeader, the operation, and the MAC and IP addresses of the sender and of
// the target (RFC 826).
const (
	arpHeader         = "\x00\x01\x08\x00\x06\x04"
	arpRequestHeader  = arpHeader + "\x00\x01"
	arpReplyHeader    = arpHeader + "\x00\x02"
	arpSenderIPOffset = 14
)

// ndTargetOffset is the position of the target address in a neighbour solicitation or advertisement (RFC 4861).
const ndTargetOffset = 8

// solicit reports whether a router on the given link replies to an ARP request or a neighbour solicitation within
// 200 ms. It sends its own requests, because the kernel's neighbour entry stays valid long after the router has become
// unreachable. It uses the calling thread's network namespace, and returns false for a link that is not Ethernet.
func solicit(link *netlink.LinkAttrs, router netip.Addr) bool {
	if !hasNeighbours(link) {
		return false
	}
	if router.Is4() {
		return requestARP(link, sourceFor(link, router), router, solicitInterval)
	}
	return solicitIPv6(link, router)
}

// hasNeighbours reports whether a link is Ethernet, and uses ARP and neighbour discovery.
func hasNeighbours(link *netlink.LinkAttrs) bool {
	return len(link.HardwareAddr) == 6 && link.RawFlags&unix.IFF_NOARP == 0
}

// sourceFor returns the source address that the kernel would use for an IPv4 router on the given link, or an invalid
// address. A request from an Egress IP would announce that address.
func sourceFor(link *netlink.LinkAttrs, router netip.Addr) netip.Addr {
	routes, err := netlink.RouteGetWithOptions(router.AsSlice(), &netlink.RouteGetOptions{OifIndex: link.Index})
	if err != nil || len(routes) == 0 {
		return netip.Addr{}
	}
	source, _ := netip.AddrFromSlice(routes[0].Src.To4())
	return source
}

// requestARP sends ARP requests from the address source at the given interval, and reports whether the router replies.
func requestARP(link *netlink.LinkAttrs, source, router netip.Addr, interval time.Duration) bool {
	if !source.IsValid() {
		return false
	}
	unknownMAC := make([]byte, 6)
	request := slices.Concat([]byte(arpRequestHeader), []byte(link.HardwareAddr), source.AsSlice(),
		unknownMAC, router.AsSlice())

	broadcast := unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_ARP), Ifindex: link.Index, Halen: 6,
		Addr: [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}}
	unicast := broadcast
	copy(unicast.Addr[:], cachedMAC(link.Index, router))

	socket, fd, err := openPacketSocket(link, unix.ETH_P_ARP, nil)
	if err != nil {
		return false
	}
	defer func() { go socket.Close() }() // closing a packet socket takes 10 ms or more
	send := func(attempt int) error {
		if attempt < unicastSolicitations {
			return unix.Sendto(fd, request, 0, &unicast)
		}
		return unix.Sendto(fd, request, 0, &broadcast)
	}
	return requestUntilReply(socket, interval, send, func(packet []byte) bool {
		return bytes.HasPrefix(packet, []byte(arpReplyHeader)) && hasAddressAt(packet, arpSenderIPOffset, router)
	})
}

// cachedMAC returns the MAC address of ip in the kernel's neighbour table, or nil if it is unknown.
func cachedMAC(linkIndex int, ip netip.Addr) net.HardwareAddr {
	table, err := linux.OpenNeighbours("")
	if err != nil {
		return nil
	}
	defer table.Close()
	mac, found := lookupNeighbour(table, linkIndex, ip, usableStates)
	if !found {
		return nil
	}
	return mac[:]
}

// solicitationMessage returns an ICMPv6 neighbour solicitation for target from the given MAC address. It has no
// checksum.
func solicitationMessage(mac net.HardwareAddr, target netip.Addr) []byte {
	header := [ndTargetOffset]byte{byte(ipv6.ICMPTypeNeighborSolicitation)}
	sourceMACOption := append([]byte{1, 1}, mac...)
	return slices.Concat(header[:], target.AsSlice(), sourceMACOption)
}

// solicitedNodes returns the multicast group that receives the neighbour solicitations for target.
func solicitedNodes(target netip.Addr) [16]byte {
	group := netip.MustParseAddr("ff02::1:ff00:0").As16()
	copy(group[13:], target.AsSlice()[13:])
	return group
}

func solicitIPv6(link *netlink.LinkAttrs, router netip.Addr) bool {
	request := solicitationMessage(link.HardwareAddr, router) // the kernel adds the source address and the checksum
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_ICMPV6)
	if err != nil {
		return false
	}
	socket := os.NewFile(uintptr(fd), "ICMPv6")
	defer socket.Close()
	err = errors.Join(
		unix.BindToDevice(fd, link.Name),
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255), // receivers require this hop limit
	)
	if err != nil {
		return false
	}
	send := func(int) error {
		return unix.Sendto(fd, request, 0, &unix.SockaddrInet6{Addr: solicitedNodes(router), ZoneId: uint32(link.Index)})
	}
	return requestUntilReply(socket, solicitInterval, send, func(packet []byte) bool {
		return hasAddressAt(packet, ndTargetOffset, router) && packet[0] == byte(ipv6.ICMPTypeNeighborAdvertisement)
	})
}

// requestUntilReply calls send up to maxSolicitations times at the given interval, and reports whether the socket has
// received a packet for which isReply returns true. An attempt fails at once if the link is down.
func requestUntilReply(
	socket *os.File, interval time.Duration, send func(attempt int) error, isReply func(packet []byte) bool,
) bool {
	buffer := make([]byte, maxReplyLength)
	for attempt := range maxSolicitations {
		err := errors.Join(send(attempt), socket.SetReadDeadline(time.Now().Add(interval)))
		for err == nil {
			var n int
			n, err = socket.Read(buffer)
			if isReply(buffer[:n]) {
				return true
			}
		}
	}
	return false
}

func hasAddressAt(packet []byte, offset int, ip netip.Addr) bool {
	return len(packet) > offset && bytes.HasPrefix(packet[offset:], ip.AsSlice())
}
