//go:build linux

package linux

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"unsafe"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/host"
)

// adaptPeer sets the MTU and the transmit checksum offload of the container's interface that p describes. OVS requires
// these two settings even if another plugin created the interface. adaptPeer must run in the container's network
// namespace.
func adaptPeer(p host.Peer) error {
	l, err := netlink.LinkByName(p.Name)
	if err != nil {
		return fmt.Errorf("%s in %s: %w", p.Name, p.Netns, err)
	}
	if l.Attrs().MTU != p.MTU {
		if err := netlink.LinkSetMTU(l, p.MTU); err != nil {
			return err
		}
	}
	return setTxOffload(p.Name, p.TxOffload)
}

// configurePeer brings up a container's interface, and gives it the MTU, MAC address, IP addresses and routes that p
// describes. Call it in the container's network namespace.
//
// A repeated call keeps the addresses that the Pod or another plugin has added. It also keeps a route that the Pod has
// changed. A wanted route is written only in these cases:
//   - One of the wanted addresses was missing.
//   - The main routing table has no route to the same destination.
//   - The MTU has changed, and the route is a default route that still uses the wanted gateway.
func configurePeer(p host.Peer) error {
	l, err := netlink.LinkByName(p.Name)
	if err != nil {
		return fmt.Errorf("%s in %s: %w", p.Name, p.Netns, err)
	}
	resized := l.Attrs().MTU != p.MTU
	if err := adaptPeer(p); err != nil {
		return err
	}
	if p.MAC != (host.MAC{}) && host.MAC(l.Attrs().HardwareAddr) != p.MAC {
		if err := netlink.LinkSetHardwareAddr(l, p.MAC[:]); err != nil {
			return err
		}
	}
	if lo, err := netlink.LinkByName("lo"); err == nil {
		if err := netlink.LinkSetUp(lo); err != nil {
			return err
		}
	}
	if err := netlink.LinkSetUp(l); err != nil {
		return err
	}
	have, err := peerAddresses(l)
	if err != nil {
		return err
	}
	missing := slices.DeleteFunc(slices.Clone(p.Addresses), func(p netip.Prefix) bool {
		return slices.ContainsFunc(have, func(a netlink.Addr) bool { return prefixOf(a.IPNet) == p })
	})
	var before []host.Route
	if len(missing) == 0 { // the interface was configured before
		for _, fam := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
			list, err := routes(fam, nil)
			if err != nil {
				return err
			}
			before = append(before, list...)
		}
	}
	for _, a := range missing {
		na := &netlink.Addr{IPNet: ipNet(a)}
		if a.Addr().Is6() {
			na.Flags = unix.IFA_F_NODAD
		}
		if slices.Contains(p.Alone, a) {
			na.Flags |= unix.IFA_F_NOPREFIXROUTE
		}
		if err := netlink.AddrReplace(l, na); err != nil {
			return fmt.Errorf("address %s: %w", a, err)
		}
	}
	for _, want := range p.AllRoutes() {
		stays := func(r host.Route) bool {
			outdated := resized && want.Dst.Bits() == 0 && r.Via == want.Via
			return r.Dst == want.Dst && r.Table == host.TableMain && !outdated
		}
		if slices.ContainsFunc(before, stays) {
			continue
		}
		r := &netlink.Route{LinkIndex: l.Attrs().Index, Dst: ipNet(want.Dst), Protocol: unix.RTPROT_BOOT}
		if want.Via.IsValid() {
			r.Gw = want.Via.AsSlice()
		} else {
			r.Scope = netlink.SCOPE_LINK
		}
		if want.Dst.Bits() == 0 {
			r.MTU = p.RouteMTU
		}
		if p.Onlink(want.Via) {
			r.Flags = int(netlink.FLAG_ONLINK)
		}
		if err := netlink.RouteReplace(r); err != nil {
			return fmt.Errorf("route %s via %s: %w", want.Dst, want.Via, err)
		}
	}
	return nil
}

// peerAddresses returns the IP addresses of a container's interface l. It leaves out IPv6 link-local addresses, which
// the kernel adds by itself.
func peerAddresses(l netlink.Link) ([]netlink.Addr, error) {
	list, err := netlink.AddrList(l, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("addresses of %s: %w", l.Attrs().Name, err)
	}
	return slices.DeleteFunc(list, func(a netlink.Addr) bool {
		return a.IP.To4() == nil && a.IP.IsLinkLocalUnicast()
	}), nil
}

// txOffload reports whether transmit checksum offload is enabled on a link.
func txOffload(link string) (bool, error) {
	on, err := ethtool(link, unix.ETHTOOL_GTXCSUM, 0)
	return on != 0, err
}

func setTxOffload(link string, on bool) error {
	have, err := txOffload(link)
	if err != nil || have == on {
		return err
	}
	var v uint32
	if on {
		v = 1
	}
	_, err = ethtool(link, unix.ETHTOOL_STXCSUM, v)
	return err
}

// ethtool gets or sets a 32-bit setting of a link with the SIOCETHTOOL ioctl, in the calling thread's network
// namespace. It uses the ioctl because every Pod needs several calls, and running the ethtool program takes a hundred
// times as long.
func ethtool(link string, cmd, value uint32) (uint32, error) {
	fail := func(err error) (uint32, error) { return 0, fmt.Errorf("checksum offload of %s: %w", link, err) }
	if len(link) >= unix.IFNAMSIZ {
		return fail(unix.EINVAL)
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fail(err)
	}
	defer unix.Close(fd)                            //nolint:errcheck // nothing was written
	data := struct{ cmd, value uint32 }{cmd, value} // struct ethtool_value
	request := struct {                             // struct ifreq
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}{data: unsafe.Pointer(&data)}
	copy(request.name[:], link)
	if _, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL,
		uintptr(unsafe.Pointer(&request))); e != 0 {
		return fail(e)
	}
	return data.value, nil
}

// Check implements datapath.Host. It compares the object o with the node's actual state, and passes an error to the
// callback done if the object is missing or differs. For a link that leads into a container, it also checks the
// container's interface.
func (h *Host) Check(o datapath.Object, done func(error)) {
	h.enqueue(func() {
		err := retryInterruptedDump(func() error { return h.check(o) })
		h.cfg.Post(func() { done(err) })
	})
}

func (h *Host) check(o datapath.Object) error {
	filters, err := readNetfilter()
	if err != nil {
		return fmt.Errorf("check %s: %w", o, err)
	}
	objects, err := h.dump(filters)
	if err != nil {
		return fmt.Errorf("check %s: %w", o, err)
	}
	i := slices.IndexFunc(objects, func(have datapath.Object) bool { return have.Key() == o.Key() })
	if i < 0 {
		return fmt.Errorf("check %s: not there", o)
	}
	have := objects[i]
	want, isLink := o.(host.Link)
	if l, ok := have.(host.Link); ok && isLink && want.MAC == (host.MAC{}) {
		l.MAC = host.MAC{}
		have = l
	}
	if have.String() != o.String() {
		return fmt.Errorf("check %s: found %s", o, have)
	}
	if !isLink || want.Peer == "" {
		return nil
	}
	peer, err := host.ParsePeer(want.Peer)
	if err != nil {
		return fmt.Errorf("check link %s: %w", want.Name, err)
	}
	l, err := netlink.LinkByName(want.Name)
	if err != nil {
		return fmt.Errorf("check link %s: %w", want.Name, err)
	}
	if peer.Device == "" {
		if err := h.checkPair(l, peer); err != nil {
			return fmt.Errorf("check link %s: %w", want.Name, err)
		}
	}
	return h.inNetns(peer.Netns, func() error {
		if peer.Device != "" {
			if err := checkMoved(peer); err != nil {
				return err
			}
		}
		return checkPeer(peer)
	})
}

// checkPeer compares a container's interface with the wanted configuration, and returns the differences as one joined
// error. It checks that the interface is up, and has the wanted MAC address, IP addresses and routes. It also checks
// that transmit checksum offload is off, unless want.TxOffload is set. Call it in the container's network namespace.
func checkPeer(want host.Peer) error {
	var errs []error
	bad := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("check %s in %s: %w", want.Name, want.Netns, fmt.Errorf(format, args...)))
	}
	l, err := netlink.LinkByName(want.Name)
	if err != nil {
		bad("%w", err)
		return errors.Join(errs...)
	}
	a := l.Attrs()
	if a.Flags&net.FlagUp == 0 {
		bad("down")
	}
	if want.MAC != (host.MAC{}) && host.MAC(a.HardwareAddr) != want.MAC {
		bad("MAC: want %s, found %s", want.MAC, a.HardwareAddr)
	}
	if tx, err := txOffload(want.Name); err != nil {
		bad("%w", err)
	} else if tx && !want.TxOffload {
		bad("transmit checksum offload is on: the userspace datapath of Open vSwitch treats such packets as invalid")
	}
	have, err := peerAddresses(l)
	if err != nil {
		bad("%w", err)
	}
	for _, p := range want.Addresses {
		if !slices.ContainsFunc(have, func(a netlink.Addr) bool { return prefixOf(a.IPNet) == p }) {
			bad("address %s: not there", p)
		}
	}
	for _, w := range want.AllRoutes() {
		all, err := routes(family(w.Dst.Addr()), map[int]string{a.Index: a.Name})
		if err != nil {
			bad("%w", err)
		}
		if !slices.ContainsFunc(all, func(r host.Route) bool {
			return r.Dst == w.Dst && r.Dev == a.Name &&
				r.Via == w.Via
		}) {
			bad("route %s via %s: not there", w.Dst, w.Via)
		}
	}
	return errors.Join(errs...)
}
