//go:build linux

package linux

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/host"
)

// attrNeighbourProto is NDA_PROTOCOL (linux/neighbour.h), which identifies the creator of a neighbour entry. The
// netlink library does not define it.
const attrNeighbourProto = 12

// attrAddressProto is the netlink attribute IFA_PROTO (linux/if_addr.h), which identifies the creator of an address.
// Linux before 5.18 ignores the attribute. On such a kernel, Towtank records its addresses in the state file
// (state.Addresses). attrAddressProto is a variable so that a test can simulate an old kernel.
var attrAddressProto uint16 = 11

func linkIndex(link string) (int, error) {
	l, err := netlink.LinkByName(link)
	if err != nil {
		return 0, fmt.Errorf("link %s: %w", link, err)
	}
	return l.Attrs().Index, nil
}

// linkIndexOrZero returns the interface index of the link with the given name, or 0 and no error if the link does not
// exist.
func linkIndexOrZero(link string) (int, error) {
	i, err := linkIndex(link)
	if _, ok := errors.AsType[netlink.LinkNotFoundError](err); ok {
		return 0, nil
	}
	return i, err
}

func family(a netip.Addr) int {
	if a.Is4() {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

func prefixOf(n *net.IPNet) netip.Prefix {
	a, _ := netip.AddrFromSlice(n.IP)
	ones, _ := n.Mask.Size()
	return netip.PrefixFrom(a.Unmap(), ones)
}

func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

func nativeEndian32(v uint32) []byte { return binary.NativeEndian.AppendUint32(nil, v) }

// parseAttributes parses the netlink attributes in b, and returns their values by type.
func parseAttributes(b []byte) (map[uint16][]byte, error) {
	list, err := nl.ParseRouteAttr(b)
	if err != nil {
		return nil, err
	}
	m := make(map[uint16][]byte, len(list))
	for _, a := range list {
		m[a.Attr.Type&nl.NLA_TYPE_MASK] = a.Value
	}
	return m, nil
}

// lifetimes returns the struct ifa_cacheinfo for an address that never expires. The preferred lifetime is 0 if
// isDeprecated is true, and infinite otherwise.
func lifetimes(isDeprecated bool) []byte {
	preferred := uint32(0xffffffff)
	if isDeprecated {
		preferred = 0
	}
	return append(append(nativeEndian32(preferred), nativeEndian32(0xffffffff)...), make([]byte, 8)...)
}

// addresses lists all IP addresses of the node, including addresses that Towtank did not add. linkNames maps interface
// indexes to link names.
func (h *Host) addresses(linkNames map[int]string) ([]host.Address, error) {
	req := nl.NewNetlinkRequest(unix.RTM_GETADDR, unix.NLM_F_DUMP)
	req.AddData(nl.NewIfAddrmsg(unix.AF_UNSPEC))
	msgs, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWADDR)
	if err != nil {
		return nil, fmt.Errorf("addresses: %w", err)
	}
	var out []host.Address
	for _, m := range msgs {
		hdr := nl.DeserializeIfAddrmsg(m)
		at, err := parseAttributes(m[hdr.Len():])
		if err != nil {
			return nil, fmt.Errorf("addresses: %w", err)
		}
		ip, ok := at[unix.IFA_LOCAL]
		if !ok {
			ip = at[unix.IFA_ADDRESS]
		}
		a, ok := netip.AddrFromSlice(ip)
		if !ok {
			continue
		}
		o := host.Address{Prefix: netip.PrefixFrom(a, int(hdr.Prefixlen)), Link: linkNames[int(hdr.Index)]}
		if p := at[attrAddressProto]; len(p) > 0 {
			o.Proto = p[0]
			h.keepsAddressProto = h.keepsAddressProto || o.Proto == host.ProtoTowtank
		}
		if o.Proto == 0 {
			o.Proto = h.state.Addresses[o.Key().Name]
		}
		if f := at[unix.IFA_FLAGS]; len(f) == 4 {
			o.NoPrefixRoute = binary.NativeEndian.Uint32(f)&unix.IFA_F_NOPREFIXROUTE != 0
		}
		if c := at[unix.IFA_CACHEINFO]; len(c) >= 4 {
			o.Deprecated = a.Is6() && binary.NativeEndian.Uint32(c) == 0
		}
		out = append(out, o)
	}
	return out, nil
}

func (h *Host) findAddress(o host.Address, i int) (have host.Address, found bool, err error) {
	all, err := h.addresses(map[int]string{i: o.Link})
	if err != nil {
		return have, false, err
	}
	for _, a := range all {
		if a.Link == o.Link && a.Prefix == o.Prefix {
			return a, true, nil
		}
	}
	return have, false, nil
}

func (h *Host) putAddress(o host.Address) error {
	link, err := netlink.LinkByName(o.Link)
	if err != nil {
		return fmt.Errorf("link %s: %w", o.Link, err)
	}
	i := link.Attrs().Index
	if err := h.deleteOtherLength(o, i); err != nil {
		return err
	}
	have, found, err := h.findAddress(o, i)
	switch {
	case err != nil:
		return err
	case have == o:
		return nil
	case found && have.Proto != o.Proto && !isOurAlias(aliasOf(link)):
		return fmt.Errorf("%w (protocol %d)", datapath.ErrNotOurs, have.Proto)
	case found && have.NoPrefixRoute != o.NoPrefixRoute:
		if err := changeAddress(unix.RTM_DELADDR, 0, i, have); err != nil {
			return err
		}
	}
	// In Linux 6.1, replacing an IPv4 address does not change its protocol. So the gateway address that we take over
	// from Antrea stays without one, and must be recorded in the state file.
	if h.keepsAddressProto && (!found || have.Proto == o.Proto) {
		return changeAddress(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, i, o)
	}
	// The kernel version does not show whether IFA_PROTO is supported, because distributions backport it.
	if err := h.state.saveAddressProto(o.Key().Name, o.Proto); err != nil {
		return err
	}
	if err := changeAddress(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, i, o); err != nil {
		return err
	}
	_, _, err = h.findAddress(o, i) // reading the address back sets h.keepsAddressProto
	return err
}

// deleteOtherLength prepares for adding the IPv6 address o to the link with the given index. If Towtank has already
// added the same IP to that link with another prefix length, deleteOtherLength deletes the old address. A link can have
// an IPv6 address only once, and replacing the address would keep the old length. For IPv4, deleteOtherLength does
// nothing.
func (h *Host) deleteOtherLength(o host.Address, index int) error {
	if !o.Prefix.Addr().Is6() {
		return nil
	}
	all, err := h.addresses(map[int]string{index: o.Link})
	if err != nil {
		return err
	}
	for _, a := range all {
		if a.Link == o.Link && a.Proto == o.Proto && a.Prefix.Addr() == o.Prefix.Addr() && a.Prefix != o.Prefix {
			return h.deleteAddress(a)
		}
	}
	return nil
}

func (h *Host) deleteAddress(o host.Address) error {
	i, err := linkIndexOrZero(o.Link)
	if err != nil || i == 0 {
		return err
	}
	have, found, err := h.findAddress(o, i)
	if err != nil || !found || have.Proto != o.Proto {
		return err
	}
	if err := changeAddress(unix.RTM_DELADDR, 0, i, have); err != nil {
		return err
	}
	return h.state.saveAddressProto(o.Key().Name, 0)
}

func changeAddress(msg, flags, i int, o host.Address) error {
	ip := o.Prefix.Addr()
	req := nl.NewNetlinkRequest(msg, flags|unix.NLM_F_ACK)
	hdr := nl.NewIfAddrmsg(family(ip))
	hdr.Index, hdr.Prefixlen = uint32(i), uint8(o.Prefix.Bits())
	req.AddData(hdr)
	req.AddData(nl.NewRtAttr(unix.IFA_LOCAL, ip.AsSlice()))
	req.AddData(nl.NewRtAttr(unix.IFA_ADDRESS, ip.AsSlice()))
	if msg == unix.RTM_NEWADDR {
		flags := uint32(unix.IFA_F_PERMANENT)
		if ip.Is6() {
			flags |= unix.IFA_F_NODAD
		}
		if o.NoPrefixRoute {
			flags |= unix.IFA_F_NOPREFIXROUTE
		}
		req.AddData(nl.NewRtAttr(unix.IFA_FLAGS, nativeEndian32(flags)))
		req.AddData(nl.NewRtAttr(unix.IFA_CACHEINFO, lifetimes(o.Deprecated)))
		req.AddData(nl.NewRtAttr(int(attrAddressProto), []byte{o.Proto}))
		if ip.Is4() && o.Prefix.Bits() < 31 {
			b := ipNet(o.Prefix)
			for j := range b.IP {
				b.IP[j] |= ^b.Mask[j]
			}
			req.AddData(nl.NewRtAttr(unix.IFA_BROADCAST, b.IP))
		}
	}
	_, err := req.Execute(unix.NETLINK_ROUTE, 0)
	return err
}

func (h *Host) dumpAddresses(names map[int]string) ([]datapath.Object, error) {
	all, err := h.addresses(names)
	if err != nil {
		return nil, err
	}
	var out []datapath.Object
	gone := maps.Clone(h.state.Addresses)
	for _, a := range all {
		delete(gone, a.Key().Name)
		if a.Proto == host.ProtoTowtank {
			out = append(out, a)
		}
	}
	for key := range gone { // if this address appears again, another program added it
		if err := h.state.saveAddressProto(key, 0); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func kernelRoute(o host.Route) (*netlink.Route, error) {
	r := &netlink.Route{
		Dst: ipNet(o.Dst), Table: int(o.Table), Protocol: netlink.RouteProtocol(o.Proto), Priority: int(o.Metric),
		Scope: netlink.SCOPE_UNIVERSE, Type: unix.RTN_UNICAST, Family: family(o.Dst.Addr()),
	}
	if o.Scope == "link" {
		r.Scope = netlink.SCOPE_LINK
	}
	if o.Type == host.RouteBlackhole {
		r.Type = unix.RTN_BLACKHOLE
		return r, nil
	}
	i, err := linkIndex(o.Dev)
	if err != nil {
		return nil, err
	}
	r.LinkIndex = i
	if o.Via.IsValid() {
		r.Gw = o.Via.AsSlice()
	}
	if o.Src.IsValid() {
		r.Src = o.Src.AsSlice()
	}
	if o.Onlink {
		r.Flags |= int(netlink.FLAG_ONLINK)
	}
	return r, nil
}

// routes lists the routes of an address family in all routing tables, including routes that Towtank did not add.
// linkNames maps interface indexes to link names.
func routes(fam int, linkNames map[int]string) ([]host.Route, error) {
	list, err := netlink.RouteListFiltered(fam, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return nil, fmt.Errorf("routes: %w", err)
	}
	var out []host.Route
	for _, r := range list {
		o := host.Route{
			Dev: linkNames[r.LinkIndex], Table: uint32(r.Table), Metric: uint32(r.Priority), Proto: uint8(r.Protocol),
			Onlink: r.Flags&int(netlink.FLAG_ONLINK) != 0,
		}
		switch {
		case r.Dst != nil:
			o.Dst = prefixOf(r.Dst)
		case fam == netlink.FAMILY_V4:
			o.Dst = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		default:
			o.Dst = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}
		if r.Gw != nil {
			o.Via = addrOf(r.Gw)
		}
		if r.Src != nil {
			o.Src = addrOf(r.Src)
		}
		if r.Scope == netlink.SCOPE_LINK {
			o.Scope = "link"
		}
		if r.Type == unix.RTN_BLACKHOLE {
			o.Type = host.RouteBlackhole
			o.Dev = ""
		}
		out = append(out, o)
	}
	return out, nil
}

// putRoute adds the route o, and replaces any route with the same table, destination and metric. This is safe because
// our routes are in Towtank's own tables.
func putRoute(o host.Route) error {
	r, err := kernelRoute(o)
	if err != nil {
		return err
	}
	return netlink.RouteReplace(r)
}

func deleteRoute(o host.Route) error {
	r, err := kernelRoute(o)
	if _, ok := errors.AsType[netlink.LinkNotFoundError](err); ok {
		return nil // gone with its link
	}
	if err != nil {
		return err
	}
	r.Src = nil
	r.Flags = 0
	if err := netlink.RouteDel(r); err != nil && !errors.Is(err, unix.ESRCH) {
		return err
	}
	return nil
}

// allRoutes is like routes, for all IP families that the kernel supports.
func allRoutes(linkNames map[int]string) ([]host.Route, error) {
	var all []host.Route
	for _, f := range families() {
		fam := netlink.FAMILY_V4
		if f == host.V6 {
			fam = netlink.FAMILY_V6
		}
		list, err := routes(fam, linkNames)
		if err != nil {
			return nil, err
		}
		all = append(all, list...)
	}
	return all, nil
}

func dumpRoutes(names map[int]string) ([]datapath.Object, error) {
	all, err := allRoutes(names)
	var out []datapath.Object
	for _, o := range all {
		if o.Proto == host.ProtoTowtank {
			out = append(out, o)
		}
	}
	return out, err
}

func kernelRule(o host.Rule) *netlink.Rule {
	r := netlink.NewRule()
	r.Priority = int(o.Priority)
	r.Table = int(o.Table)
	r.Protocol = o.Proto
	r.Family = netlink.FAMILY_V4
	if o.Family == host.V6 {
		r.Family = netlink.FAMILY_V6
	}
	if o.FwMask != 0 {
		mask := o.FwMask
		r.Mark = o.FwMark
		r.Mask = &mask
	}
	if o.From.IsValid() {
		r.Src = ipNet(o.From)
	}
	r.IifName = o.IIF
	return r
}

// probeIPv6 opens and closes an IPv6 socket, to check that the kernel supports IPv6. It is a variable so that a test
// can make it fail.
var probeIPv6 = func() error {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = unix.Close(fd)
	}
	return err
}

// families returns the IP families that the kernel supports: IPv4, and IPv6 unless it is disabled. Callers must list
// kernel objects only for these families. A kernel booted with ipv6.disable=1 answers an IPv6 request with EAFNOSUPPORT
// or with IPv4 objects.
func families() []host.Family {
	if errors.Is(probeIPv6(), unix.EAFNOSUPPORT) {
		return []host.Family{host.V4}
	}
	return []host.Family{host.V4, host.V6}
}

// rules lists all routing policy rules, including rules that Towtank did not add. Selectors for which host.Rule has no
// field are left out of the result.
func rules() ([]host.Rule, error) {
	var out []host.Rule
	for _, fam := range families() {
		list, err := netlink.RuleList(map[host.Family]int{host.V4: netlink.FAMILY_V4, host.V6: netlink.FAMILY_V6}[fam])
		if err != nil {
			return nil, fmt.Errorf("rules: %w", err)
		}
		for _, r := range list {
			o := host.Rule{Family: fam, Priority: uint32(r.Priority), IIF: r.IifName, FwMark: r.Mark,
				Table: uint32(r.Table), Proto: r.Protocol}
			if r.Mask != nil {
				o.FwMask = *r.Mask
			}
			if r.Src != nil {
				o.From = prefixOf(r.Src)
			}
			out = append(out, o)
		}
	}
	return out, nil
}

func ourRules(key datapath.Key) ([]host.Rule, error) {
	all, err := rules()
	var out []host.Rule
	for _, r := range all {
		if r.Proto == host.ProtoTowtank && r.Key() == key {
			out = append(out, r)
		}
	}
	return out, err
}

func putRule(o host.Rule) error {
	have, err := ourRules(o.Key())
	if err != nil {
		return err
	}
	exists := false
	for _, r := range have {
		if r == o {
			exists = true
			continue
		}
		if err := netlink.RuleDel(kernelRule(r)); err != nil {
			return err
		}
	}
	if exists {
		return nil
	}
	return netlink.RuleAdd(kernelRule(o))
}

func deleteRule(o host.Rule) error {
	have, err := ourRules(o.Key())
	if err != nil {
		return err
	}
	for _, r := range have {
		if err := netlink.RuleDel(kernelRule(r)); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}

func dumpRules(map[int]string) ([]datapath.Object, error) {
	all, err := rules()
	if err != nil {
		return nil, err
	}
	var out []datapath.Object
	for _, r := range all {
		if r.Proto == host.ProtoTowtank {
			out = append(out, r)
		}
	}
	return out, nil
}

func isOurAlias(alias string) bool {
	return len(alias) > len(host.AliasPrefix) && strings.HasPrefix(alias, host.AliasPrefix)
}
