package sim

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/boundary"
)

// hostLocal models the CNI IPAM plugin host-local, which allocates Pod addresses from a node's Pod CIDRs.
type hostLocal struct {
	cidrs     []netip.Prefix
	ownerByIP map[netip.Addr]boundary.Attachment
	last      map[bool]netip.Addr // the last allocated address, for IPv4 (false) and IPv6 (true)
}

// newHostLocal returns a store that allocates from the given CIDRs. All their addresses are free.
func newHostLocal(cidrs []netip.Prefix) *hostLocal {
	return &hostLocal{cidrs: cidrs, ownerByIP: map[netip.Addr]boundary.Attachment{}, last: map[bool]netip.Addr{}}
}

// SetNetworks replaces the networks from which addresses are allocated. Existing allocations are kept.
func (s *hostLocal) SetNetworks(cidrs []netip.Prefix) { s.cidrs = cidrs }

// Add allocates one address from each network to the attachment. For each network, the first rule that applies decides:
//   - If the attachment already has an address in the network, it keeps that address.
//   - If requestedIPs has an address of the network's IP family, Add takes that address, or fails if it is unavailable.
//   - Add takes the next free address after the last one that it chose, and wraps around at the end of the network.
func (s *hostLocal) Add(a boundary.Attachment, requestedIPs []netip.Addr) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, c := range s.cidrs {
		ip, err := s.pick(a, c, requestedIPs)
		if err != nil {
			return nil, err
		}
		out = append(out, netip.PrefixFrom(ip, c.Bits()))
	}
	for _, p := range out {
		s.ownerByIP[p.Addr()] = a
	}
	return out, nil
}

func (s *hostLocal) pick(a boundary.Attachment, cidr netip.Prefix, want []netip.Addr) (netip.Addr, error) {
	for _, ip := range s.addressesOf(a) {
		if cidr.Contains(ip) {
			return ip, nil
		}
	}
	for _, ip := range want {
		if ip.Is6() != cidr.Addr().Is6() {
			continue
		}
		switch first := cidr.Masked().Addr(); {
		case !cidr.Contains(ip), ip == first, isBroadcast(ip, cidr):
			return netip.Addr{}, fmt.Errorf("requested IP %s is no address for a Pod in %s", ip, cidr)
		case ip == first.Next():
			return netip.Addr{}, fmt.Errorf("requested IP %s is the gateway of %s", ip, cidr)
		}
		if o, used := s.ownerByIP[ip]; used {
			return netip.Addr{}, fmt.Errorf("requested IP %s is reserved by container %s", ip, o.ContainerID)
		}
		return ip, nil
	}
	first := cidr.Masked().Addr().Next().Next() // .1 is the gateway
	last := s.last[cidr.Addr().Is6()]
	start := first
	if last.IsValid() {
		start = last.Next()
	}
	// The second pass wraps around to the addresses before the last allocated one.
	for _, from := range []netip.Addr{start, first} {
		for ip := from; cidr.Contains(ip) && !isBroadcast(ip, cidr); ip = ip.Next() {
			if _, used := s.ownerByIP[ip]; !used {
				s.last[cidr.Addr().Is6()] = ip
				return ip, nil
			}
		}
	}
	return netip.Addr{}, fmt.Errorf("no IP addresses available in range set: %s", cidr)
}

func isBroadcast(ip netip.Addr, cidr netip.Prefix) bool {
	return ip.Is4() && !cidr.Contains(ip.Next())
}

// addressesOf returns the addresses of an attachment, sorted.
func (s *hostLocal) addressesOf(a boundary.Attachment) []netip.Addr {
	var out []netip.Addr
	for ip, o := range s.ownerByIP {
		if o == a {
			out = append(out, ip)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// Del frees the addresses of an attachment.
func (s *hostLocal) Del(a boundary.Attachment) {
	for _, ip := range s.addressesOf(a) {
		delete(s.ownerByIP, ip)
	}
}

// Unused returns the attachments that a CNI GC should free, sorted. An attachment qualifies if it is not in
// keepAttachments, and has at least one address that is not in keepIPs.
func (s *hostLocal) Unused(keepAttachments []boundary.Attachment, keepIPs []netip.Addr) []boundary.Attachment {
	var out []boundary.Attachment
	//determinism:ignore adds each attachment once, and the list is sorted
	for ip, a := range s.ownerByIP {
		if !slices.Contains(keepAttachments, a) && !slices.Contains(keepIPs, ip) && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, func(a, b boundary.Attachment) int {
		return cmp.Or(strings.Compare(a.ContainerID, b.ContainerID), strings.Compare(a.Ifname, b.Ifname))
	})
	return out
}

// Addresses returns all allocated addresses, sorted.
func (s *hostLocal) Addresses() []netip.Addr {
	return slices.SortedFunc(maps.Keys(s.ownerByIP), netip.Addr.Compare)
}

// Len returns the number of allocated addresses.
func (s *hostLocal) Len() int { return len(s.ownerByIP) }
