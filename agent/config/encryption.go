package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// The values of Config.Encryption. The empty value means off.
const (
	EncryptionOff = "off"
	// EncryptionPreferred encrypts the tunnels to nodes that have a WireGuard session with this node. It accepts both
	// encrypted and unencrypted tunnel packets.
	EncryptionPreferred = "preferred"
	// EncryptionRequired neither sends nor accepts a tunnel packet outside WireGuard.
	EncryptionRequired = "required"
)

// WireGuardPort is the UDP port of WireGuard on all nodes. It is in the same range as the agent's default gossip port,
// 10351, and below Linux's ephemeral ports. WireGuard's usual port, 51820, stays free for the node's own VPN.
const WireGuardPort = 10354

// Encrypts reports whether WireGuard encryption is on, that is, Encryption is "preferred" or "required".
func (s *Settings) Encrypts() bool {
	return s.Encryption == EncryptionPreferred || s.Encryption == EncryptionRequired
}

func (c *Config) validateEncryption() error {
	switch {
	case !c.Encrypts() && c.Encryption != EncryptionOff && c.Encryption != "":
		return fmt.Errorf("config: encryption %q: allowed are off, preferred, required", c.Encryption)
	case c.Encrypts() && c.TrafficMode != Encap:
		return fmt.Errorf("config: encryption %s needs trafficMode encap, found %s: only tunnels are encrypted",
			c.Encryption, c.TrafficMode)
	case c.Encrypts() && c.HardwareOffload:
		return fmt.Errorf("config: encryption %s and hardwareOffload exclude each other: "+
			"a network card would send tunnel packets past WireGuard", c.Encryption)
	case c.Encryption == EncryptionRequired && len(c.ClusterCIDRs) == 0:
		return errors.New("config: encryption required needs clusterCIDRs, the networks that contain the addresses " +
			"of all Pods")
	}
	return nil
}

// ValidateClusterCIDRs checks that ClusterCIDRs contains this node's Pod CIDRs, and overlaps neither the node's
// transport addresses nor the Service CIDRs. Every node runs this check, so ClusterCIDRs covers the Pod CIDRs of all
// nodes. Nothing is checked if encryption is off or ClusterCIDRs is empty.
func (c *Config) ValidateClusterCIDRs() error {
	if !c.Encrypts() || len(c.ClusterCIDRs) == 0 {
		return nil
	}
	for _, pods := range c.PodCIDRs {
		if !c.inClusterCIDRs(pods) {
			return fmt.Errorf("config: clusterCIDRs %v: none contains %s, the Pod CIDR of node %s", c.ClusterCIDRs,
				pods, c.NodeName)
		}
	}
	for _, cidr := range c.ClusterCIDRs {
		for _, address := range []netip.Prefix{c.TransportV4, c.TransportV6, c.Internal.V4, c.Internal.V6} {
			own := address.Addr()
			if cidr.Contains(own) {
				return fmt.Errorf("config: clusterCIDRs: %s contains %s, the address of node %s", cidr, own, c.NodeName)
			}
		}
		if i := slices.IndexFunc(c.ServiceCIDRs, cidr.Overlaps); i >= 0 {
			return fmt.Errorf("config: clusterCIDRs: %s overlaps the Service CIDR %s", cidr, c.ServiceCIDRs[i])
		}
	}
	return nil
}

func (c *Config) inClusterCIDRs(p netip.Prefix) bool {
	return slices.ContainsFunc(c.ClusterCIDRs, func(cidr netip.Prefix) bool {
		return cidr.Bits() <= p.Bits() && cidr.Contains(p.Addr())
	})
}

// Exposes reports whether encryption is on, and ClusterCIDRs is set but does not contain the given Pod address. Traffic
// to such a Pod can leak: a node that does not know the Pod yet sends to it in clear text.
func (c *Config) Exposes(pod netip.Addr) bool {
	return c.Encrypts() && len(c.ClusterCIDRs) > 0 && !c.inClusterCIDRs(netip.PrefixFrom(pod, pod.BitLen()))
}

// RouteMTU returns the MTU for a Pod's default routes, in bytes. That MTU is the size of the largest packet that still
// fits the uplink after the tunnel and WireGuard have added their headers. With IPv6 Pods, it is at least 1280.
// RouteMTU returns 0 if the routes need no MTU of their own, because encryption is off or Config.MTU is small enough.
//
// Encryption lowers only the MTU of the routes, not of the interface. Pods created before and after encryption is
// turned on or off therefore accept each other's largest packets.
func (c *Config) RouteMTU() int {
	if !c.Encrypts() {
		return 0
	}
	const (
		overIPv4, overIPv6 = 60, 80 // IP, UDP (8), WireGuard's header (16) and its authentication tag (16)
		padding            = 16     // WireGuard pads a packet to a multiple of this
		minIPv6MTU         = 1280   // RFC 8200, section 5; the node fragments the encrypted packet if it must
	)
	room := c.UplinkMTU - overIPv4
	if !c.TransportV4.IsValid() {
		room = c.UplinkMTU - overIPv6
	}
	mtu := room - room%padding - c.tunnelOverhead()
	if _, v6 := c.Gateway(true); v6 {
		mtu = max(mtu, minIPv6MTU)
	}
	if mtu >= c.MTU {
		return 0
	}
	return mtu
}
