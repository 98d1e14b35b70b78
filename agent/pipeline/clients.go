package pipeline

import (
	"fmt"

	"towtank/agent/config"
	of "towtank/datapath/openflow"
)

// A Pod always accepts connections from its own node, which reach the bridge with the gateway's address. A client that
// the host masquerades on its way to the bridge has that address too. This file lets policies tell the two apart. The
// table shows the source address that the bridge sees:
//
//	client                                        kernel datapath         userspace datapath
//	a process of the node                         gateway, with nodeMark  gateway
//	a Pod, by a host port or kube-proxy           its own address         its own address
//	outside, by kube-proxy                        gateway, without mark   its own address
//	from the host, by a Service that leads back   gateway, without mark   NodePortVIP

// nodeMark returns the bit of the packet mark that identifies packets from the node's own processes on their way to the
// bridge. It returns 0 if policies are off, and on the userspace datapath, where no mark reaches the bridge.
func (n *Node) nodeMark() uint32 {
	if n.MarkInMAC || !n.Cfg.HasPolicies() {
		return 0
	}
	return 1 << 31
}

// addClientRules adds the static host rules that let policies tell the node's own connections from those of masqueraded
// clients. It adds nothing if policies are off.
func (n *Node) addClientRules(l *List, v6 bool) {
	if !n.Cfg.HasPolicies() {
		return
	}
	gateway := n.Cfg.ToHost.Name
	// Policies always let a Pod reach itself, even through the host. Another machine must not forge such a packet.
	for _, cidr := range n.Cfg.PodCIDRs {
		if cidr.Addr().Is6() == v6 {
			rule(l, v6, "filter", chainForward, afterFrequent, "-s %s -d %[1]s ! -i %[2]s -j DROP", cidr.Masked(),
				gateway)
		}
	}
	if n.nodeMark() == 0 {
		rule(l, v6, "nat", chainPostrouting, bandMasquerade+15, "-s %s -o %s -j SNAT --to-source %s", ServiceVIP(v6),
			gateway, NodePortVIP(v6))
		if n.Cfg.TrafficMode == config.Hybrid {
			// When a route replaces a tunnel, connections keep that source until their entries are flushed.
			rule(l, v6, "filter", chainForward, bandForged, "-s %s ! -o %s -m conntrack --ctrepldst %s -j DROP",
				ServiceVIP(v6), gateway, NodePortVIP(v6))
		}
		n.preserveClientIPs(l, v6, "")
	} else if !n.Cfg.FastPath {
		n.addClientMarkRules(l, v6)
	}
}

// ClientMarks adds the mangle rules that let policies tell the node's own connections from the connections of Pods that
// pass through the host. The rules mark the node's own packets, and preserve the source addresses of Pods. They slow
// every packet through the host, so call ClientMarks only while policies select a local Pod or connections are being
// recorded.
//
// ClientMarks adds nothing unless the node has the kernel datapath, policies and the setting fastPath. Without
// fastPath, Node.Netfilter adds the same rules permanently.
func (n *Node) ClientMarks(l *List) {
	if n.nodeMark() == 0 || !n.Cfg.FastPath {
		return
	}
	for _, v6 := range n.Cfg.Families() {
		n.addClientMarkRules(l, v6)
	}
}

func (n *Node) addClientMarkRules(l *List, v6 bool) {
	rule(l, v6, "mangle", chainPostrouting, bandOurs,
		"-o %s -m addrtype --src-type LOCAL -j MARK --set-xmark %#x/%#[2]x", n.Cfg.ToHost.Name, n.nodeMark())
	n.preserveClientIPs(l, v6, fmt.Sprintf("-m set --match-set %s src ", setName(setPods, v6)))
}

// preserveClientIPs adds the iptables rule that stops other programs from masquerading non-local clients on their way
// to the bridge. The parameter match is iptables match text that restricts the clients, or "" for all.
//
// portmap and kube-proxy masquerade the packets that they have marked, and may insert their nat chains before ours. So
// the rule clears their marks in the mangle table, which always comes first. Masquerading is unnecessary because the
// bridge returns the replies to the host.
func (n *Node) preserveClientIPs(l *List, v6 bool, match string) {
	hook(l, family(v6), "mangle", "POSTROUTING", chainPostrouting)
	rule(l, v6, "mangle", chainPostrouting, bandOurs+10,
		"-o %s -m conntrack --ctstate NEW %s-m addrtype ! --src-type LOCAL -j MARK --set-xmark 0x0/%#x",
		n.Cfg.ToHost.Name, match, ^uint32(MarkMask))
}

// addClientSNATFlows adds the flows that SNAT a connection from the host to the gateway's address, after policies have
// checked the connection. The SNAT is needed if the source is an address to which a local Pod cannot reply: the Pod's
// own address, or NodePortVIP. addClientSNATFlows adds nothing if policies are off.
func (n *Node) addClientSNATFlows(l *List, c uint64, v6 bool) {
	if !n.Cfg.HasPolicies() {
		return
	}
	n.snatToLocalPod(l, c, v6)
	ip := of.IPFamily(v6)
	source := of.SrcAddr(NodePortVIP(v6))
	if n.nodeMark() != 0 {
		return
	}
	flow(l, c, TableClassifier, 210, terms(ip, of.InPortIs(n.GW), source),
		n.fromHost(regFromLocal.Set(1), regRouted.Set(1), of.Goto(TableUnSNAT))...)
	flow(l, c, TableSNATMark, 180, terms(ip, of.CTStateText("+new+trk"), regSource.Is(fromGateway), source),
		n.track(v6, TableSNAT, ctSNAT.Set(1)))
}

// snatToLocalPod adds the flow that SNATs a connection from the host to a local Pod, so that its source becomes the
// gateway's address. The flow applies only to connections that are marked with ctSNAT. It picks source ports below the
// ephemeral range. Higher ports could collide with the node's own connections to its Pods, which have the same source
// address but are not in the SNAT zone.
func (n *Node) snatToLocalPod(l *List, c uint64, v6 bool) {
	gw, _ := n.Cfg.Gateway(v6)
	nat := of.SNAT(gw)
	nat.Port = 1024
	nat.MaxPort = 32767
	flow(l, c, TableSNAT, 192,
		terms(of.IPFamily(v6), mayNeedSNATEntry(), regSource.Is(fromGateway), regDest.Is(0), ctSNAT.Is(1)),
		of.CT{Commit: true, Zone: zoneSNAT(v6), Table: of.ToTable(TableL2Forwarding), NAT: nat,
			Exec: []of.Action{ctService.Set(1), ctSNAT.Set(1)}})
}

// matchNodeTraffic matches the packets that the node's own processes send.
func (n *Node) matchNodeTraffic(v6 bool) []of.Term {
	gw, _ := n.Cfg.Gateway(v6)
	own := terms(of.IPFamily(v6), regSource.Is(fromGateway), of.SrcAddr(gw))
	if mark := of.Num(uint64(n.nodeMark())); !mark.IsZero() {
		own = append(own, of.PktMark.IsMasked(mark, mark))
	}
	return own
}
