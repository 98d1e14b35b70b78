package pipeline

import (
	"fmt"

	of "towtank/datapath/openflow"
)

// A Pod always accepts connections from its own node, which reach the bridge with the gateway's address. A client that
// the host masquerades on its way to the bridge has that address too. This file keeps the two apart for policies.
//
//	client                                        kernel datapath         userspace datapath
//	a process of the node                         gateway, with ownMark   gateway
//	a Pod, by a host port or kube-proxy           its own address         its own address
//	outside, by kube-proxy                        gateway, without mark   its own address
//	from the host, by a Service that leads back   gateway, without mark   NodePortVIP

// ownMark is the bit of the packet mark that the node's own packets have on their way to the bridge. It is 0 where no
// mark gets there.
func (n *Node) ownMark() uint32 {
	if n.MarkInMAC || !n.Cfg.HasPolicies() {
		return 0
	}
	return 1 << 31
}

// clientRules adds the host's rules for the table above.
func (n *Node) clientRules(l *List, v6 bool) {
	if !n.Cfg.HasPolicies() {
		return
	}
	gateway := n.Cfg.ToHost.Name
	hook(l, family(v6), "mangle", "POSTROUTING", chainPostrouting)
	// A Pod always reaches itself, also by way of the host. Another machine must not forge such a packet.
	for _, cidr := range n.Cfg.PodCIDRs {
		if cidr.Addr().Is6() == v6 {
			rule(l, v6, "filter", chainForward, bandForged, "-s %s -d %[1]s ! -i %[2]s -j DROP", cidr.Masked(), gateway)
		}
	}
	// portmap and kube-proxy masquerade the packets that they have marked, and may insert their chains before ours. The
	// mangle table always comes first. The bridge returns replies to the host, so they need no masquerading.
	keepsAddress := ""
	if mark := n.ownMark(); mark != 0 {
		rule(l, v6, "mangle", chainPostrouting, bandOurs,
			"-o %s -m addrtype --src-type LOCAL -j MARK --set-xmark %#x/%#[2]x", gateway, mark)
		keepsAddress = fmt.Sprintf("-m set --match-set %s src ", setName(setPods, v6))
	} else {
		rule(l, v6, "nat", chainPostrouting, bandMasquerade+15, "-s %s -o %s -j SNAT --to-source %s", ServiceVIP(v6),
			gateway, NodePortVIP(v6))
	}
	rule(l, v6, "mangle", chainPostrouting, bandOurs+10,
		"-o %s -m conntrack --ctstate NEW %s-m addrtype ! --src-type LOCAL -j MARK --set-xmark 0x0/%#x", gateway,
		keepsAddress, ^uint32(MarkMask))
}

// clientFlows gives the gateway's address, after the verdict of the policies, to the clients that a Pod of this node
// cannot answer: the Pod itself, and NodePortVIP.
func (n *Node) clientFlows(l *List, c uint64, v6 bool) {
	if !n.Cfg.HasPolicies() {
		return
	}
	// The node's own connections to its Pods are not in the SNAT zone, so their source ports have to be avoided.
	gw, _ := n.Cfg.Gateway(v6)
	nat := of.SNAT(gw)
	nat.Port, nat.MaxPort = 1024, 32767
	ip, source := of.IPFamily(v6), of.SrcAddr(NodePortVIP(v6))
	flow(l, c, TableSNAT, 192,
		terms(ip, of.CTStateText("+new+trk"), regSource.Is(fromGateway), regDest.Is(0), ctSNAT.Is(1)),
		of.CT{Commit: true, Zone: zoneSNAT(v6), Table: of.ToTable(TableL2Forwarding), NAT: nat,
			Exec: []of.Action{ctService.Set(1), ctSNAT.Set(1)}})
	if n.ownMark() != 0 {
		return
	}
	flow(l, c, TableClassifier, 210, terms(ip, of.InPortIs(n.GW), source),
		n.fromHost(regFromLocal.Set(1), regRouted.Set(1), of.Goto(TableUnSNAT))...)
	flow(l, c, TableSNATMark, 180, terms(ip, of.CTStateText("+new+trk"), regSource.Is(fromGateway), source),
		n.track(v6, TableSNAT, ctSNAT.Set(1)))
}

// ownConnections matches what the processes of the node send.
func (n *Node) ownConnections(v6 bool) []of.Term {
	gw, _ := n.Cfg.Gateway(v6)
	own := terms(of.IPFamily(v6), regSource.Is(fromGateway), of.SrcAddr(gw))
	if mark := of.Num(uint64(n.ownMark())); !mark.IsZero() {
		own = append(own, of.PktMark.IsMasked(mark, mark))
	}
	return own
}
