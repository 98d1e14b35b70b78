package addresses

import (
	"net/netip"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// obstacle is a reason why an Egress IP may not work although this node holds it. The zero value means that there is
// none. The condition that reports an obstacle stays True, because other agents read the holder from it.
type obstacle struct{ reason, message string }

// obstaclePrefix precedes the obstacle in the message of a condition.
const obstaclePrefix = "; but "

// suffix returns the text to append to the message of a condition or an Event.
func (o obstacle) suffix() string {
	if o.message == "" {
		return ""
	}
	return obstaclePrefix + o.message
}

// subnetObstacle reports the first pool address of the Egress that lies outside the subnet in which this node announces
// it. Such an address works only if the network has routes for it, which the agent cannot see.
func (v *view) subnetObstacle(eg *v1beta1.Egress) obstacle {
	if serviceip.IsService(eg) {
		return obstacle{}
	}
	for _, ip := range poolIPs(v.View, eg) {
		subnet := v.Cfg.TransportSubnet(ip.Is6())
		owner := "the node's subnet "
		if info := v.subnetInfo(ip); info != nil {
			gateway, _ := boundary.ParseAddr(info.Gateway) // An invalid gateway gives an invalid subnet.
			subnet = netip.PrefixFrom(gateway, int(info.PrefixLength)).Masked()
			owner = "its pool's subnet "
		} else if a := v.attachmentOf(ip); a.subnet.IsValid() {
			subnet = a.subnet
		}
		// DHCPv6 and some clouds assign single addresses, which say nothing about the network.
		isKnown := subnet.IsValid() && !subnet.IsSingleIP()
		if isKnown && !subnet.Contains(ip) && !v.isUnmanaged(ip) {
			return obstacle{v1beta1.ReasonOutsideSubnet, ip.String() + " is outside " + owner + subnet.String() +
				", so it works only if your network routes it to the node: check the pool's ipRanges and subnetInfo"}
		}
	}
	return obstacle{}
}

// tunnelObstacle reports that the Pods of other nodes cannot use the given Egress IPs, if this node has no tunnels.
func (v *view) tunnelObstacle(ips []netip.Addr) obstacle {
	why := v.whyNoTunnel()
	if why == "" {
		return obstacle{}
	}
	return obstacle{v1beta1.ReasonNoTunnel, "Pods of other nodes than " + v.Cfg.NodeName + " cannot leave with " +
		join(ips) + ", and are silent towards the outside: " + why}
}

// whyNoTunnel returns the reason why no tunnel can carry Egress traffic between this node and others, or "".
func (v *view) whyNoTunnel() string {
	if !v.Cfg.HasTunnel() {
		return "with trafficMode noEncap there are no tunnels"
	}
	if why := v.Features().NoTunnels; why != "" && v.NodeTraits.Len() > 1 {
		return why
	}
	return ""
}
