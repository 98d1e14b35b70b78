// Package nodeconfig finds the part of an agent's configuration that differs from node to node: the Pod CIDRs, the
// transport addresses, and the uplink with its MTU. It also notices when they change. Real and simulated agents both
// use it.
package nodeconfig

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
)

// Place describes the link on which an IP address is configured.
type Place struct {
	Subnet netip.Prefix // the address with its prefix length
	Link   string
	MTU    int // of the link, in bytes
	// IsAdded is set for an address that Towtank has added. IsUnfit is set for an IPv6 address that cannot be a lasting
	// source, such as a deprecated or temporary one. Only a List function sets these two fields.
	IsAdded, IsUnfit bool
}

// isUsable reports whether the address can be the node's own.
func (p Place) isUsable() bool { return !p.IsAdded && !p.IsUnfit && p.Subnet.Addr().IsGlobalUnicast() }

// Find is a function that returns all links on which an address is configured, ordered by link index.
type Find func(netip.Addr) ([]Place, error)

// Learn fills in the node-specific fields of the configuration c from the given Node. These are the node name, the Pod
// CIDRs, the transport addresses (used for traffic between nodes), the uplink and its MTU.
//
// The link with the first usable InternalIP becomes the uplink. The transport address of the other IP family must be on
// the same link. After an error, the caller should wait and try again.
func Learn(c *config.Config, node *corev1.Node, find Find) error {
	c.NodeName = node.Name
	cidrs := node.Spec.PodCIDRs
	if len(cidrs) == 0 && node.Spec.PodCIDR != "" {
		cidrs = []string{node.Spec.PodCIDR}
	}
	if len(cidrs) == 0 {
		return fmt.Errorf("node %s has no spec.podCIDRs, which the agent needs even if another IPAM allocates Pod "+
			"addresses: the node's gateway uses the first address, and other nodes identify the node by it", node.Name)
	}
	for _, s := range cidrs {
		p, err := boundary.ParsePrefix(s)
		if err != nil {
			return fmt.Errorf("node %s: spec.podCIDRs: %w", node.Name, err)
		}
		c.PodCIDRs = append(c.PodCIDRs, p)
	}
	ips := InternalIPs(node)
	var missing []error
	for _, ip := range ips {
		if _, has := c.Transport(ip.Is6()); has {
			continue
		}
		if err := useAddress(c, ip, find); err != nil {
			missing = append(missing, fmt.Errorf("node %s: InternalIP %s: %w", node.Name, ip, err))
		}
	}
	for _, p := range c.PodCIDRs {
		// Fail so that the caller retries: one family's address may be configured slightly later than the other's.
		if _, has := c.Transport(p.Addr().Is6()); !has && hasFamily(ips, p.Addr().Is6()) {
			return errors.Join(missing...)
		}
	}
	if c.UplinkMTU == 0 {
		return errors.Join(append(missing, fmt.Errorf("node %s has no transport address", node.Name))...)
	}
	return nil
}

// useAddress sets ip in the configuration c as the node's address for traffic between nodes, in the IP family of ip.
// The link that has this address becomes the uplink. useAddress fails if no link has the address, or if another link is
// already the uplink.
func useAddress(c *config.Config, ip netip.Addr, find Find) error {
	places, err := find(ip)
	if err != nil {
		return err
	}
	if len(places) == 0 {
		return errors.New("no link on this node has this address")
	}
	at := places[0]
	if c.UplinkMTU != 0 && at.Link != c.Uplink {
		return fmt.Errorf("the address is on link %s, but the first InternalIP is on %s", at.Link, c.Uplink)
	}
	setUplink(c, at)
	return nil
}

// setUplink stores the link of the given place as the uplink, and its address as a transport address.
func setUplink(c *config.Config, at Place) {
	c.Uplink = at.Link
	c.UplinkMTU = at.MTU
	if at.Subnet.Addr().Is6() {
		c.TransportV6 = at.Subnet
	} else {
		c.TransportV4 = at.Subnet
	}
}

// InternalIPs returns the valid addresses of type InternalIP in the status of node.
func InternalIPs(node *corev1.Node) (ips []netip.Addr) {
	for _, a := range node.Status.Addresses {
		if ip, err := boundary.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP {
			ips = append(ips, ip)
		}
	}
	return ips
}

func hasFamily(ips []netip.Addr, v6 bool) bool {
	return slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.Is6() == v6 })
}
