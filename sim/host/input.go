package host

import (
	"cmp"
	"fmt"
	"net/netip"

	"towtank/datapath/host"
	"towtank/sim/journey"
	"towtank/sim/packet"
)

// skBuff is a packet on its way through the namespace, together with the kernel's metadata about it (struct sk_buff).
type skBuff struct {
	forcedHop nextHop // chosen by the sender; if zero, the neighbour table is used

	p       *packet.Packet
	family  int // ipv4 or ipv6
	in, out *Link
	// ct is the conntrack entry. It is nil before conntrack has run, and for invalid and untracked packets.
	ct    *conn
	reply bool // the packet goes in the reply direction of ct
	state host.CTState
	route *route // to the next hop
	// local is set for packets that originate in this namespace.
	local bool
	// anySource allows a source address that is not local, as in the RST that a REJECT rule sends.
	anySource bool
	// unfiltered is set for packets that bypass netfilter.
	unfiltered bool
	// delivered is set once the packet has reached the socket layer, whether or not a socket accepts it.
	delivered bool
}

func (n *Netns) newSKB(p *packet.Packet) *skBuff {
	skb := &skBuff{p: p}
	if p.EthType == packet.EthIPv6 {
		skb.family = ipv6
	}
	return skb
}

// fragLater is the value of packet.Packet.Frag for any fragment but the first. Such a fragment has no ports.
const fragLater = 3

// defaultTTL is net.ipv4.ip_default_ttl and net.ipv6.conf.all.hop_limit.
const defaultTTL = 64

// Receive processes the frame p, which has arrived on the named link. It works on a copy, so the caller may reuse p.
func (n *Netns) Receive(link string, p *packet.Packet) {
	n.q.Run(func() {
		n.catchUp()
		n.receive(link, p)
	})
}

// catchUp runs the neighbour table's expired timers. It is needed before a packet is processed, because virtual time
// moves in jumps.
func (n *Netns) catchUp() { n.tickNeighbours() }

func (n *Netns) receive(link string, p *packet.Packet) {
	l := n.links[link]
	if l == nil {
		n.record("link "+link, packet.NoLink{}, true)
		return
	}
	if !l.isRunning() {
		n.dropAtLink(p, l, "link is down")
		return
	}
	if n.cfg.Seen != nil {
		n.cfg.Seen(link, true, p)
	}
	if l.peer != nil && p.IsIP() && p.Length() > l.mtu {
		n.drop("link "+link, fmt.Sprintf("packet of %d bytes, MTU %d", p.Length(), l.mtu))
		return
	}
	p = p.Clone()
	p.Decrypted = false
	if !l.KeepMark {
		p.Mark = 0
	}
	if l.Take != nil && l.Take(p) {
		return
	}
	if l.upper != nil {
		up := l.upper
		up(p.Clone())
		if n.links[link] != l || n.cfg.KernelSwitch {
			return
		}
	}
	if l.guard {
		return
	}
	if p.VLAN&0x1000 != 0 && p.VLAN&0xfff != 0 {
		for _, c := range n.byIndex {
			if c.parent == l && c.vlan == p.VLAN&0xfff {
				p.VLAN = 0
				if !c.isRunning() {
					n.dropAtLink(p, c, "link is down")
					return
				}
				n.dispatchFrame(c, p)
				return
			}
		}
		if l.upper == nil {
			end := packet.NoVLANLink{VLAN: p.VLAN & 0xfff}
			n.record("link "+l.name, end, true)
			if n.q.OnStop != nil {
				n.q.OnStop(p, end)
			}
		}
		return
	}
	n.dispatchFrame(l, p)
}

// dispatchFrame passes an untagged frame that arrived on the link l to ARP, neighbour discovery or IP. It ignores
// unicast frames for other MAC addresses, and multicast IP packets other than neighbour discovery.
func (n *Netns) dispatchFrame(l *Link, p *packet.Packet) {
	if p.EthDst != l.mac && !p.EthDst.IsMulticast() && l != n.lo {
		if l.upper == nil {
			n.record("link "+l.name, packet.OtherMAC{Frame: p.EthDst, Link: l.mac}, true)
		}
		return
	}
	switch {
	case p.EthType == packet.EthARP:
		n.receiveARP(l, p)
	case p.EthType == packet.EthIPv6 && p.Proto == packet.ProtoICMPv6 &&
		(p.ICMPType == packet.ICMPv6NeighSolicit || p.ICMPType == packet.ICMPv6NeighAdvert):
		n.receiveND(l, p)
	case p.IsIP():
		if p.Dst.IsMulticast() {
			return // no multicast group has members here
		}
		skb := n.newSKB(p)
		skb.in = l
		skb.unfiltered = l.Unfiltered != nil && l.Unfiltered(p)
		n.input(skb)
	}
}

// input handles an IP packet from a link: PREROUTING, then the routing decision.
func (n *Netns) input(skb *skBuff) {
	if skb.p.TTL == 0 {
		skb.p.TTL = defaultTTL
	}
	if why := malformedReason(skb); why != "" {
		n.drop("route", why)
		return
	}
	if !n.runHook(skb, "PREROUTING") {
		return
	}
	// Check for martians only after NAT has restored the original addresses of replies.
	if why := n.martianReason(skb); why != "" {
		n.drop("route", why)
		return
	}
	n.routeInput(skb)
}

// malformedReason returns the reason for dropping a packet whose addresses are missing or of the wrong family, or "" if
// the packet is well-formed.
func malformedReason(skb *skBuff) string {
	p := skb.p
	if !p.Src.IsValid() || !p.Dst.IsValid() || p.Src.Is4() != p.Dst.Is4() || p.Src.Is4() != (skb.family == ipv4) {
		return "malformed: source and destination are not of one family"
	}
	return ""
}

// martianReason returns the reason for dropping a packet with an impossible address, such as a multicast source or a
// loopback address from outside. It returns "" if the addresses are acceptable.
func (n *Netns) martianReason(skb *skBuff) string {
	p := skb.p
	if p.Src.IsMulticast() || p.Src == netip.AddrFrom4([4]byte{255, 255, 255, 255}) {
		return "martian source " + p.Src.String()
	}
	if skb.family == ipv4 && (p.Src.IsUnspecified() || p.Dst.IsUnspecified()) {
		return "martian: 0.0.0.0"
	}
	if skb.in == n.lo {
		return ""
	}
	if p.Src.IsLoopback() || (p.Dst.IsLoopback() && !n.routesLocalnet(skb.in, skb.family)) {
		return "martian: a loopback address from outside"
	}
	return ""
}

// routesLocalnet reports whether the sysctl route_localnet allows loopback addresses on the given link. The result is
// always false for IPv6.
func (n *Netns) routesLocalnet(l *Link, family int) bool {
	return family == ipv4 && n.confMax(l, ipv4, "route_localnet") != 0
}

func (n *Netns) routeInput(skb *skBuff) {
	p := skb.p
	f := flow{dst: p.Dst, src: p.Src, mark: p.Mark, iif: skb.in.name}
	r, err := n.lookup(f)
	if skb.family == ipv4 && skb.in != n.lo && err == nil {
		if why := n.badSourceReason(skb, r); why != "" {
			n.drop("route", why)
			n.reportDrop(p, journey.AtSourceCheck, n.hasTypedSourceCheck(skb))
			return
		}
	}
	if err == nil && (r.Type == typeLocal || r.Type == typeBroadcast) {
		n.deliver(skb)
		return
	}
	if forwarding := n.forwardingOn(skb.in, skb.family); forwarding.value == 0 {
		n.drop("route", fmt.Sprintf("%s is not an address of %s, which does not forward", p.Dst, n.Name()))
		n.reportDrop(p, journey.AtForwarding, n.typed.added[forwarding])
		return
	}
	if err != nil {
		n.drop("route", fmt.Sprintf("%s: %v (%s)", p.Dst, err, routeText(r)))
		n.reportDrop(p, journey.AtRoute, n.isTypedRouting(r, p.Dst))
		n.sendUnreachable(skb, err)
		return
	}
	if n.tracer != nil {
		n.step("route", routeText(r))
	}
	skb.route = r
	n.forward(skb)
}

// sendUnreachable sends the ICMP error that corresponds to the routing error err to the sender of skb. A blackhole
// route causes no ICMP error.
func (n *Netns) sendUnreachable(skb *skBuff, err error) {
	switch err {
	case errUnreachable:
		if skb.family == ipv4 {
			n.icmpError(skb, packet.ICMPUnreachable, 0)
		} else {
			n.icmpError(skb, packet.ICMPv6Unreachable, 0)
		}
	case errNoHost:
		if skb.family == ipv4 {
			n.icmpError(skb, packet.ICMPUnreachable, 1)
		} else {
			n.icmpError(skb, packet.ICMPv6Unreachable, 0)
		}
	case errProhibited:
		if skb.family == ipv4 {
			n.icmpError(skb, packet.ICMPUnreachable, 13)
		} else {
			n.icmpError(skb, packet.ICMPv6Unreachable, 1)
		}
	}
}

// badSourceReason validates the source address of an incoming IPv4 packet, as fib_validate_source does. It returns the
// reason for dropping the packet, or "" to accept it. dstRoute is the route to the packet's destination.
//
// A local source address is accepted only with accept_local. With rp_filter 1, the route back to the source must use
// the incoming link. With rp_filter 2, a unicast route back through any link is enough. A link without an IPv4 address
// treats rp_filter 2 as 1.
//
// In the reverse lookup, policy rules with iif see the packet's outgoing link, or lo if the packet is delivered
// locally.
func (n *Netns) badSourceReason(skb *skBuff, dstRoute *route) string {
	src := skb.p.Src
	own := n.isLocal(src)
	if own && n.confMax(skb.in, ipv4, "accept_local") == 0 {
		return fmt.Sprintf("martian source %s: an address of %s itself", src, n.Name())
	}
	mode := n.confMax(skb.in, ipv4, "rp_filter")
	if mode == 0 || (own && mode != 1) {
		return ""
	}
	f := flow{dst: src, src: skb.p.Dst, iif: "lo"}
	if dstRoute.Type == host.RouteUnicast {
		f.iif = dstRoute.link.name
	}
	if n.confMax(skb.in, ipv4, "src_valid_mark") > 0 {
		f.mark = skb.p.Mark
	}
	r, err := n.lookup(f)
	if err != nil || (r.Type != host.RouteUnicast && !own) {
		return fmt.Sprintf("rp_filter %d on %s: no route back to %s", mode, skb.in.name, src)
	}
	strict := mode == 1 || len(skb.in.addrs[ipv4]) == 0
	if strict && r.link != skb.in {
		return fmt.Sprintf("rp_filter 1 on %s: the route back to %s is %s", skb.in.name, src, routeText(r))
	}
	return ""
}

func (n *Netns) forward(skb *skBuff) {
	p := skb.p
	if skb.family == ipv6 && p.Src.IsLinkLocalUnicast() {
		n.drop("route", "link-local source is not forwarded")
		return
	}
	if p.TTL <= 1 {
		n.drop("route", "TTL exceeded")
		if skb.family == ipv4 {
			n.icmpError(skb, packet.ICMPTimeExceeded, 0)
		} else {
			n.icmpError(skb, packet.ICMPv6TimeExceeded, 0)
		}
		return
	}
	skb.out = skb.route.link
	if n.dropIfTooBig(skb) {
		return
	}
	p.TTL--
	if !n.runHook(skb, "FORWARD") {
		return
	}
	n.postrouting(skb)
}

// dropIfTooBig checks a forwarded packet against the MTU of the outgoing link, and reports whether it dropped the
// packet. An oversized IPv4 packet without DF is kept, and marked as fragmented. Any other oversized packet is dropped,
// and its sender gets an ICMP error.
func (n *Netns) dropIfTooBig(skb *skBuff) bool {
	s := skb.p.Length()
	if s <= skb.out.mtu {
		return false
	}
	if skb.family == ipv4 && !skb.p.DF {
		skb.p.MaxFragment = skb.out.mtu
		return false
	}
	n.record("route", packet.OverMTU{Bytes: s, Link: skb.out.name, MTU: skb.out.mtu}, true)
	if skb.family == ipv4 {
		n.icmpError(skb, packet.ICMPUnreachable, packet.CodeFragmentationNeeded)
	} else {
		n.icmpError(skb, packet.ICMPv6PacketTooBig, 0)
	}
	return true
}

// postrouting runs the netfilter hook POSTROUTING and, unless the packet is dropped there, sends the packet on its
// outgoing link.
func (n *Netns) postrouting(skb *skBuff) {
	if !n.runHook(skb, "POSTROUTING") {
		return
	}
	if skb.out == n.lo {
		n.loopback(skb)
		return
	}
	if skb.out.kind == host.LinkDummy || skb.out.kind == host.LinkBridge {
		n.dropAtLink(skb.p, skb.out, "a "+string(skb.out.kind)+" without a wire")
		return
	}
	if !skb.out.up {
		n.dropAtLink(skb.p, skb.out, "link is down")
		return
	}
	if skb.out.wireGuard != nil {
		n.seal(skb.out, skb.p)
		return
	}
	if skb.route.Type == typeBroadcast {
		n.sendTo(skb, packet.Broadcast)
		return
	}
	if skb.forcedHop.link == skb.out.name {
		n.sendTo(skb, skb.forcedHop.mac)
		return
	}
	n.resolve(skb, skb.route.nextHop(skb.p.Dst))
}

// loopback queues a packet that the namespace sends to itself as input on lo. The packet keeps its conntrack entry.
func (n *Netns) loopback(skb *skBuff) {
	d := &skBuff{p: skb.p, family: skb.family, in: n.lo, ct: skb.ct, reply: skb.reply, state: skb.state}
	n.q.Add(func() {
		if !n.runHook(d, "PREROUTING") {
			return
		}
		n.routeInput(d)
	})
}

// deliver takes a packet through INPUT to the namespace's own sockets.
func (n *Netns) deliver(skb *skBuff) {
	if !n.runHook(skb, "INPUT") {
		return
	}
	if n.tracer != nil {
		outer := skb.p.Inner != nil || skb.p.Sealed != nil
		n.record("local", packet.Delivered{Packet: skb.p.String(), Outer: outer}, false)
	}
	n.deliverToSocket(skb)
}

// Send sends a copy of the packet p from the namespace, through routing, OUTPUT and POSTROUTING. If p.Src is not set,
// the route determines the source address. Send returns only the errors that the system call would return. The packet
// can still be lost after a nil error.
func (n *Netns) Send(p *packet.Packet) error { return n.sendCopy(p, false, nextHop{}) }

// SendUnfilteredTo is like Send, but the packet bypasses iptables and conntrack, and it lets the caller choose the next
// hop. If the packet is routed through the named link, the frame goes to the given MAC address without a neighbour
// lookup. Open vSwitch in userspace sends its tunnel packets this way: it follows the routes of the namespace, but has
// its own neighbour table.
func (n *Netns) SendUnfilteredTo(link string, mac packet.MAC, p *packet.Packet) error {
	return n.sendCopy(p, true, nextHop{link, mac})
}

// nextHop names an outgoing link, and the MAC address to which a frame is sent on that link.
type nextHop struct {
	link string
	mac  packet.MAC
}

func (n *Netns) sendCopy(p *packet.Packet, unfiltered bool, via nextHop) error {
	var err error
	n.q.Run(func() {
		n.catchUp()
		skb := n.newSKB(p.Clone())
		skb.unfiltered = unfiltered
		skb.forcedHop = via
		err = n.send(skb)
	})
	return err
}

func (n *Netns) send(skb *skBuff) error {
	p := skb.p
	if !p.Dst.IsValid() {
		return fmt.Errorf("send: no destination")
	}
	if p.Src.IsValid() && p.Src.Is4() != p.Dst.Is4() {
		return fmt.Errorf("send %s -> %s: two families", p.Src, p.Dst)
	}
	skb.family = famIndex(p.Dst)
	skb.local = true
	if p.TTL == 0 {
		p.TTL = defaultTTL
	}
	p.VLAN = 0
	// Policy rules see the source only if the sender has chosen one. Otherwise the route determines it.
	r, err := n.lookup(flow{dst: p.Dst, src: p.Src, mark: p.Mark, iif: "lo"})
	if err != nil {
		n.drop("route", fmt.Sprintf("%s: %v", p.Dst, err))
		n.reportDrop(p, journey.AtRoute, n.isTypedRouting(r, p.Dst))
		return fmt.Errorf("send to %s: %w", p.Dst, err)
	}
	if !p.Src.IsValid() {
		p.Src = n.source(r, p.Dst)
		if !p.Src.IsValid() {
			n.drop("route", fmt.Sprintf("%s: no source address", p.Dst))
			return fmt.Errorf("send to %s: %w", p.Dst, errUnreachable)
		}
	} else if !skb.anySource && !n.isLocal(p.Src) && !n.allowsNonlocalBind(skb.family) {
		return fmt.Errorf("send from %s: Cannot assign requested address", p.Src)
	}
	p.SetIPs(p.Src, p.Dst)
	n.socks.noteSource(p)
	n.setRoute(skb, r)
	if n.tracer != nil {
		text := routeText(r)
		if r == nil || r.Src != p.Src {
			text += " src " + p.Src.String()
		}
		n.step("route", text)
	}
	dst := p.Dst
	if !n.runHook(skb, "OUTPUT") {
		return fmt.Errorf("send to %s: %w", dst, errNotAllowed)
	}
	switch mtu := min(skb.out.mtu, cmp.Or(skb.route.mtu, maxPacket)); {
	case skb.out == n.lo:
	case p.DF && p.Length() > mtu:
		n.record("route", packet.OverMTU{Bytes: p.Length(), Link: skb.out.name, MTU: mtu}, true)
		return fmt.Errorf("send to %s: %w", p.Dst, errTooLong)
	case !p.DF:
		// The sender fragments the packet to the cached path MTU, in IPv6 as well.
		mtu = min(mtu, n.pathMTUs.mtu(p.Dst, n.now()))
		if p.Length() > mtu {
			p.MaxFragment = mtu
		}
	}
	n.postrouting(skb)
	return nil
}

func (n *Netns) allowsNonlocalBind(family int) bool {
	if family == ipv6 {
		return n.conf["net.ipv6.ip_nonlocal_bind"] != 0
	}
	return n.conf["net.ipv4.ip_nonlocal_bind"] != 0
}

func (n *Netns) setRoute(skb *skBuff, r *route) {
	skb.route = r
	skb.out = r.link
	if r.Type == typeLocal {
		skb.out = n.lo
	}
}

// reroute repeats the route lookup after OUTPUT has changed the packet's mark or destination. It reports whether the
// packet can still be sent.
func (n *Netns) reroute(skb *skBuff) bool {
	r, err := n.lookup(flow{dst: skb.p.Dst, src: skb.p.Src, mark: skb.p.Mark, iif: "lo"})
	if err != nil {
		n.drop("route", fmt.Sprintf("%s after OUTPUT: %v", skb.p.Dst, err))
		n.reportDrop(skb.p, journey.AtRoute, n.isTypedRouting(r, skb.p.Dst))
		return false
	}
	n.setRoute(skb, r)
	if skb.p.Src.IsLoopback() && skb.out != n.lo && !n.routesLocalnet(skb.out, skb.family) {
		n.drop("route", fmt.Sprintf("%s may not leave by %s", skb.p.Src, skb.out.name))
		return false
	}
	if n.tracer != nil {
		n.step("route", "after OUTPUT: "+routeText(r))
	}
	return true
}

// runHook runs the iptables tables and conntrack for a netfilter hook, in the kernel's order. It reports whether the
// packet continues.
func (n *Netns) runHook(skb *skBuff, hook string) bool {
	if skb.unfiltered {
		return true
	}
	st := n.ip[skb.family]
	first := hook == "PREROUTING" || hook == "OUTPUT"
	if first && !(n.runTable(st.iptables["raw"], skb, hook) && n.track(skb)) {
		return false
	}
	mark := skb.p.Mark
	dst := skb.p.Dst
	if !n.runTable(st.iptables["mangle"], skb, hook) {
		return false
	}
	if hook == "OUTPUT" && skb.p.Mark != mark && !n.reroute(skb) {
		return false
	}
	if first && !n.nat(skb, hook, manipDst) {
		return false
	}
	if hook == "OUTPUT" && skb.p.Dst != dst && !n.reroute(skb) {
		return false
	}
	switch hook {
	case "INPUT", "FORWARD", "OUTPUT":
		if !n.runTable(st.iptables["filter"], skb, hook) {
			return false
		}
	}
	switch hook {
	case "POSTROUTING", "INPUT":
		return n.nat(skb, hook, manipSrc) && n.confirm(skb)
	}
	return true
}
