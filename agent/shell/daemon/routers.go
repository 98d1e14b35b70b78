//go:build linux

package daemon

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// This file reads routes without package netlink, which does not know nexthop objects.

const (
	// attrNexthopID is the route attribute RTA_NH_ID of linux/rtnetlink.h.
	attrNexthopID = 30
	// The sizes of struct nhmsg and struct nexthop_grp of linux/nexthop.h.
	sizeofNexthopHeader     = 8
	sizeofNexthopGroupEntry = 8
)

// nextHop is one path of a route. router is invalid if the path has no gateway.
type nextHop struct {
	linkIndex int
	router    netip.Addr
}

// defaultRouters returns the sorted next hops of the main table's default routes that use the given link. It reads the
// calling thread's network namespace. Routes that cannot be read are omitted.
func defaultRouters(linkIndex int) []netip.Addr {
	hops, _ := defaultHops(unix.AF_UNSPEC) // an interrupted dump still has routes
	var routers []netip.Addr
	for _, hop := range hops {
		if hop.linkIndex == linkIndex {
			routers = append(routers, hop.router)
		}
	}
	slices.SortFunc(routers, netip.Addr.Compare)
	return slices.Compact(routers)
}

// defaultHops returns the next hops with a router, of the main table's default routes in the given address family. The
// result isComplete is false if the dump has failed or was interrupted.
func defaultHops(family uint8) (hops []nextHop, isComplete bool) {
	request := nl.NewNetlinkRequest(unix.RTM_GETROUTE, unix.NLM_F_DUMP)
	request.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{Family: family}})
	messages, err := request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWROUTE)
	for _, message := range messages {
		header := nl.DeserializeRtMsg(message)
		isIP := header.Family == unix.AF_INET || header.Family == unix.AF_INET6
		if !isIP || header.Dst_len != 0 || header.Table != unix.RT_TABLE_MAIN {
			continue
		}
		for _, hop := range routeNextHops(attributesByType(message[unix.SizeofRtMsg:])) {
			if hop.router.IsValid() {
				hops = append(hops, hop)
			}
		}
	}
	return hops, err == nil
}

// routeNextHops returns the paths of the route that has the given netlink attributes.
func routeNextHops(route map[uint16][]byte) []nextHop {
	if id, found := route[attrNexthopID]; found {
		return objectNextHops(id)
	}
	paths, isMultipath := route[unix.RTA_MULTIPATH]
	if !isMultipath {
		return []nextHop{{linkIndex: linkIndexOf(route[unix.RTA_OIF]), router: gatewayOf(route)}}
	}
	var hops []nextHop
	for len(paths) >= unix.SizeofRtNexthop {
		header := nl.DeserializeRtNexthop(paths).RtNexthop
		length := int(header.Len)
		if length < unix.SizeofRtNexthop || length > len(paths) {
			break
		}
		path := attributesByType(paths[unix.SizeofRtNexthop:length])
		hops = append(hops, nextHop{linkIndex: int(header.Ifindex), router: gatewayOf(path)})
		paths = paths[length:]
	}
	return hops
}

// objectNextHops returns the next hops in a kernel nexthop object or group ("ip nexthop"), given its ID in netlink's
// encoding. The lookup is needed because a route that uses such an object lists the hops itself only while the sysctl
// net.ipv4.nexthop_compat_mode is on.
func objectNextHops(id []byte) []nextHop {
	request := nl.NewNetlinkRequest(unix.RTM_GETNEXTHOP, 0)
	request.AddRawData(make([]byte, sizeofNexthopHeader))
	request.AddRawData(nl.NewRtAttr(unix.NHA_ID, id).Serialize())
	messages, err := request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWNEXTHOP)
	if err != nil || len(messages) == 0 {
		return nil
	}
	object := attributesByType(messages[0][sizeofNexthopHeader:])
	group, isGroup := object[unix.NHA_GROUP]
	if !isGroup {
		router, _ := netip.AddrFromSlice(object[unix.NHA_GATEWAY])
		return []nextHop{{linkIndex: linkIndexOf(object[unix.NHA_OIF]), router: router}}
	}
	var hops []nextHop
	for entry := range slices.Chunk(group, sizeofNexthopGroupEntry) {
		hops = append(hops, objectNextHops(entry[:4])...) // an entry begins with the member's ID
	}
	return hops
}

// gatewayOf returns the gateway in the netlink attributes of a route or of one of its paths. The gateway of an IPv4
// route may be an IPv6 address (RFC 8950).
func gatewayOf(attributes map[uint16][]byte) netip.Addr {
	address := attributes[unix.RTA_GATEWAY]
	if via := attributes[unix.RTA_VIA]; len(via) > 2 {
		address = via[2:] // struct rtvia begins with the address family
	}
	gateway, _ := netip.AddrFromSlice(address)
	return gateway
}

// linkIndexOf decodes a netlink attribute that holds an interface index. It returns 0 for a missing attribute.
func linkIndexOf(attribute []byte) int {
	if len(attribute) != 4 {
		return 0
	}
	return int(binary.NativeEndian.Uint32(attribute))
}

// attributesByType returns the values of the netlink attributes in b. The map is empty if b is malformed.
func attributesByType(b []byte) map[uint16][]byte {
	attributes, _ := nl.ParseRouteAttr(b)
	values := map[uint16][]byte{}
	for _, attribute := range attributes {
		values[attribute.Attr.Type] = attribute.Value
	}
	return values
}
