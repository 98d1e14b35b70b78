package config

import (
	"towtank/datapath/ovsdb"
)

// BridgePort describes the gateway port or the tunnel port of the node's bridge.
type BridgePort struct {
	Name   string `json:"Name"`
	OFPort uint16 `json:"OFPort"` // the requested OpenFlow port number, or 0 for any
	MAC    string `json:"MAC"`    // if empty, the address is derived from the node's name
}

// The ports that the agent creates if the bridge has none yet. Open vSwitch never assigns port numbers from 32768 up
// automatically, so a Pod's port cannot take them.
var (
	defaultGatewayPort = BridgePort{Name: "gw0", OFPort: 32769}
	defaultTunnelPort  = BridgePort{Name: "tun0", OFPort: 32768}
)

// UsePorts looks for a gateway port and a tunnel port among the given existing ports of the bridge. If it finds them,
// it copies them to c.ToHost and c.ToNodes respectively. Towtank or Antrea may have created those ports. Reusing them
// keeps the names, numbers and MAC addresses that Pods and flows rely on.
func (c *Config) UsePorts(ports []*ovsdb.Port) {
	for _, p := range ports {
		found := BridgePort{Name: p.Name(), OFPort: p.OFPortRequest(), MAC: p.MAC()}
		switch p.Role() {
		case ovsdb.RoleGateway:
			c.ToHost = found
		case ovsdb.RoleTunnel:
			c.ToNodes = found
		}
	}
}
