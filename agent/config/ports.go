package config

import (
	"towtank/datapath/ovsdb"
)

// BridgePort is a port that the bridge of every node has.
type BridgePort struct {
	Name   string
	OFPort uint16 // the OpenFlow port number that is asked for, 0 for any
	MAC    string // "": that which follows from the node's name
}

// The ports of a node on which nobody else made some. Port numbers from 32768 up are never given out by Open vSwitch
// itself, so that a Pod's port cannot take them.
var (
	defaultGatewayPort = BridgePort{Name: "gw0", OFPort: 32769}
	defaultTunnelPort  = BridgePort{Name: "tun0", OFPort: 32768}
)

// UsePorts has the agent use the gateway and the tunnel port that are on the bridge: its own, or those that Antrea's
// agent left. Those go on forwarding, with the names, numbers and addresses that Pods and flows know.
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
