package config

import (
	"fmt"
	"net/netip"
	"strings"
)

// Interface is a network device of the node, with the node's own address of each IP family on that device.
type Interface struct {
	Name string       `json:"Name"`
	V4   netip.Prefix `json:"V4"` // the address with its prefix length; invalid if there is none
	V6   netip.Prefix `json:"V6"` // the address with its prefix length; invalid if there is none
}

// Address returns the IPv6 address if v6 is true, or else the IPv4 address.
func (i Interface) Address(v6 bool) netip.Prefix {
	if v6 {
		return i.V6
	}
	return i.V4
}

// Interfaces returns the devices on which other nodes reach this node. The first is the uplink, and the last has the
// Node's InternalIPs. Without the setting transportInterface, they are the same device, which is listed once.
func (c *Config) Interfaces() []Interface {
	uplink := Interface{Name: c.Uplink, V4: c.TransportV4, V6: c.TransportV6}
	if c.Internal.Name == "" {
		return []Interface{uplink}
	}
	return []Interface{uplink, c.Internal}
}

// maxInterfaceName is the length of the longest name of a Linux network device (IFNAMSIZ - 1).
const maxInterfaceName = 15

func (c *Config) validateTransport() error {
	if c.NoSNAT && c.TrafficMode != NoEncap && c.TrafficMode != Hybrid {
		return fmt.Errorf("config: noSNAT needs trafficMode noEncap or hybrid, found %s", c.TrafficMode)
	}
	name := c.TransportInterface
	if len(name) > maxInterfaceName || strings.ContainsAny(name, "/:,*+ \t\n") {
		return fmt.Errorf("config: transportInterface %q: allowed is the name of one interface, such as eth1", name)
	}
	return nil
}
