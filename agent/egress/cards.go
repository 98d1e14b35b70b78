package egress

import (
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
)

// attachment is the way in which a pool address on this node is connected to the outside.
type attachment struct {
	// link is the device on which the address is announced, and on which its packets arrive.
	link string
	// router is the neighbour on link through which the address's traffic leaves. It is invalid if the node knows
	// none, and the traffic then follows the node's routes.
	router netip.Addr
}

// attachmentOf returns the device and the router that the address ip has on this node, or would have if the node held
// it. The router is the gateway of the pool's subnetInfo.
func (v *view) attachmentOf(ip netip.Addr) attachment {
	a := attachment{link: v.Cfg.Uplink}
	info := v.subnetInfo(ip)
	if info == nil {
		return a
	}
	if info.VLAN != 0 {
		a.link = pipeline.VLANLink(uint16(info.VLAN))
	}
	if gateway, err := boundary.ParseAddr(info.Gateway); err == nil && gateway.Is6() == ip.Is6() {
		a.router = gateway
	}
	return a
}
