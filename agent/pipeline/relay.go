package pipeline

import (
	"cmp"
	"net/netip"
	"slices"

	of "towtank/datapath/openflow"
)

// With direct server return, an ICMP error about a reply is addressed to the load-balancer address. It can arrive at
// any node, because a router may have sent it, and no flow can read the connection that it quotes. So the node copies
// the error to every node that has an endpoint behind the address. There conntrack parses it: the node with the
// connection translates it for the Pod, and the others drop it as invalid.
//
//	router ──▶ n1 (no conntrack entry) ─┬─tunnel─▶ n2 (has the connection) ──▶ Pod
//	                                    └─tunnel─▶ n3 (drops it)

// relayedPerSecond limits the ICMP errors that a node copies to other nodes for direct server return (see RelayErrors),
// because each error becomes a packet for many nodes.
const relayedPerSecond = 1000

// peersPerFlow is the maximum number of nodes to which one flow of RelayErrors copies an ICMP error. The actions for
// one node take at most 56 bytes, so the flow stays far below the 65,535 bytes of an OpenFlow message.
const peersPerFlow = 500

// icmpErrors returns the matches of the ICMP errors that conntrack relates to a connection (RFC 792, RFC 4443).
func icmpErrors(v6 bool) (list [][]of.Term) {
	const (
		unreachable, timeExceeded, parameterProblem             = 3, 11, 12
		unreachable6, tooBig6, timeExceeded6, parameterProblem6 = 1, 2, 3, 4
	)
	if v6 {
		for _, t := range []uint64{unreachable6, tooBig6, timeExceeded6, parameterProblem6} {
			list = append(list, terms(of.ICMP6, of.ICMPv6Type.Is(t)))
		}
		return list
	}
	for _, t := range []uint64{unreachable, timeExceeded, parameterProblem} {
		list = append(list, terms(of.ICMP, of.ICMPType.Is(t)))
	}
	return list
}

func icmp(v6 bool) of.Term {
	if v6 {
		return of.ICMP6
	}
	return of.ICMP
}

// addRelayStaticFlows adds the meter and the flows that pass ICMP errors from outside the cluster to the flows of
// RelayErrors, which copy them to other nodes. They apply only to errors about a connection that this node's conntrack
// does not know. Errors from a tunnel are never copied again.
func addRelayStaticFlows(l *List, c uint64, v6 bool) {
	m, err := of.NewMeter(of.Meter{
		ID: meterRelay, PktPS: true, Burst: true, Rate: relayedPerSecond, BurstSize: 2 * relayedPerSecond,
	})
	Add(l, m, err)
	for _, match := range icmpErrors(v6) {
		flow(l, c, TableState, 205, append(match, ctInvalid, regSource.Is(fromGateway), regFromLocal.Is(0)),
			of.ToMeter(meterRelay), of.Goto(TableDSR))
	}
	flow(l, c, TableDSR, 220, terms(icmp(v6)))
}

// RelayErrors adds the flows that tunnel a copy of each ICMP error for the given Service address to each node in peers.
// With direct server return, any of these nodes may have the connection that the error is about.
func (n *Node) RelayErrors(l *List, unit string, a netip.Addr, peers []netip.Addr) {
	part := uint64(0)
	perFlow := cmp.Or(n.Cfg.Thresholds.RelayPeers, peersPerFlow)
	for chunk := range slices.Chunk(peers, perFlow) {
		actions := withEncryptionMark(n.Cfg, 1, of.EthSrc.SetMAC(n.GWMAC), of.EthDst.SetMAC(VirtualMAC))
		for _, peer := range chunk {
			if peer.Is6() { // OVS would prefer the IPv4 address of an earlier peer
				actions = append(actions, of.TunDst.SetAddr(netip.IPv4Unspecified()))
			}
			actions = append(actions, tunDst(peer).SetAddr(peer), of.Output(n.TUN))
		}
		if int(part+1)*perFlow < len(peers) {
			actions = append(actions, regPart.Set(part+1), of.Resubmit(TableDSR))
		}
		flow(l, CookieOf(unit), TableDSR, 225, terms(icmp(a.Is6()), of.DstAddr(a), regPart.Is(part)), actions...)
		part++
	}
}
