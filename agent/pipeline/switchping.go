package pipeline

import (
	"encoding/binary"
	"net/netip"

	"towtank/agent/internal/dns"
	of "towtank/datapath/openflow"
	"towtank/internal/lib/checksum"
)

// SwitchPing describes an ICMP echo request that tests whether the Open vSwitch of another node works.
type SwitchPing struct {
	// From and To are the gateway addresses of this node and of the other node. Peer is the other end of the tunnel.
	From, To, Peer netip.Addr
	// ID is the ICMP identifier.
	ID uint16
	// TunnelID has 24 bits, and should differ for each request. No flow matches it, but the kernel's flow cache does,
	// so only a running ovs-vswitchd can forward the request. A dead one leaves its cached flows in the kernel.
	TunnelID uint32
}

// PingThroughTunnel returns the actions and the frame of a packet-out that sends p through the tunnel, also if the
// route to p.To needs none. The reply returns through the tunnel, and reaches the host.
func (n *Node) PingThroughTunnel(p SwitchPing) (actions []of.Action, frame []byte) {
	const echoRequest, echoRequest6 = 8, 128
	packet := dns.Packet{From: p.From, To: p.To, Proto: of.ProtoICMP, Data: make([]byte, 8)}
	packet.Data[0] = echoRequest
	var sum checksum.Sum
	if p.To.Is6() {
		packet.Proto = of.ProtoICMPv6
		packet.Data[0] = echoRequest6
		sum = checksum.Pseudo(p.From, p.To, packet.Proto, len(packet.Data))
	}
	binary.BigEndian.PutUint16(packet.Data[4:], p.ID)
	binary.BigEndian.PutUint16(packet.Data[2:], sum.Add(packet.Data).Fold())

	actions = withEncryptionMark(n.Cfg, 1,
		of.CT{Commit: true, Zone: zoneMain(p.To.Is6())}, // Otherwise the flows would drop the reply as invalid.
		of.TunID.Set(uint64(p.TunnelID)),
		tunDst(p.Peer).SetAddr(p.Peer),
		of.Output(n.TUN),
	)
	return actions, buildFrame(n.GWMAC, VirtualMAC, packet)
}
