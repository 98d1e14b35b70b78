package pipeline

import (
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

// The first packet of a connection decides whether its source is translated, and conntrack repeats that decision for
// all later packets. This file predicts the decision of the current flows (TableSNATMark, TableSNAT) and iptables rules
// (masquerade), so that the agent can find the entries that an earlier state has created.

// location says where this node sends the packets for an address.
type location int

const (
	atOutside      location = iota // another machine, including the other nodes
	atHost                         // an address of this node
	atBridge                       // a ClusterIP or a virtual address
	atLocalPod                     // a Pod of this node
	atTunnelledPod                 // a Pod of another node, through the tunnel
	atRoutedPod                    // a Pod of another node, through the host's routes
)

func (l location) isPod() bool { return l >= atLocalPod }

// The masks of ctSource, ctSNAT and ctHairpin in the mark of a conntrack entry.
const (
	ctSourceMask  = 0x0f
	ctSNATMask    = 0x20
	ctHairpinMask = 0x40
)

// sourceCheck compares conntrack entries with the desired state of a node.
type sourceCheck struct {
	node *Node
	// wanted returns the desired object for a key, or nil.
	wanted func(datapath.Key) datapath.Object
}

// HasStaleSource reports whether the node would translate the source of a new connection differently than the conntrack
// entry e does. An entry for a former virtual address is stale too. It does not check which Egress IP a connection has.
// The function wanted must return the desired object for a key, or nil. The Node must come from Of.
func (n *Node) HasStaleSource(e datapath.ConntrackEntry, wanted func(datapath.Key) datapath.Object) bool {
	c := sourceCheck{n, wanted}
	if e.Zone == 0 {
		return n.hasFormerTarget(e) || c.isStaleOnHost(e)
	}
	canFlush := e.Proto == of.ProtoUDP || e.Proto == of.ProtoSCTP // see datapath.Tuple.Proto
	return canFlush && c.isStaleInSwitch(e)
}

// HasLeftItsDevice reports whether the host's entry e has the source that snatOnDevice gives to the flows on one
// device, although its requests now leave by the devices in exits. Linux corrects that by itself only for MASQUERADE.
//
// The function hasAddress must report whether a device has a global address of an IP family. A device without one
// borrows the address of another device. The function wanted is that of HasStaleSource.
func (n *Node) HasLeftItsDevice(
	e datapath.ConntrackEntry, exits []string, hasAddress func(link string, v6 bool) bool,
	wanted func(datapath.Key) datapath.Object,
) bool {
	client, source := e.OrigSrc.Addr(), e.ReplyDst.Addr()
	mayKeepSource := func(exit string) bool {
		hasSource := slices.Contains(n.view.Addresses.Get(source), exit)
		return hasSource || exit == n.Cfg.ToHost.Name || !hasAddress(exit, source.Is6())
	}
	if len(exits) == 0 || slices.ContainsFunc(exits, mayKeepSource) {
		return false
	}
	isMasqueradedPod := !n.Cfg.NoSNAT && e.Mark&MarkMask == 0 && sourceCheck{n, wanted}.locate(client) == atLocalPod
	return isMasqueradedPod || client == ServiceVIP(client.Is6())
}

// IsPod reports whether the node routes the address a to a Pod. The function wanted is that of HasStaleSource.
func (n *Node) IsPod(a netip.Addr, wanted func(datapath.Key) datapath.Object) bool {
	return sourceCheck{n, wanted}.locate(a).isPod()
}

// hasFormerTarget reports whether the host's entry e translates a node port or an external IP to a virtual address that
// belongs to the other value of hostRulesFirst. Such entries remain after an upgrade, or a change of that setting.
func (n *Node) hasFormerTarget(e datapath.ConntrackEntry) bool {
	target := e.ReplySrc.Addr()
	if e.OrigDst == e.ReplySrc || !IsVirtual(target) {
		return false
	}
	linkLocalForm := VirtualTarget(target, false)
	isOurs := linkLocalForm == nodePortVIP4 || VirtualStandIns.Contains(linkLocalForm)
	return isOurs && target != VirtualTarget(target, n.Cfg.HostRulesFirst)
}

func (c sourceCheck) locate(a netip.Addr) location {
	v := c.node.view
	contains := func(p netip.Prefix) bool { return p.Contains(a) }
	switch {
	case v.Addresses.Has(a) || a.IsLoopback():
		return atHost
	case slices.ContainsFunc(v.Cfg.ServiceCIDRs, contains) || a == NodePortVIP(a.Is6()):
		return atBridge
	case v.Cfg.IsPodAddress(a) || c.wanted(datapath.SourceKey(a)) != nil:
		return atLocalPod
	}
	switch peer := c.wayToPod(a); {
	case !peer.IsValid():
		return atOutside
	case v.Cfg.NeedsTunnel(peer):
		return atTunnelledPod
	}
	return atRoutedPod
}

// wayToPod returns the address of the other node to which this node sends the packets for the Pod address a. The result
// is invalid if a is not the address of a Pod on another node.
func (c sourceCheck) wayToPod(a netip.Addr) netip.Addr {
	v := c.node.view
	name := v.NodeOfPooled(a)
	if name == "" {
		name = v.NodeOfPods(a)
	}
	home := v.Nodes.Get(name)
	if home == nil || name == v.Cfg.NodeName {
		return netip.Addr{}
	}
	return v.WayTo(home, a.Is6())
}

// isSourceTowards reports whether source is the node's address on the device by which PeerRoutes sends the packets for
// the Pod. It returns true if there is no such route, because the host's own routes then choose the device.
func (c sourceCheck) isSourceTowards(pod, source netip.Addr) bool {
	peer := c.wayToPod(pod)
	for _, device := range c.node.Cfg.Interfaces() {
		if own := device.Address(pod.Is6()); own.Contains(peer) {
			return own.Addr() == source
		}
	}
	return true
}

// isStaleOnHost checks an entry of the host. If the client is another machine, only other software translates its
// source, so the entry is stale only if the way to the server has left the bridge.
func (c sourceCheck) isStaleOnHost(e datapath.ConntrackEntry) bool {
	client, source := e.OrigSrc.Addr(), e.ReplyDst.Addr()
	from, to := c.locate(client), c.locate(e.ReplySrc.Addr())
	redirected := e.OrigDst != e.ReplySrc
	if redirected && IsVirtual(e.ReplySrc.Addr()) {
		to = atBridge
	}
	gateway, _ := c.node.Cfg.Gateway(client.Is6())
	translatedForBridge := source != client && (source == gateway || source == NodePortVIP(client.Is6()))
	switch {
	case to == atHost || e.OrigDst.Addr().IsMulticast():
		return false
	case to == atRoutedPod && translatedForBridge: // the server's node was behind a tunnel when the flow began
		return true
	case client == gateway && redirected && to == atOutside:
		// kube-proxy leaves the masquerading of this address to Towtank, because it is in the Pod CIDR.
		return source == client && !c.node.Cfg.NoSNAT && !c.hasRouteToBridge(e.ReplySrc.Addr())
	case from == atHost:
		entersBridge := to == atBridge || to == atLocalPod || to == atTunnelledPod
		return entersBridge && source == client && client != gateway
	case client == ServiceVIP(client.Is6()):
		return !c.isNodeSource(source) || (to == atRoutedPod && !c.isSourceTowards(e.ReplySrc.Addr(), source))
	case !from.isPod() || to == atBridge:
		return false
	case to.isPod():
		return source != client && !redirected // portmap and kube-proxy may masquerade what they redirect
	case source == client:
		served := c.wanted(datapath.DestinationKey(zoneMain(client.Is6()), e)) != nil ||
			c.hasRouteToBridge(e.ReplySrc.Addr())
		return !served && !c.mayKeepPodSource(e)
	case c.node.Cfg.NoSNAT:
		return e.Mark&MarkMask == 0 && c.isFormerAddress(source)
	}
	return e.Mark&MarkMask == 0 && !c.isNodeSource(source)
}

// hasRouteToBridge reports whether Towtank has a route for the single address a, as for an external IP. Packets that
// take this route are not masqueraded, even if no Service has their port. A route in fallbackTable counts too, because
// the agent cannot tell whether one of the host's own routes comes first.
func (c sourceCheck) hasRouteToBridge(a netip.Addr) bool {
	isWanted := func(r host.Route) bool {
		r.Dst = hostPrefix(a)
		r.Dev = c.node.Cfg.ToHost.Name
		route, err := host.NewRoute(r)
		return err == nil && c.wanted(route.Key()) != nil
	}
	return isWanted(host.Route{Table: hostTable}) || isWanted(host.Route{Table: fallbackTable})
}

// mayKeepPodSource reports whether the host's entry e, for a Pod's connection to the outside, needs no translation.
// That is so with noSNAT, unless an Egress applies. A TCP connection keeps its source when its Pod gets an Egress.
func (c sourceCheck) mayKeepPodSource(e datapath.ConntrackEntry) bool {
	if !c.node.Cfg.NoSNAT {
		return false
	}
	pod, isLocal := c.wanted(datapath.SourceKey(e.OrigSrc.Addr())).(*conntrack.Source)
	return !isLocal || e.Proto == of.ProtoTCP || !pod.Towards(e.OrigDst.Addr()).IsValid()
}

// isFormerAddress reports whether a is in a subnet of the node, but not on the node, so that no reply arrives there.
// With noSNAT, the host's own rules may choose any other source, including one that the network routes to the node.
func (c sourceCheck) isFormerAddress(a netip.Addr) bool {
	isInSubnet := func(device config.Interface) bool { return device.Address(a.Is6()).Contains(a) }
	return !c.node.view.Addresses.Has(a) && slices.ContainsFunc(c.node.Cfg.Interfaces(), isInSubnet)
}

// isNodeSource reports whether the host's rules can give the source address a to a connection without an Egress. On the
// uplink, that is only the transport address. On the device with the Node's InternalIP, it is only that address.
func (c sourceCheck) isNodeSource(a netip.Addr) bool {
	var withFixedSource []string
	for _, device := range c.node.Cfg.Interfaces() {
		own := device.Address(a.Is6())
		if own.Addr() == a {
			return true
		}
		if own.IsValid() {
			withFixedSource = append(withFixedSource, device.Name)
		}
	}
	masquerades := func(link string) bool { return !slices.Contains(withFixedSource, link) }
	return a == NodePortVIP(a.Is6()) || slices.ContainsFunc(c.node.view.Addresses.Get(a), masquerades)
}

// isStaleInSwitch checks an entry of the main zone or the SNAT zone. A connection from the host is a hairpin if it
// returns to the host, and gets the gateway's address if it enters the tunnel. Both depend on where the server is,
// which can change only for a Pod.
func (c sourceCheck) isStaleInSwitch(e datapath.ConntrackEntry) bool {
	server := e.ReplySrc.Addr()
	to := c.locate(server)
	if !to.isPod() || server == e.OrigSrc.Addr() {
		return false
	}
	if e.Zone == zoneMain(server.Is6()) && e.Mark&ctSourceMask != fromGateway {
		return false
	}
	hairpin := e.Mark&ctHairpinMask != 0
	lacksSNAT := to == atTunnelledPod && e.Mark&ctSNATMask == 0
	return hairpin != (to == atRoutedPod) || lacksSNAT
}
