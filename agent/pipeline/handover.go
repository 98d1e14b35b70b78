package pipeline

import (
	"fmt"
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/policies/dns"
	"towtank/datapath"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

// The priorities of the filter rules of EgressMoving.
const (
	priorityMovingInput   = bandOurs + 10
	priorityMovingForward = bandNodes + 10
)

// EgressMoving adds the iptables rules for an Egress IP whose conntrack entries are being copied between two nodes. The
// rules drop the TCP and UDP packets of connections that conntrack does not know yet, so that both ends retransmit.
// Without the rules, the node would send a reset to the server, or give the Pod's packet another source port. Packets
// from Pods are dropped only for TCP, and only if mark is not 0.
func (n *Node) EgressMoving(l *List, ip netip.Addr, mark uint16) {
	for _, proto := range []string{"tcp", "udp"} {
		rule(l, ip.Is6(), "filter", chainInput, priorityMovingInput,
			"-d %s -p %s -m conntrack --ctstate INVALID,NEW -j DROP", hostPrefix(ip), proto)
	}
	if mark == 0 {
		return
	}
	// If an old iptables drops the tcp match (see rule), new connections also wait until the move has ended.
	midStream, err := host.NewIPTables(host.IPTables{
		Family: family(ip.Is6()), Table: "filter", Chain: chainForward, Priority: priorityMovingForward,
		Rule: fmt.Sprintf("-p tcp ! --syn -m conntrack --ctstate NEW -m connmark --mark %#x/%#x -j DROP",
			mark, MarkMask),
	})
	Add(l, midStream, err)
}

// HolderEntries returns the two conntrack entries that the node with an Egress IP needs in order to forward the
// connection c. hostEntry is the host's SNAT entry. switchEntry is the switch's entry, which is needed only if the Pod
// is on another node.
func HolderEntries(c boundary.EgressConnection, mark uint16) (hostEntry, switchEntry datapath.OpenConnection) {
	hostEntry = datapath.OpenConnection{Replied: c.Replied, Closing: c.Closing, Seconds: max(c.Seconds, 1)}
	hostEntry.ConntrackEntry = datapath.ConntrackEntry{
		Proto: c.Proto, OrigSrc: c.Pod, OrigDst: c.Server, ReplySrc: c.Server, ReplyDst: c.As, Mark: uint32(mark),
	}
	switchEntry = hostEntry
	switchEntry.Zone = zoneMain(c.Pod.Addr().Is6())
	switchEntry.ReplyDst = c.Pod
	switchEntry.Mark = fromTunnel
	return hostEntry, switchEntry
}

// IsFromPod reports whether the conntrack entry e is in the switch's main zone, and belongs to a connection that a
// local Pod has opened.
func IsFromPod(e datapath.ConntrackEntry) bool {
	return e.Zone == zoneMain(e.OrigSrc.Addr().Is6()) && uint64(e.Mark)&ctSource.Mask().Lo == fromPod
}

// StrayAck returns an Ethernet frame with a TCP ACK from the server to the Pod, whose MAC address is mac. If the
// sequence number seq is outside the Pod's receive window, the Pod's kernel replies with a valid ACK (RFC 9293, section
// 3.10.7.4).
func (n *Node) StrayAck(mac of.MAC, pod, server netip.AddrPort, seq uint32) []byte {
	const ack = 0x10
	s := dns.Segment{From: server.Port(), To: pod.Port(), Seq: seq, Flags: ack}
	return buildFrame(n.GWMAC, mac, s.Packet(server.Addr(), pod.Addr()))
}
