package nodeconfig

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/state"
)

// ErrNoLink is the error of a List function for a link that does not exist.
var ErrNoLink = errors.New("the node has no interface of this name")

// AllLinks makes a List function return the addresses of all links.
const AllLinks = ""

// List is a function that returns the addresses of the named link, in the kernel's order.
type List func(link string) ([]Place, error)

// UseTransportInterface makes c.TransportInterface the uplink, if it is set. Call it after Learn. The interface needs
// an address of each IP family in which the node has both a Pod CIDR and an InternalIP. After an error, the caller
// should wait and try again.
func UseTransportInterface(c *config.Config, node *corev1.Node, list List) error {
	name := c.TransportInterface
	if name == "" || name == c.Uplink {
		return nil
	}
	places, err := list(name)
	if err != nil {
		return fmt.Errorf("node %s: transportInterface %s: %w", node.Name, name, err)
	}
	c.Internal = c.Interfaces()[0]
	c.TransportV4, c.TransportV6 = netip.Prefix{}, netip.Prefix{}
	for _, v6 := range []bool{false, true} {
		if !c.Internal.Address(v6).IsValid() {
			continue
		}
		at, found := chooseAddress(places, node, v6)
		_, hasPods := c.Gateway(v6)
		isOnlyFamily := !c.Internal.Address(!v6).IsValid()
		if found {
			setUplink(c, at)
		} else if hasPods || isOnlyFamily {
			return fmt.Errorf("node %s: transportInterface %s: the interface has no %s "+
				"(if it is a port of a bridge, name the bridge)", node.Name, name, usable(v6))
		}
	}
	return nil
}

// usable describes the addresses that chooseAddress accepts.
func usable(v6 bool) string {
	if v6 {
		return "global IPv6 address that is neither deprecated nor temporary"
	}
	return "IPv4 address, other than Egress and load-balancer IPs"
}

// chooseAddress picks the transport address of one IP family among the addresses of a link. It prefers the address that
// the Node already names, so that a restart changes nothing. Otherwise it takes the first global address. A /32 or /128
// that the Node does not list comes last, because the floating addresses of other software have that form. An IPv4
// /32 does so even if it is published, because it may have been chosen before the link had its own address.
func chooseAddress(places []Place, node *corev1.Node, v6 bool) (Place, bool) {
	published, _ := state.NodeOf(node).Transport(v6)
	rank := func(at Place) int {
		ip := at.Subnet.Addr()
		mayFloat := at.Subnet.IsSingleIP() && !slices.Contains(InternalIPs(node), ip)
		switch {
		case ip == published && (!mayFloat || v6): // DHCPv6 assigns a /128
			return 0
		case !mayFloat:
			return 1
		case ip == published:
			return 2
		}
		return 3
	}
	places = slices.DeleteFunc(slices.Clone(places), func(at Place) bool {
		return !at.isUsable() || at.Subnet.Addr().Is6() != v6
	})
	if len(places) == 0 {
		return Place{}, false
	}
	return slices.MinFunc(places, func(a, b Place) int { return rank(a) - rank(b) }), true
}
