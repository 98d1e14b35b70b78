package pipeline

import (
	"encoding/binary"

	"towtank/agent/membership"
	"towtank/agent/policies/dns"
	of "towtank/datapath/openflow"
	"towtank/lib/checksum"
)

// PingThroughTunnel returns the actions and the frame of a packet-out that sends p through the tunnel, also if the
// route to p.To needs none. The reply returns through the tunnel, and reaches the host.
func (n *Node) PingThroughTunnel(p membership.SwitchPing) (actions []of.Action, frame []byte) {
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
