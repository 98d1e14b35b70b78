package pipeline

import (
	"net/netip"

	of "towtank/datapath/openflow"
)

// To match the result of conntrack, the kernel has to look a packet up in its flow cache again. Often that result
// cannot change the output port, because undoing a Service's translation changes only the source. Such a packet takes a
// shortcut: it is routed by its header, and conntrack tracks and translates it as it leaves.
//
//	20 UnSNAT ──▶ 23 Shortcut ──▶ 40 L3Forwarding … 61 Commit: ct, without a table ──▶ 70 Output
//	    ▲              │ all other packets    │ not to a Pod
//	    └──────────────┴──────────────────────┘
//
// Every connection still has its entry, so a policy that arrives later finds it. Entries between Pods have no ctSource.
//
// A shortcut forwards invalid packets untranslated. Since version 5.11, Linux does not check the TCP window of the
// switch's connections, so a late reply of an endpoint is valid. A reset takes no shortcut, so a client's reaction to
// any other invalid packet is dropped.

// Values of regTrackLater. A packet on a fast path (see Shortcuts) is routed before conntrack has seen it, and the
// value selects the ct actions that TableCommit runs afterwards.
const (
	laterCommit = 1 // track it in the main zone
	laterReply  = 2 // undo the translations of both zones
	laterSNAT   = 3 // apply the translation of the SNAT zone
)

// The priorities of the flows in tableShortcut that keep packets off the fast paths (see Shortcuts).
const (
	priorityViaHost  = 210
	priorityExcluded = 200
)

var (
	tcpRST = of.TCPFlags.Range(2, 2)
	tcpACK = of.TCPFlags.Range(4, 4)
	// noShortcut continues in TableUnSNAT, below the flow that has led to tableShortcut.
	noShortcut = of.Resubmit(TableUnSNAT)
)

func (n *Node) hasShortcuts() bool { return !n.MarkInMAC && !n.recirculates }

// noShortcutFor adds the flow that keeps the matching packets off the fast paths (see Shortcuts), so that conntrack
// sees them before they are routed. It adds nothing if the node has no fast paths.
func (n *Node) noShortcutFor(l *List, c uint64, match ...of.Term) {
	if n.hasShortcuts() {
		flow(l, c, tableShortcut, priorityExcluded, match, noShortcut)
	}
}

// Shortcuts adds the flows of the fast paths. A packet on a fast path is routed by its header and passes through
// conntrack only as it leaves, which saves a recirculation. Shortcuts adds nothing on the userspace datapath, or if
// datapath.Features.Recirculates is set.
//
// A fast path bypasses policies, so PolicySubject adds flows that keep a selected Pod off the fast paths. The switch
// must never have the fast paths without those flows, not even during an upgrade or a rollback. On a node with
// policies, the code that renders the policies must therefore call Shortcuts, so that all these flows are written
// together.
func (n *Node) Shortcuts(l *List, c uint64) {
	if !n.hasShortcuts() {
		return
	}
	flow(l, c, TableUnSNAT, 202, terms(regShortcutTried.Is(0)), regShortcutTried.Set(1), of.Resubmit(tableShortcut))
	flow(l, c, tableShortcut, 0, nil, noShortcut)
	for _, cidr := range n.Cfg.PodCIDRs {
		n.addPodShortcuts(l, c, cidr.Masked())
		n.addHostShortcut(l, c, cidr.Masked())
		n.addSNATShortcuts(l, c, cidr.Addr().Is6())
	}
}

// unfragmented matches the packets of the given IP protocol that are not fragments. The given terms are added to the
// match.
func unfragmented(v6 bool, proto uint8, more ...of.Term) []of.Term {
	return append(terms(of.L4(v6, proto), of.IPFrag.IsMasked(of.Num(0), of.Num(of.FragAny))), more...)
}

// addPodShortcuts adds the fast paths (see Shortcuts) between the local Pod CIDR pods and the Pods of other nodes.
//
// Traffic between two local Pods has no fast path. The host may have translated their connection, for example for a
// host port, and must then see the replies. The host may also have translated a connection from a Pod on another node
// (see addViaHostFlow). So the packets that local Pods send take a fast path only with the setting fastPath.
func (n *Node) addPodShortcuts(l *List, c uint64, pods netip.Prefix) {
	v6 := pods.Addr().Is6()
	ip := of.IPFamily(v6)
	route := []of.Action{regTrackLater.Set(laterCommit), of.Goto(TableL3Forwarding)}
	n.noShortcutFor(l, c, of.L4(v6, of.ProtoTCP), tcpRST.Is(1))
	n.noShortcutFor(l, c, ip, regSource.Is(fromPod), of.Dst(pods))
	for _, proto := range []uint8{of.ProtoTCP, of.ProtoUDP} {
		if n.Cfg.FastPath {
			flow(l, c, tableShortcut, 100, unfragmented(v6, proto, regSource.Is(fromPod), of.Src(pods)), route...)
		}
		flow(l, c, tableShortcut, 100, unfragmented(v6, proto, regSource.Is(fromTunnel), of.Dst(pods)), route...)
	}
	flow(l, c, TableL3Forwarding, 196, terms(ip, regTrackLater.Is(laterCommit)), regTrackLater.Set(0), noShortcut)
	flow(l, c, TableCommit, 205, terms(ip, regTrackLater.Is(laterCommit)),
		of.CT{Commit: true, Zone: zoneMain(v6), NAT: of.FreePort()}, of.Goto(TableOutput))
}

// addHostShortcut adds the fast path (see Shortcuts) for open TCP connections from the host to the local Pod CIDR pods.
// Unlike the other fast paths, it runs the ct action before routing, because the action also clears the state that the
// packets bring from the host's conntrack.
//
// addHostShortcut also adds the flows that SNAT connections to the gateway's address if addViaHostFlow has marked them.
func (n *Node) addHostShortcut(l *List, c uint64, pods netip.Prefix) {
	v6 := pods.Addr().Is6()
	ip := of.IPFamily(v6)
	flow(l, c, tableShortcut, 100, unfragmented(v6, of.ProtoTCP, tcpACK.Is(1), regSource.Is(fromGateway), of.Dst(pods)),
		of.CT{Zone: zoneMain(v6), NAT: of.StoredNAT()}, of.Goto(TableL3Forwarding))
	n.noShortcutFor(l, c, ip, regSource.Is(fromGateway), regFromLocal.Is(1)) // these may need the SNAT zone

	flow(l, c, TableSNATMark, 181, terms(ip, of.CTStateText("+new+trk"), regViaHost.Is(1), regDest.Is(0)),
		n.track(v6, TableSNAT, ctSNAT.Set(1)))
	n.snatToLocalPod(l, c, v6)
}

// addViaHostFlow adds the flow that keeps packets off the fast paths (see Shortcuts) if their source is in pods, the
// Pod network of another node, but they enter the bridge from the host. That happens if the remote Pod has connected to
// a port of the gateway's address or used an Egress, and the host has DNATed the connection to a local Pod.
//
// With the setting fastPath, the local Pod's replies would bypass the host. So the flow also marks the connection for
// SNAT to the gateway's address, which happens after policies have checked it. Without fastPath there is no such SNAT.
// The flow is still needed for connections that were SNATed while fastPath was on.
func (n *Node) addViaHostFlow(l *List, c uint64, pods netip.Prefix) {
	if !n.hasShortcuts() {
		return
	}
	match := terms(of.IPFamily(pods.Addr().Is6()), regSource.Is(fromGateway), of.Src(pods))
	if n.Cfg.FastPath {
		flow(l, c, tableShortcut, priorityViaHost, match, regViaHost.Set(1), setRouted, noShortcut)
	} else {
		flow(l, c, tableShortcut, priorityViaHost, match, setRouted, noShortcut)
	}
}

// addSNATShortcuts adds the fast paths (see Shortcuts) for open TCP connections from the host that the switch SNATs
// and sends into the tunnel, such as those to a NodePort. It also adds the fast path for their replies.
func (n *Node) addSNATShortcuts(l *List, c uint64, v6 bool) {
	gw, _ := n.Cfg.Gateway(v6)
	ip := of.IPFamily(v6)
	toHost := of.DstAddr(gw)
	snat := of.CT{Zone: zoneSNAT(v6), NAT: of.StoredNAT()}
	flow(l, c, TableSNAT, 202, append(hasSNATEntry(v6), regDest.Is(toTunnel)),
		regTrackLater.Set(laterSNAT), of.Goto(TableL2Forwarding))
	flow(l, c, TableCommit, 205, terms(ip, regTrackLater.Is(laterSNAT)), snat, of.Goto(TableOutput))

	flow(l, c, tableShortcut, 150, terms(ip, toHost), noShortcut)
	flow(l, c, tableShortcut, 160, unfragmented(v6, of.ProtoTCP, tcpACK.Is(1), regSource.Is(fromTunnel), toHost),
		regTrackLater.Set(laterReply), of.Goto(TableL3Forwarding))
	flow(l, c, TableCommit, 205, terms(ip, regTrackLater.Is(laterReply)), snat,
		of.CT{Zone: zoneMain(v6), NAT: of.StoredNAT()}, of.Goto(TableOutput))
	for _, port := range n.nodeOnlyPorts(v6) {
		n.noShortcutFor(l, c, append(port, toHost)...)
	}
}
