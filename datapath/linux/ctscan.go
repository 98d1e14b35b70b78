//go:build linux

package linux

import (
	"encoding/binary"
	"fmt"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/stream"
)

// ScanConntrack is a ctscan.Scanner for the kernel's conntrack table. It reads all zones and IP families in one pass,
// on a separate thread. With the kernel datapath, the table includes the zones of Open vSwitch.
func (h *Host) ScanConntrack(r ctscan.Request, visit func(ctscan.Batch), done func(error)) {
	h.runInBackground(func() error {
		if err := scanConntrack(r, &stream.ScanSender{Post: h.cfg.Post, Visit: visit, Closed: h.quit}); err != nil {
			return fmt.Errorf("read conntrack: %w", err)
		}
		return nil
	}, done)
}

func scanConntrack(r ctscan.Request, out *stream.ScanSender) error {
	var finder *exitFinder // most scans need none
	defer func() {
		if finder != nil {
			finder.socket.close()
		}
	}()
	err := eachRawEntry(unix.AF_UNSPEC, nil, func(attrs []byte) (err error) {
		if protocolOf(attrs) == unix.IPPROTO_TCP {
			return nil // most entries, so they are not even decoded
		}
		e := entryOf(attrs)
		switch {
		case !r.Selects(e):
			return nil
		case !r.NeedsExits(e):
			return out.Add(e, nil)
		case finder == nil:
			if finder, err = newExitFinder(r.Ingress); err != nil {
				return err
			}
		}
		return out.Add(e, finder.exitsOf(e))
	})
	if err != nil {
		return err
	}
	return out.Send()
}

// exitFinder asks the kernel by which devices it forwards the requests of conntrack entries, as `ip route get` does.
type exitFinder struct {
	socket    *netlinkSocket
	linkNames map[int]string
	ingress   int // the index of the link on which the requests arrive, or 0 if that link does not exist
	// untested has the links whose only global IPv6 addresses have not passed duplicate address detection. MASQUERADE
	// would give a new flow there the address of another link, for good.
	untested map[int]bool
}

func newExitFinder(ingress string) (*exitFinder, error) {
	f := &exitFinder{}
	err := retryInterruptedDump(func() (err error) {
		if _, f.linkNames, err = linkList(); err != nil {
			return err
		}
		addresses, err := netlink.AddrList(nil, netlink.FAMILY_V6)
		f.untested = untestedLinks(addresses)
		return err
	})
	if err != nil {
		return nil, err
	}
	for index, name := range f.linkNames {
		if name == ingress {
			f.ingress = index
		}
	}
	if f.socket, err = openNetlink(unix.NETLINK_ROUTE); err != nil {
		return nil, err
	}
	return f, nil
}

// untestedLinks returns the indexes of the links whose global addresses are all tentative.
func untestedLinks(addresses []netlink.Addr) map[int]bool {
	untested := map[int]bool{}
	for _, a := range addresses {
		if a.Scope == unix.RT_SCOPE_UNIVERSE {
			others, hasOthers := untested[a.LinkIndex]
			untested[a.LinkIndex] = a.Flags&unix.IFA_F_TENTATIVE != 0 && (others || !hasOthers)
		}
	}
	return untested
}

// exitsOf returns the devices of the route that the requests of the entry e take. It returns nil if there is no such
// route, or if one of its devices has no usable address yet. It uses the connection's mark as the packet mark, which is
// right if the host's rules restore one from the other.
func (f *exitFinder) exitsOf(e datapath.ConntrackEntry) (exits []string) {
	if f.ingress == 0 {
		return nil
	}
	isTooEarly := false
	add := func(rawIndex []byte) {
		index := int(binary.NativeEndian.Uint32(rawIndex))
		isTooEarly = isTooEarly || (e.ReplySrc.Addr().Is6() && f.untested[index])
		if name, ok := f.linkNames[index]; ok {
			exits = append(exits, name)
		}
	}
	// The kernel reports a missing route, a blackhole and a rejected source as errors of the request.
	_ = f.socket.exchange(f.routeRequest(e), func(route []byte) error {
		attrs := route[unix.SizeofRtMsg:]
		if index := attribute(attrs, unix.RTA_OIF); len(index) == 4 {
			add(index)
		}
		for hops := attribute(attrs, unix.RTA_MULTIPATH); len(hops) >= unix.SizeofRtNexthop; {
			// struct rtnexthop has its length, flags and weight, and then the link's index.
			if hops[2]&unix.RTNH_F_DEAD == 0 {
				add(hops[4:])
			}
			length := max(int(binary.NativeEndian.Uint16(hops)), unix.SizeofRtNexthop)
			hops = hops[min((length+3)&^3, len(hops)):]
		}
		return nil
	})
	if isTooEarly {
		return nil
	}
	return exits
}

func (f *exitFinder) routeRequest(e datapath.ConntrackEntry) *nl.NetlinkRequest {
	client, server := e.OrigSrc, e.ReplySrc
	bits := uint8(server.Addr().BitLen())
	r := nl.NewNetlinkRequest(unix.RTM_GETROUTE, 0)
	// RTM_F_FIB_MATCH returns all next hops, because the choice among them can depend on the sender's socket.
	r.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{
		Family: uint8(family(server.Addr())), Dst_len: bits, Src_len: bits, Flags: unix.RTM_F_FIB_MATCH,
	}})
	r.AddData(nl.NewRtAttr(unix.RTA_DST, server.Addr().AsSlice()))
	r.AddData(nl.NewRtAttr(unix.RTA_SRC, client.Addr().AsSlice()))
	r.AddData(nl.NewRtAttr(unix.RTA_IIF, nativeEndian32(uint32(f.ingress))))
	r.AddData(nl.NewRtAttr(unix.RTA_MARK, nativeEndian32(e.Mark)))
	if e.Proto == unix.IPPROTO_UDP { // the kernel rejects a request for SCTP
		r.AddData(nl.NewRtAttr(unix.RTA_IP_PROTO, []byte{e.Proto}))
		r.AddData(nl.NewRtAttr(unix.RTA_SPORT, binary.BigEndian.AppendUint16(nil, client.Port())))
		r.AddData(nl.NewRtAttr(unix.RTA_DPORT, binary.BigEndian.AppendUint16(nil, server.Port())))
	}
	return r
}
