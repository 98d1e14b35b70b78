// Package pipeline defines the layout of a node's datapath: the OpenFlow tables, registers and marks, and the host's
// iptables chains, ipsets and routes. The concerns call the methods of Node, which add flows, groups and host objects
// to a List. The package keeps no state of its own.
//
// Start with the tables in layout.go and the flows of Node.Static in static.go. README.md explains each feature.
package pipeline

import (
	"hash/fnv"
	"net/netip"

	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/datapath/host"
	"towtank/datapath/modes"
	"towtank/datapath/openflow"
)

// VirtualMAC is the MAC address of every next hop that is reached through the gateway port or the tunnel. It is also
// the source MAC address of the packets that the bridge routes to the host, except for those that get a MarkMAC.
var VirtualMAC = openflow.MAC{0x0e, 0x01, 0x00, 0x00, 0x00, 0x01}

// MarkMAC returns the source MAC address that encodes the given packet mark, which selects an Egress IP. It is used on
// the userspace datapath, which does not pass pkt_mark through the gateway port to the host.
func MarkMAC(mark uint16) openflow.MAC {
	return openflow.MAC{0x0e, 0, 0, 0, byte(mark >> 8), byte(mark)}
}

// Addresses that exist only between the bridge and its host.
var (
	serviceVIP4  = netip.MustParseAddr("169.254.0.253")
	serviceVIP6  = netip.MustParseAddr("fc01::aabb:ccdd:eeff")
	nodePortVIP4 = netip.MustParseAddr("169.254.0.252")
	nodePortVIP6 = netip.MustParseAddr("fc01::aabb:ccdd:eefe")
)

// ServiceVIP returns the virtual address that the host uses as the next hop for Service addresses. It is also the SNAT
// address of hairpin connections, which leave the bridge by the port on which they entered.
func ServiceVIP(v6 bool) netip.Addr {
	if v6 {
		return serviceVIP6
	}
	return serviceVIP4
}

// NodePortVIP returns the virtual address to which the host DNATs NodePort traffic, so that the traffic is routed to
// the bridge. With the setting hostRulesFirst, the host uses another IPv4 address, which is not link-local.
func NodePortVIP(v6 bool) netip.Addr {
	if v6 {
		return nodePortVIP6
	}
	return nodePortVIP4
}

// nodePortTarget returns the form of NodePortVIP to which this node DNATs new connections.
func (n *Node) nodePortTarget(v6 bool) netip.Addr {
	return VirtualTarget(NodePortVIP(v6), n.Cfg.HostRulesFirst)
}

// routeVirtual adds the host's routes to the bridge for all forms of the virtual address a.
func (n *Node) routeVirtual(l *List, a netip.Addr) {
	for _, form := range VirtualForms(a) {
		n.routeViaBridge(l, hostPrefix(form))
	}
}

// virtualNet returns the network of the addresses that exist only between the host and the bridge: ServiceVIP,
// NodePortVIP and the virtual addresses of OwnExternal.
func virtualNet(v6 bool) netip.Prefix {
	if v6 {
		return netip.MustParsePrefix("fc01::/16")
	}
	return netip.MustParsePrefix("169.254.0.0/16")
}

// Node holds the configuration and the facts of the local node from which flows and host rules are built.
type Node struct {
	Cfg *config.Config
	// GW and TUN are the OpenFlow port numbers of the gateway port and the tunnel port, or 0 if not known.
	GW, TUN uint32
	GWMAC   openflow.MAC
	// MarkInMAC is set on the userspace (netdev) datapath, where the source MAC address carries the packet mark. The
	// package also uses it to tell the two datapaths apart.
	MarkInMAC bool
	// KeepsPorts is set if the datapath cannot safely pick a free source port on a collision. See datapath.Features.
	KeepsPorts bool

	recirculates bool        // see datapath.Features.Recirculates
	view         *state.View // nil if the Node was not created by Of

}

// Of returns a Node with the current configuration, OpenFlow port numbers and datapath features from the agent's
// tables.
func Of(s *state.State) *Node {
	features := s.View.Features()
	n := &Node{
		Cfg: s.Cfg, GW: s.Ports.Get(s.Cfg.ToHost.Name).OFPort, TUN: s.Ports.Get(s.Cfg.ToNodes.Name).OFPort,
		GWMAC: GatewayMAC(s.Cfg), MarkInMAC: features.Datapath != modes.KernelDatapath,
		KeepsPorts: features.KeepsPorts, recirculates: features.Recirculates, view: s.View,
	}
	if n.requiresEncryption() && n.MarkInMAC {
		n.TUN = 0 // Open vSwitch restarted with the userspace datapath, whose tunnels would bypass WireGuard
	}
	return n
}

func ready(cfg *config.Config, gw, tun uint32) bool { return gw != 0 && (tun != 0 || !cfg.HasTunnel()) }

// GatewayMAC returns the MAC address of the node's gateway port: cfg.ToHost.MAC if that is valid, or else an address
// derived from the node's name.
func GatewayMAC(cfg *config.Config) openflow.MAC {
	if cfg.ToHost.MAC != "" {
		if mac, err := openflow.ParseMAC(cfg.ToHost.MAC); err == nil {
			return mac
		}
	}
	return localMAC(0x0a, "gateway/"+cfg.NodeName)
}

// PodMAC returns the MAC address of a Pod's interface, derived from the container ID and the interface name.
func PodMAC(containerID, ifname string) openflow.MAC {
	return localMAC(0x0a, "pod/"+containerID+"/"+ifname)
}

// localMAC returns a MAC address that consists of the given first byte and a hash of the seed. The caller chooses the
// first byte so that the result is a locally administered unicast address.
func localMAC(first byte, seed string) openflow.MAC {
	h := fnv.New64a()
	_, _ = h.Write([]byte(seed))
	x := h.Sum64()
	return openflow.MAC{first, byte(x >> 32), byte(x >> 24), byte(x >> 16), byte(x >> 8), byte(x)}
}

// Ready reports whether the port numbers of the gateway and, if the node needs one, of the tunnel are known.
func (n *Node) Ready() bool { return ready(n.Cfg, n.GW, n.TUN) }

func hostMAC(m openflow.MAC) host.MAC { return host.MAC(m) }

// zoneMain returns the conntrack zone in which connections are tracked and Service addresses are translated.
func zoneMain(v6 bool) uint16 {
	if v6 {
		return 65510
	}
	return 65520
}

// zoneSNAT returns the conntrack zone in which source addresses are translated.
func zoneSNAT(v6 bool) uint16 { return zoneMain(v6) + 1 }

// zoneDSR returns the conntrack zone that records the node chosen for each direct server return connection (see
// addDSRConntrackFlows and addDSRFragmentFlows). Its entries translate nothing, and are never flushed.
func zoneDSR(v6 bool) uint16 { return zoneMain(v6) + 2 }

// Zones returns the main conntrack zone and the SNAT zone of each IP family in families, where true means IPv6. It
// omits the zone for direct server return.
func Zones(families []bool) []uint16 {
	var z []uint16
	for _, v6 := range families {
		z = append(z, zoneMain(v6), zoneSNAT(v6))
	}
	return z
}

// ServiceZone returns the conntrack zone in which connections to Services are translated.
func ServiceZone(v6 bool) uint16 { return zoneMain(v6) }
