//go:build linux

package linux

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/host"
	"towtank/datapath/kubechains"
)

// watchGone subscribes to kernel notifications, to detect when Towtank's configuration is undone. Until Close, it
// passes a GoneEvent to Config.Gone in these cases:
//   - One of Towtank's routes, policy rules or neighbours is removed, even by Towtank itself.
//   - Another program removes Towtank's iptables rules from nftables. A removal during or shortly after Towtank's own
//     iptables update is not reported, because the kernel's messages do not identify a rule well enough.
//   - IP forwarding is turned off.
//   - An rp_filter sysctl that Towtank has set changes.
//
// Reporting Towtank's own deletions is harmless, because the caller no longer wants those objects.
//
// watchGone also passes the routes of type local to Config.LocalRoutes, at the start and after each change.
func (h *Host) watchGone() error {
	here := netns.None()
	ns, err := h.dupNetns()
	if err != nil {
		return err
	}
	defer ns.Close()
	routes, err := nl.SubscribeAt(ns, here, unix.NETLINK_ROUTE, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_ROUTE,
		unix.RTNLGRP_IPV6_ROUTE,
		unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF)
	if err != nil {
		return fmt.Errorf("watch routes: %w", err)
	}
	filter, err := nl.SubscribeAt(ns, here, unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	if err != nil {
		routes.Close()
		return fmt.Errorf("watch netfilter: %w", err)
	}
	for _, s := range []*nl.NetlinkSocket{routes, filter} {
		_ = s.SetReceiveBufferSize(watchBufferSize, true) // without the privilege, the buffer keeps its default size
	}
	go func() {
		<-h.quit
		routes.Close()
		filter.Close()
	}()
	if err := h.postLocalRoutes(); err != nil {
		return err
	}
	go h.receiveLoop(routes, func(m syscall.NetlinkMessage) (datapath.Key, bool) {
		if isLocalRoute(m) {
			h.localRoutesChanged()
		}
		if changesNetworks(m) {
			h.networksChanged()
		}
		h.noteRouteChange(m)
		return h.goneFromRtnetlink(m)
	})
	touched := false
	go h.receiveLoop(filter, func(m syscall.NetlinkMessage) (datapath.Key, bool) {
		return h.goneFromNftables(m, &touched)
	})
	return nil
}

// watchBufferSize is the receive buffer size, in bytes, of the netlink sockets that watch for removed routes and
// netfilter rules. If a buffer overflows, messages are lost and the node's whole configuration must be read again. The
// default of 200 KB is too small for a transaction with the rules of several hundred Egress IPs.
const watchBufferSize = 16 << 20

// receiveLoop reads kernel notifications from the socket s until the socket is closed. It calls removedKey for each
// message. If removedKey returns a key and true, receiveLoop passes a GoneEvent with that key to Config.Gone.
//
// If the receive buffer has overflowed, any object may have been removed. receiveLoop then sends a GoneEvent with an
// empty key, and reads the routes of type local and the default routes again.
func (h *Host) receiveLoop(s *nl.NetlinkSocket, removedKey func(syscall.NetlinkMessage) (datapath.Key, bool)) {
	for {
		msgs, _, err := s.Receive()
		switch {
		case errors.Is(err, os.ErrClosed), errors.Is(err, unix.EBADF):
			return
		case errors.Is(err, unix.ENOBUFS):
			h.postGone(datapath.Key{})
			h.localRoutesChanged()
			h.networksChanged()
			h.routesChanged(ctscan.Everything())
		case err != nil:
			select {
			case <-h.quit:
				return
			case <-time.After(resubscribeDelay):
			}
		}
		for _, m := range msgs {
			if k, is := removedKey(m); is {
				h.postGone(k)
			}
		}
	}
}

func (h *Host) postGone(k datapath.Key) {
	if h.cfg.Gone != nil {
		h.cfg.Post(func() { h.cfg.Gone(datapath.GoneEvent{Key: k}) })
	}
}

// rtnlHeaderLen is the length of struct rtmsg, struct fib_rule_hdr and struct ndmsg, in bytes.
const rtnlHeaderLen = 12

// goneFromRtnetlink reports whether the rtnetlink message m may mean that one of Towtank's routes, policy rules,
// neighbours or sysctl values was removed or replaced. If so, it also returns the key of that object. Any route that
// another program adds to one of Towtank's routing tables counts as a possible replacement.
func (h *Host) goneFromRtnetlink(m syscall.NetlinkMessage) (datapath.Key, bool) {
	none := datapath.Key{}
	if m.Header.Type == unix.RTM_NEWNETCONF {
		return h.goneFromNetconf(m.Data)
	}
	if len(m.Data) < rtnlHeaderLen {
		return none, false
	}
	at, err := parseAttributes(m.Data[rtnlHeaderLen:])
	if err != nil {
		return none, false
	}
	number := func(attr uint16) uint32 {
		if v := at[attr]; len(v) == 4 {
			return binary.NativeEndian.Uint32(v)
		}
		return 0
	}
	fam := m.Data[0]
	bits := int(m.Data[1])
	prefix := func(attr uint16, bits int) netip.Prefix {
		if a, ok := netip.AddrFromSlice(at[attr]); ok {
			return netip.PrefixFrom(a, bits)
		}
		if fam == unix.AF_INET6 {
			return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	switch m.Header.Type {
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		o := host.Route{Dst: prefix(unix.RTA_DST, bits), Table: number(unix.RTA_TABLE),
			Metric: number(unix.RTA_PRIORITY), Proto: m.Data[5]}
		ours := o.Proto == host.ProtoTowtank
		// If a foreign route replaces ours, the kernel sends only RTM_NEWROUTE.
		return o.Key(), host.IsOurTable(o.Table) && ours == (m.Header.Type == unix.RTM_DELROUTE)
	case unix.RTM_DELRULE:
		if p := at[nl.FRA_PROTOCOL]; len(p) != 1 || p[0] != host.ProtoTowtank {
			return none, false
		}
		o := host.Rule{
			Family: host.V4, Priority: number(nl.FRA_PRIORITY), FwMark: number(nl.FRA_FWMARK),
			FwMask: number(nl.FRA_FWMASK), Table: number(nl.FRA_TABLE),
			IIF: string(bytes.TrimRight(at[nl.FRA_IIFNAME], "\x00")),
		}
		if fam == unix.AF_INET6 {
			o.Family = host.V6
		}
		if src := int(m.Data[2]); src > 0 {
			o.From = prefix(nl.FRA_SRC, src)
		}
		return o.Key(), true
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		p, ip := at[attrNeighbourProto], prefix(unix.NDA_DST, 0).Addr()
		permanent := binary.NativeEndian.Uint16(m.Data[8:])&unix.NUD_PERMANENT != 0
		ours := len(p) == 1 && p[0] == host.ProtoTowtank
		stillPermanent := m.Header.Type == unix.RTM_NEWNEIGH && permanent
		if !ours || stillPermanent {
			return none, false
		}
		link, _ := h.linkName(int(binary.NativeEndian.Uint32(m.Data[4:])))
		return host.Neighbour{IP: ip, Link: link, Proxy: m.Data[10]&unix.NTF_PROXY != 0}.Key(), link != ""
	}
	return none, false
}

// Attributes of struct netconfmsg (linux/netconf.h), and the index that stands for all links.
const (
	netconfIndex      = 1
	netconfForwarding = 2
	netconfRPFilter   = 3
	netconfAll        = -1
)

// goneFromNetconf examines the payload of an RTM_NEWNETCONF message. It reports whether IP forwarding was turned off,
// or whether a link's rp_filter no longer has the value that Towtank last wrote or read. If so, it also returns the key
// of the affected sysctl.
func (h *Host) goneFromNetconf(data []byte) (datapath.Key, bool) {
	const header = 4 // struct netconfmsg is one byte, and padded
	if len(data) < header {
		return datapath.Key{}, false
	}
	at, err := parseAttributes(data[header:])
	if err != nil || len(at[netconfIndex]) != 4 {
		return datapath.Key{}, false
	}
	index := int(int32(binary.NativeEndian.Uint32(at[netconfIndex])))
	on := at[netconfForwarding]
	filter := at[netconfRPFilter]
	switch {
	case index == netconfAll && len(on) == 4:
		name := "net.ipv4.ip_forward"
		if data[0] == unix.AF_INET6 {
			name = "net.ipv6.conf.all.forwarding"
		}
		return host.Sysctl{Name: name}.Key(), binary.NativeEndian.Uint32(on) == 0
	case len(filter) == 4 && on == nil: // a message with all settings only announces a new link
		link, _ := h.linkName(index)
		name := host.SysctlName("ipv4", link, "rp_filter")
		known, ours := h.sysctls.Load(name)
		return host.Sysctl{Name: name}.Key(), ours && known != fmt.Sprint(binary.NativeEndian.Uint32(filter))
	}
	return datapath.Key{}, false
}

// goneFromNftables reports whether the notification m ends an nftables transaction in which another program removed
// Towtank's iptables rules or chains. The returned key stands for all iptables objects.
//
// The flag *sawRemoval remembers a removal until the transaction ends, so pass the same pointer with every message. A
// transaction counts as Towtank's own if it ends during Towtank's iptables update, or within ownRestoreGrace after that
// update.
func (h *Host) goneFromNftables(m syscall.NetlinkMessage, sawRemoval *bool) (datapath.Key, bool) {
	has := func(text string) bool { return bytes.Contains(m.Data, []byte(text)) }
	switch m.Header.Type & 0xff {
	case unix.NFT_MSG_DELRULE, unix.NFT_MSG_DELCHAIN:
		// A running kube-proxy rewrites its chains at every sync, which must not cause a dump of the node each time.
		if slices.ContainsFunc(kubechains.Names, has) {
			break
		}
		*sawRemoval = *sawRemoval || has(host.SetPrefix) || (has("towtank-") && !has(guardTablePrefix))
	case unix.NFT_MSG_NEWGEN: // ends a transaction
		was := *sawRemoval
		*sawRemoval = false
		byOtherProgram := was && sinceStart()-time.Duration(h.lastRestoreEnd.Load()) > ownRestoreGrace
		return datapath.Key{Kind: datapath.KindIPTables}, byOtherProgram
	}
	return datapath.Key{}, false
}

var processStart = time.Now()

// sinceStart returns the monotonic time since the process started. Changes to the wall clock do not affect it.
func sinceStart() time.Duration { return time.Since(processStart) }

// ownRestoreGrace is how long after our last iptables update the nftables notifications are still attributed to that
// update.
const ownRestoreGrace = 300 * time.Millisecond
