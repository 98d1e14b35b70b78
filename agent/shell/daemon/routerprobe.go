//go:build linux

package daemon

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"

	"towtank/agent/shell"
	"towtank/internal/agent/routerprobe"
	"towtank/internal/lib/checksum"
)

// routerInterval is the time between the requests of one probe of a router. A busy router may reply late.
const routerInterval = routerprobe.Timeout / maxSolicitations

// The layout of an IPv6 header without extensions (RFC 8200).
const (
	nextHeaderOffset = 6
	ipv6HeaderLength = 40
)

// probeRouter reports whether a router on the given link replies within about routerprobe.Timeout. It uses ARP or
// neighbour discovery, because many routers ignore pings. Only links without these protocols get pings.
func probeRouter(link *netlink.LinkAttrs, router netip.Addr) bool {
	if !hasNeighbours(link) {
		for end := time.Now().Add(routerprobe.Timeout); time.Now().Before(end); {
			if shell.Ping(router.WithZone(link.Name)) {
				return true
			}
		}
		return false
	}
	if router.Is6() {
		return solicitWithoutAddress(link, router)
	}
	return requestARP(link, sourceFor(link, router), router, routerInterval)
}

// probeGateway is like probeRouter, for the gateway of a pool's subnetInfo. A holder and a standby must get the same
// result, so the requests never come from a pool address. A node that has no address of its own in the gateway's subnet
// sends them from 0.0.0.0 (RFC 5227).
func probeGateway(link *netlink.LinkAttrs, gateway netip.Addr) bool {
	if gateway.Is6() || !hasNeighbours(link) || hasOwnSubnetWith(link, gateway) {
		return probeRouter(link, gateway)
	}
	return requestARP(link, netip.IPv4Unspecified(), gateway, routerInterval)
}

// hasOwnSubnetWith reports whether the link has an IPv4 address whose subnet contains ip, other than a pool address.
// Pool addresses have no prefix route, so the kernel uses that address as the source.
func hasOwnSubnetWith(link *netlink.LinkAttrs, ip netip.Addr) bool {
	routes, err := netlink.RouteGetWithOptions(ip.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	return err == nil && len(routes) > 0 && routes[0].LinkIndex == link.Index && routes[0].Gw == nil &&
		routes[0].Src != nil
}

// solicitWithoutAddress is like solicitIPv6, but builds the whole packet. It therefore also works on a link that has no
// usable address, such as a VLAN device during duplicate address detection.
func solicitWithoutAddress(link *netlink.LinkAttrs, router netip.Addr) bool {
	request, group := neighbourSolicitation(link.HardwareAddr, router)
	socket, fd, err := openPacketSocket(link, unix.ETH_P_IPV6, onlyAdvertisements)
	if err != nil {
		return false
	}
	defer func() { go socket.Close() }() // closing a packet socket takes 10 ms or more
	to := unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_IPV6), Ifindex: link.Index, Halen: 6,
		Addr: [8]byte{0x33, 0x33, group[12], group[13], group[14], group[15]}}
	send := func(int) error { return unix.Sendto(fd, request, 0, &to) }
	return requestUntilReply(socket, routerInterval, send, func(packet []byte) bool {
		return hasAddressAt(packet, ipv6HeaderLength+ndTargetOffset, router)
	})
}

// neighbourSolicitation returns an IPv6 packet that requests the MAC address of target, and the multicast group to
// which it is addressed. Its source is the link-local address that RFC 4291 derives from the sender's MAC address.
func neighbourSolicitation(mac net.HardwareAddr, target netip.Addr) (packet []byte, group [16]byte) {
	source := [16]byte{0xfe, 0x80, 8: mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]}
	group = solicitedNodes(target)
	message := solicitationMessage(mac, target)
	sum := checksum.Pseudo(netip.AddrFrom16(source), netip.AddrFrom16(group), unix.IPPROTO_ICMPV6, len(message))
	binary.BigEndian.PutUint16(message[2:], sum.Add(message).Fold())
	header := []byte{ipv6.Version << 4, 0, 0, 0, 0, byte(len(message)), unix.IPPROTO_ICMPV6, 255}
	return slices.Concat(header, source[:], group[:], message), group
}

// onlyAdvertisements is a socket filter that passes the neighbour advertisements among IPv6 packets.
var onlyAdvertisements = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: nextHeaderOffset},
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.IPPROTO_ICMPV6, Jf: 3},
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: ipv6HeaderLength},
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(ipv6.ICMPTypeNeighborAdvertisement), Jf: 1},
	{Code: unix.BPF_RET | unix.BPF_K, K: maxReplyLength},
	{Code: unix.BPF_RET | unix.BPF_K},
}

// openPacketSocket opens a socket for the packets of one Ethernet type on a link. It returns the socket as a file, and
// its descriptor. The filter may be nil.
func openPacketSocket(link *netlink.LinkAttrs, etherType uint16, filter []unix.SockFilter) (*os.File, int, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, 0, err
	}
	if filter != nil {
		program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program)
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: networkOrder(etherType), Ifindex: link.Index})
	}
	if err != nil {
		_ = unix.Close(fd)
		return nil, 0, err
	}
	return os.NewFile(uintptr(fd), "packet socket"), fd, nil
}

func networkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}
