//go:build linux

package daemon

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
)

const (
	// maxSolicitations is how many requests a probe sends to a router that does not reply.
	maxSolicitations = 4
	// unicastSolicitations is how many ARP requests go to the MAC address of the router's last reply before the rest
	// are broadcast. All agents probe their router, and every node would receive all their broadcasts.
	unicastSolicitations = 2
	// maxReplyLength is how many bytes of a reply are read.
	maxReplyLength = 128
	// readRetry is the pause after a failure to wait for packets, which a lost link can cause.
	readRetry = 100 * time.Millisecond
)

// An ARP packet for IPv4 over Ethernet is arpHeader, the operation, and the MAC and IP addresses of the sender and of
// the target (RFC 826).
const (
	arpHeader          = "\x00\x01\x08\x00\x06\x04"
	arpRequestHeader   = arpHeader + "\x00\x01"
	arpReplyHeader     = arpHeader + "\x00\x02"
	arpSenderMACOffset = 8
	arpSenderIPOffset  = 14
)

// ndTargetOffset is the position of the target address in a neighbour solicitation or advertisement (RFC 4861).
const ndTargetOffset = 8

// errNoReply is the result of a probe that the router has not answered. errNoSource is the result if the link has no
// address from which a request could be sent, as during IPv6 duplicate address detection.
var (
	errNoReply  = errors.New("the router does not reply")
	errNoSource = errors.New("the link has no usable address")
)

// hasNeighbours reports whether a link is Ethernet, and uses ARP and neighbour discovery.
func hasNeighbours(link *netlink.LinkAttrs) bool {
	return len(link.HardwareAddr) == 6 && link.RawFlags&unix.IFF_NOARP == 0
}

// routerSockets keeps one routerSocket open for each router, because security tools report each new packet socket. The
// zero value is ready for use.
type routerSockets struct {
	mu    sync.Mutex
	byHop map[nextHop]*routerSocket
}

// open returns the socket for a router. A new socket belongs to the calling thread's network namespace.
func (s *routerSockets) open(hop nextHop) (*routerSocket, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if socket := s.byHop[hop]; socket != nil {
		return socket, nil
	}
	socket, err := openRouterSocket(hop)
	if err != nil {
		return nil, err
	}
	if s.byHop == nil {
		s.byHop = map[nextHop]*routerSocket{}
	}
	s.byHop[hop] = socket
	go socket.receive()
	return socket, nil
}

// keepOnly closes the sockets of all routers except the given ones.
func (s *routerSockets) keepOnly(hops ...nextHop) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for hop, socket := range s.byHop {
		if !slices.Contains(hops, hop) {
			delete(s.byHop, hop)
			go socket.file.Close() // closing a packet socket takes 10 ms or more
		}
	}
}

// routerSocket sends ARP requests or neighbour solicitations to one router, and receives what that router sends. The
// agent sends its own requests, because the kernel's neighbour entry stays valid long after the router has gone.
type routerSocket struct {
	hop  nextHop
	file *os.File
	raw  syscall.RawConn

	mu sync.Mutex
	// replied is closed and replaced at each reply of the router, and heard at each of its ARP packets.
	replied, heard chan struct{}
	// mac is the sender of the last ARP reply, or nil.
	mac net.HardwareAddr
}

func openRouterSocket(hop nextHop) (*routerSocket, error) {
	const flags = unix.SOCK_CLOEXEC | unix.SOCK_NONBLOCK
	var fd int
	var err error
	setUp := setUpARP
	if hop.router.Is6() {
		fd, err = unix.Socket(unix.AF_INET6, unix.SOCK_RAW|flags, unix.IPPROTO_ICMPV6)
		setUp = setUpNeighbourDiscovery
	} else {
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|flags, 0)
	}
	if err != nil {
		return nil, err
	}
	if err := setUp(fd, hop); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	s := &routerSocket{
		hop:     hop,
		file:    os.NewFile(uintptr(fd), "router socket"),
		replied: make(chan struct{}),
		heard:   make(chan struct{}),
	}
	if s.raw, err = s.file.SyscallConn(); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	return s, nil
}

// setUpARP makes the packet socket fd receive the ARP packets that the router of hop sends.
func setUpARP(fd int, hop nextHop) error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: arpSenderIPOffset},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: binary.BigEndian.Uint32(hop.router.AsSlice()), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: maxReplyLength},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	return errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_ARP), Ifindex: hop.linkIndex}),
	)
}

// setUpNeighbourDiscovery makes the ICMPv6 socket fd receive the neighbour advertisements on the link of hop.
func setUpNeighbourDiscovery(fd int, hop nextHop) error {
	var blocked unix.ICMPv6Filter
	for i := range blocked.Data {
		blocked.Data[i] = ^uint32(0)
	}
	const advertisement = uint32(ipv6.ICMPTypeNeighborAdvertisement)
	blocked.Data[advertisement/32] &^= 1 << (advertisement % 32)
	link, err := net.InterfaceByIndex(hop.linkIndex)
	if err != nil {
		return err
	}
	return errors.Join(
		unix.SetsockoptICMPv6Filter(fd, unix.IPPROTO_ICMPV6, unix.ICMPV6_FILTER, &blocked),
		unix.BindToDevice(fd, link.Name),
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255), // receivers require this hop limit
	)
}

// receive reads packets until the socket is closed.
func (s *routerSocket) receive() {
	readUntilClosed := func(uintptr) bool { return s.readQueued() != nil }
	for s.readQueued() == nil {
		_ = s.raw.Read(readUntilClosed) // Read calls the function whenever the socket becomes readable.
		time.Sleep(readRetry)
	}
}

// readQueued handles the packets that have already arrived. It fails only if the socket is closed.
func (s *routerSocket) readQueued() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.raw.Control(func(fd uintptr) {
		buffer := make([]byte, maxReplyLength)
		for {
			n, err := unix.Read(int(fd), buffer)
			if errors.Is(err, unix.ENETDOWN) {
				continue // The socket reports a lost link once, before its packets.
			}
			if err != nil {
				return
			}
			s.handle(buffer[:n])
		}
	})
}

// handle wakes the goroutines that wait for a packet of this kind. The caller holds mu.
func (s *routerSocket) handle(packet []byte) {
	signal := func(c *chan struct{}) {
		close(*c)
		*c = make(chan struct{})
	}
	switch {
	case s.hop.router.Is6():
		if len(packet) > ndTargetOffset && bytes.HasPrefix(packet[ndTargetOffset:], s.hop.router.AsSlice()) {
			signal(&s.replied)
		}
	case bytes.HasPrefix(packet, []byte(arpReplyHeader)): // The filter has checked the length.
		s.mac = slices.Clone(packet[arpSenderMACOffset:arpSenderIPOffset])
		signal(&s.replied)
		signal(&s.heard)
	default:
		signal(&s.heard)
	}
}

// nextPacket returns a channel that is closed when the router next sends an ARP packet.
func (s *routerSocket) nextPacket() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.heard
}

// solicit sends up to the given number of requests on the link, and waits for interval after each. It returns nil as
// soon as the router replies. The argument source is the sender in ARP requests. If it is invalid, the kernel of the
// calling thread's network namespace chooses one, as it always does for IPv6.
func (s *routerSocket) solicit(link *netlink.LinkAttrs, source netip.Addr, requests int, interval time.Duration) error {
	// A reply to an earlier request does not show that the router is still there.
	if err := s.readQueued(); err != nil {
		return errNoReply
	}
	s.mu.Lock()
	replied, mac := s.replied, s.mac
	s.mu.Unlock()
	for attempt := range requests {
		if attempt >= min(unicastSolicitations, requests-1) {
			mac = nil
		}
		var err error
		if s.hop.router.Is6() {
			err = s.sendSolicitation(link)
		} else {
			err = s.sendARP(link, source, mac)
		}
		if errors.Is(err, unix.EADDRNOTAVAIL) {
			return errNoSource
		}
		if err != nil {
			continue // The link is down.
		}
		select {
		case <-replied:
			return nil
		case <-time.After(interval):
		}
	}
	return errNoReply
}

// sendARP sends an ARP request for the router's address to the MAC address to, or broadcasts it if to is nil.
func (s *routerSocket) sendARP(link *netlink.LinkAttrs, source netip.Addr, to net.HardwareAddr) error {
	if !source.IsValid() {
		source = sourceFor(link, s.hop.router)
	}
	if !source.IsValid() {
		return errNoSource
	}
	unknownMAC := make([]byte, 6)
	request := slices.Concat([]byte(arpRequestHeader), []byte(link.HardwareAddr), source.AsSlice(), unknownMAC,
		s.hop.router.AsSlice())
	address := unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_ARP), Ifindex: link.Index, Halen: 6,
		Addr: [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}}
	copy(address.Addr[:], to)
	return s.send(request, &address)
}

// sourceFor returns the source address that the kernel would use for an IPv4 router on the given link, or an invalid
// address.
func sourceFor(link *netlink.LinkAttrs, router netip.Addr) netip.Addr {
	routes, err := netlink.RouteGetWithOptions(router.AsSlice(), &netlink.RouteGetOptions{OifIndex: link.Index})
	if err != nil || len(routes) == 0 {
		return netip.Addr{}
	}
	source, _ := netip.AddrFromSlice(routes[0].Src.To4())
	return source
}

// sendSolicitation sends a neighbour solicitation for the router's address. The kernel adds the checksum, and an
// address of the link as the source.
func (s *routerSocket) sendSolicitation(link *netlink.LinkAttrs) error {
	target := s.hop.router.AsSlice()
	header := [ndTargetOffset]byte{byte(ipv6.ICMPTypeNeighborSolicitation)}
	sourceMACOption := append([]byte{1, 1}, link.HardwareAddr...)
	solicitedNodes := netip.MustParseAddr("ff02::1:ff00:0").As16()
	copy(solicitedNodes[13:], target[13:])
	to := unix.SockaddrInet6{Addr: solicitedNodes, ZoneId: uint32(link.Index)}
	return s.send(slices.Concat(header[:], target, sourceMACOption), &to)
}

func (s *routerSocket) send(packet []byte, to unix.Sockaddr) error {
	var sendErr error
	err := s.raw.Control(func(fd uintptr) { sendErr = unix.Sendto(int(fd), packet, 0, to) })
	return errors.Join(err, sendErr)
}

func networkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}
