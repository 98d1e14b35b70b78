// Package pipeline says how the datapath looks: the OpenFlow tables, registers and marks, and the
// host's chains, sets and routes around them. It has no state; concerns call it with facts and get
// objects.
package pipeline

import (
	"hash/fnv"
	"net/netip"

	"towtank/agent/config"
	"towtank/agent/internal/state"
	"towtank/agent/tables"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
)

// VirtualMAC is the address of everything that is reached through the gateway or the tunnel, and the
// source of every packet to the gateway that carries no mark.
var VirtualMAC = openflow.MAC{0x0e, 0x01, 0x00, 0x00, 0x00, 0x01}

// MarkMAC returns the source address that carries a packet mark to a host on which pkt_mark does
// not survive the gateway port.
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

// ServiceVIP is the next hop of Service addresses on the host, and the source of connections that
// enter by the gateway and leave by it again.
func ServiceVIP(v6 bool) netip.Addr {
	if v6 {
		return serviceVIP6
	}
	return serviceVIP4
}

// NodePortVIP is what the host translates NodePort destinations to, so that the bridge sees them.
func NodePortVIP(v6 bool) netip.Addr {
	if v6 {
		return nodePortVIP6
	}
	return nodePortVIP4
}

// virtualNet is where all of them are, also those that stand in for external addresses of the node.
func virtualNet(v6 bool) netip.Prefix {
	if v6 {
		return netip.MustParsePrefix("fc01::/16")
	}
	return netip.MustParsePrefix("169.254.0.0/16")
}

// Node is what the pipeline needs to know about its node.
type Node struct {
	Cfg *config.Config
	// GW and TUN are the numbers of gateway and tunnel port, 0 if not known.
	GW, TUN uint32
	GWMAC   openflow.MAC
	// MarkInMAC is set where the source MAC carries the packet mark (netdev datapath).
	MarkInMAC bool
	// KeepsPorts is datapath.Features.KeepsPorts.
	KeepsPorts bool

	recirculates bool        // datapath.Features.Recirculates
	view         *state.View // nil if the Node was not made by Of
}

// Of returns the node that the tables describe.
func Of(t *tables.Tables) *Node {
	features := t.Features
	var view *state.View
	if s := state.Of(t); s != nil {
		view, features = s.View, s.View.Features() // the same, but the read is recorded
	}
	n := &Node{
		Cfg: t.Cfg, GW: t.OFPort(t.Cfg.ToHost.Name), TUN: t.OFPort(t.Cfg.ToNodes.Name),
		GWMAC: GatewayMAC(t.Cfg), MarkInMAC: features.Datapath != "system",
		KeepsPorts: features.KeepsPorts, recirculates: features.Recirculates, view: view,
	}
	if n.requiresEncryption() && n.MarkInMAC {
		n.TUN = 0 // Open vSwitch came back with the userspace datapath, whose tunnels would bypass WireGuard
	}
	return n
}

// Ready reports whether the ports that every flow needs have their numbers.
func Ready(t *tables.Tables) bool {
	return ready(t.Cfg, t.OFPort(t.Cfg.ToHost.Name), t.OFPort(t.Cfg.ToNodes.Name))
}

func ready(cfg *config.Config, gw, tun uint32) bool { return gw != 0 && (tun != 0 || !cfg.HasTunnel()) }

// GatewayMAC returns the address of a node's gateway port: the one that it has, else one that is made from the node's
// name.
func GatewayMAC(cfg *config.Config) openflow.MAC {
	if cfg.ToHost.MAC != "" {
		if mac, err := openflow.ParseMAC(cfg.ToHost.MAC); err == nil {
			return mac
		}
	}
	return localMAC(0x0a, "gateway/"+cfg.NodeName)
}

// PodMAC returns the address of a Pod's interface, made from its container.
func PodMAC(containerID, ifname string) openflow.MAC {
	return localMAC(0x0a, "pod/"+containerID+"/"+ifname)
}

// localMAC returns a locally administered unicast address.
func localMAC(first byte, seed string) openflow.MAC {
	h := fnv.New64a()
	_, _ = h.Write([]byte(seed))
	x := h.Sum64()
	return openflow.MAC{first, byte(x >> 32), byte(x >> 24), byte(x >> 16), byte(x >> 8), byte(x)}
}

// Ready is Ready for the tables that the node is of.
func (n *Node) Ready() bool { return ready(n.Cfg, n.GW, n.TUN) }

func hostMAC(m openflow.MAC) host.MAC { return host.MAC(m) }

// Zones of conntrack: one where Services are translated, one where sources are.
func zoneMain(v6 bool) uint16 {
	if v6 {
		return 65510
	}
	return 65520
}

func zoneSNAT(v6 bool) uint16 { return zoneMain(v6) + 1 }

// zoneDSR has the nodes of connections by direct server return, see dsrConnections and dsrFragments. Its entries
// translate nothing, and are never flushed.
func zoneDSR(v6 bool) uint16 { return zoneMain(v6) + 2 }

// Zones returns every conntrack zone in which the pipeline tracks connections of the families.
func Zones(families []bool) []uint16 {
	var z []uint16
	for _, v6 := range families {
		z = append(z, zoneMain(v6), zoneSNAT(v6))
	}
	return z
}

// ServiceZone returns the zone in which connections to Services are translated.
func ServiceZone(v6 bool) uint16 { return zoneMain(v6) }
