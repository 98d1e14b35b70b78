package host

import (
	"cmp"
	"fmt"
	"net/netip"

	"towtank/datapath/host"
	"towtank/sim/packet"
)

// pkt is a packet on its way through the namespace, with what the kernel knows of it (struct sk_buff).
type pkt struct {
	via nextHop // chosen by the sender; zero: by the neighbour table

	p       *packet.Packet
	fi      int // index of the family
	in, out *Link
	// ct is the conntrack entry, nil before conntrack, for invalid and for untracked packets.
	ct    *conn
	reply bool // the packet goes in the reply direction of ct
	state host.CTState
	route *route // to the next hop
	// local is set for packets that the namespace made.
	local bool
	// anySource is set for answers sent in the name of somebody else, such as the RST of a REJECT.
	anySource bool
	// unfiltered is set for packets that netfilter does not see.
	unfiltered bool
	// delivered is set when the packet has reached the sockets, whether or not one takes it.
	delivered bool
}

func (n *Netns) newPkt(p *packet.Packet) *pkt {
	c := &pkt{p: p}
	if p.EthType == packet.EthIPv6 {
		c.fi = 1
	}
	return c
}

// defaultTTL is net.ipv4.ip_default_ttl and net.ipv6.conf.all.hop_limit.
const defaultTTL = 64

// Receive handles a frame that arrives on a link. The caller may use p again afterwards.
func (n *Netns) Receive(link string, p *packet.Packet) {
	n.q.Run(func() {
		n.catchUp()
		n.receive(link, p)
	})
}

// catchUp does what became due since the last call. It is needed because virtual time moves in jumps.
func (n *Netns) catchUp() { n.tickNeighbours() }

func (n *Netns) receive(link string, p *packet.Packet) {
	l := n.links[link]
	if l == nil {
		n.record("link "+link, packet.NoLink{}, true)
		return
	}
	if !l.running() {
		n.drop("link "+link, "link is down")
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
				if !c.running() {
					n.drop("link "+c.name, "link is down")
					return
				}
				n.frame(c, p)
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
	n.frame(l, p)
}

// frame passes an untagged frame on to ARP, neighbour discovery or IP.
func (n *Netns) frame(l *Link, p *packet.Packet) {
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
		c := n.newPkt(p)
		c.in = l
		c.unfiltered = l.Unfiltered != nil && l.Unfiltered(p)
		n.input(c)
	}
}

// input handles an IP packet from a link: PREROUTING, then the routing decision.
func (n *Netns) input(c *pkt) {
	if c.p.TTL == 0 {
		c.p.TTL = defaultTTL
	}
	if why := malformed(c); why != "" {
		n.drop("route", why)
		return
	}
	if !n.hook(c, "PREROUTING") {
		return
	}
	// Only now: NAT has given answers the address that their connection began with.
	if why := n.martian(c); why != "" {
		n.drop("route", why)
		return
	}
	n.routeInput(c)
}

// malformed returns why a packet is none that could have been sent, "" if it is not.
func malformed(c *pkt) string {
	if p := c.p; !p.Src.IsValid() || !p.Dst.IsValid() || p.Src.Is4() != p.Dst.Is4() || p.Src.Is4() != (c.fi == 0) {
		return "malformed: source and destination are not of one family"
	}
	return ""
}

// martian returns why a packet is dropped for its addresses alone, "" if it is not.
func (n *Netns) martian(c *pkt) string {
	p := c.p
	if p.Src.IsMulticast() || p.Src == netip.AddrFrom4([4]byte{255, 255, 255, 255}) {
		return "martian source " + p.Src.String()
	}
	if c.fi == 0 && (p.Src.IsUnspecified() || p.Dst.IsUnspecified()) {
		return "martian: 0.0.0.0"
	}
	if c.in == n.lo {
		return ""
	}
	if p.Src.IsLoopback() || p.Dst.IsLoopback() && (c.fi == 1 || n.confMax(c.in, 0, "route_localnet") == 0) {
		return "martian: a loopback address from outside"
	}
	return ""
}

func (n *Netns) routeInput(c *pkt) {
	p := c.p
	f := flow{dst: p.Dst, src: p.Src, mark: p.Mark, iif: c.in.name}
	r, err := n.lookup(f)
	if c.fi == 0 && c.in != n.lo && err == nil {
		if why := n.badSource(c, r); why != "" {
			n.drop("route", why)
			return
		}
	}
	if err == nil && (r.Type == typeLocal || r.Type == typeBroadcast) {
		n.deliver(c)
		return
	}
	forwarding := c.in.conf[0]["forwarding"]
	if c.fi == 1 {
		forwarding = n.confOf["6/all"]["forwarding"]
	}
	if forwarding == 0 {
		n.drop("route", fmt.Sprintf("%s is not an address of %s, which does not forward", p.Dst, n.Name()))
		return
	}
	if err != nil {
		n.drop("route", fmt.Sprintf("%s: %v (%s)", p.Dst, err, routeText(r)))
		n.unreachable(c, err)
		return
	}
	if n.tracer != nil {
		n.step("route", routeText(r))
	}
	c.route = r
	n.forward(c)
}

// unreachable tells the sender of a packet why no route leads to its destination.
func (n *Netns) unreachable(c *pkt, err error) {
	switch err {
	case errUnreachable:
		if c.fi == 0 {
			n.icmpError(c, packet.ICMPUnreachable, 0)
		} else {
			n.icmpError(c, packet.ICMPv6Unreachable, 0)
		}
	case errNoHost:
		if c.fi == 0 {
			n.icmpError(c, packet.ICMPUnreachable, 1)
		} else {
			n.icmpError(c, packet.ICMPv6Unreachable, 0)
		}
	case errProhibited:
		if c.fi == 0 {
			n.icmpError(c, packet.ICMPUnreachable, 13)
		} else {
			n.icmpError(c, packet.ICMPv6Unreachable, 1)
		}
	}
}

// badSource returns why a packet is dropped for its source address, "" if it is not, as fib_validate_source does. An
// address of this namespace is only accepted from outside with accept_local. With rp_filter 1 the route back to the
// source must use the link that the packet came in by; with 2 there must be any route back.
//
// Policy rules with iif see the answer as coming in by the link that this packet goes out by, or by lo if it is
// delivered here.
func (n *Netns) badSource(c *pkt, to *route) string {
	src := c.p.Src
	own := n.isLocal(src)
	if own && n.confMax(c.in, 0, "accept_local") == 0 {
		return fmt.Sprintf("martian source %s: an address of %s itself", src, n.Name())
	}
	mode := n.confMax(c.in, 0, "rp_filter")
	if mode == 0 || own && mode != 1 {
		return ""
	}
	f := flow{dst: src, src: c.p.Dst, iif: "lo"}
	if to.Type == host.RouteUnicast {
		f.iif = to.link.name
	}
	if n.confMax(c.in, 0, "src_valid_mark") > 0 {
		f.mark = c.p.Mark
	}
	r, err := n.lookup(f)
	if err != nil || r.Type != host.RouteUnicast && !own {
		return fmt.Sprintf("rp_filter %d on %s: no route back to %s", mode, c.in.name, src)
	}
	// On a link without an address Linux treats the loose filter as a strict one. The model has that for WireGuard
	// only.
	if (mode == 1 || c.in.wireGuard != nil && len(c.in.addrs[0]) == 0) && r.link != c.in {
		return fmt.Sprintf("rp_filter 1 on %s: the route back to %s is %s", c.in.name, src, routeText(r))
	}
	return ""
}

func (n *Netns) forward(c *pkt) {
	p := c.p
	if c.fi == 1 && p.Src.IsLinkLocalUnicast() {
		n.drop("route", "link-local source is not forwarded")
		return
	}
	if p.TTL <= 1 {
		n.drop("route", "TTL exceeded")
		if c.fi == 0 {
			n.icmpError(c, packet.ICMPTimeExceeded, 0)
		} else {
			n.icmpError(c, packet.ICMPv6TimeExceeded, 0)
		}
		return
	}
	c.out = c.route.link
	if n.tooBig(c) {
		return
	}
	p.TTL--
	if !n.hook(c, "FORWARD") {
		return
	}
	n.postrouting(c)
}

// tooBig drops a packet that is too large for the outgoing link and may not be fragmented, and tells its sender. Other
// IPv4 packets go on as fragments. It reports whether the packet was dropped.
func (n *Netns) tooBig(c *pkt) bool {
	s := c.p.Length()
	if s <= c.out.mtu {
		return false
	}
	if c.fi == 0 && !c.p.DF {
		c.p.MaxFragment = c.out.mtu
		return false
	}
	n.record("route", packet.OverMTU{Bytes: s, Link: c.out.name, MTU: c.out.mtu}, true)
	if c.fi == 0 {
		n.icmpError(c, packet.ICMPUnreachable, packet.CodeFragmentationNeeded)
	} else {
		n.icmpError(c, packet.ICMPv6PacketTooBig, 0)
	}
	return true
}

// postrouting runs the last hook and sends the packet out of its link.
func (n *Netns) postrouting(c *pkt) {
	if !n.hook(c, "POSTROUTING") {
		return
	}
	if c.out == n.lo {
		n.loopback(c)
		return
	}
	if c.out.kind == host.LinkDummy || c.out.kind == host.LinkBridge {
		n.drop("link "+c.out.name, "a "+string(c.out.kind)+" without a wire")
		return
	}
	if !c.out.up {
		n.drop("link "+c.out.name, "link is down")
		return
	}
	if c.out.wireGuard != nil {
		n.seal(c.out, c.p)
		return
	}
	if c.route.Type == typeBroadcast {
		n.sendTo(c, packet.Broadcast)
		return
	}
	if c.via.link == c.out.name {
		n.sendTo(c, c.via.mac)
		return
	}
	n.resolve(c, c.route.nextHop(c.p.Dst))
}

// loopback delivers a packet of the namespace to itself, by lo. It keeps its conntrack entry.
func (n *Netns) loopback(c *pkt) {
	d := &pkt{p: c.p, fi: c.fi, in: n.lo, ct: c.ct, reply: c.reply, state: c.state}
	n.q.Add(func() {
		if !n.hook(d, "PREROUTING") {
			return
		}
		n.routeInput(d)
	})
}

// deliver takes a packet through INPUT to the namespace's own sockets.
func (n *Netns) deliver(c *pkt) {
	if !n.hook(c, "INPUT") {
		return
	}
	if n.tracer != nil {
		n.record("local", packet.Delivered{Packet: c.p.String(), Outer: c.p.Inner != nil || c.p.Sealed != nil}, false)
	}
	n.socket(c)
}

// Send sends a packet from the namespace: OUTPUT, routing, POSTROUTING. Without Src, the route decides the source
// address. The error is the one that the system call returns; a packet can be lost later without one.
func (n *Netns) Send(p *packet.Packet) error { return n.sendCopy(p, false, nextHop{}) }

// SendUnfiltered is Send without netfilter and conntrack.
func (n *Netns) SendUnfiltered(p *packet.Packet) error { return n.sendCopy(p, true, nextHop{}) }

// SendUnfilteredTo is SendUnfiltered to a MAC address, if the route leads to the link. Open vSwitch in userspace sends
// its tunnel packets that way: it follows the routes of the namespace, but has its own neighbour table.
func (n *Netns) SendUnfilteredTo(link string, mac packet.MAC, p *packet.Packet) error {
	return n.sendCopy(p, true, nextHop{link, mac})
}

// nextHop is a MAC address on a link.
type nextHop struct {
	link string
	mac  packet.MAC
}

func (n *Netns) sendCopy(p *packet.Packet, unfiltered bool, via nextHop) error {
	var err error
	n.q.Run(func() {
		n.catchUp()
		c := n.newPkt(p.Clone())
		c.unfiltered, c.via = unfiltered, via
		err = n.send(c)
	})
	return err
}

func (n *Netns) send(c *pkt) error {
	p := c.p
	if !p.Dst.IsValid() {
		return fmt.Errorf("send: no destination")
	}
	if p.Src.IsValid() && p.Src.Is4() != p.Dst.Is4() {
		return fmt.Errorf("send %s -> %s: two families", p.Src, p.Dst)
	}
	c.fi = famIndex(p.Dst)
	c.local = true
	if p.TTL == 0 {
		p.TTL = defaultTTL
	}
	p.VLAN = 0
	// Policy rules see the source only if the sender has chosen one. Else it follows from the route.
	r, err := n.lookup(flow{dst: p.Dst, src: p.Src, mark: p.Mark, iif: "lo"})
	if err != nil {
		n.drop("route", fmt.Sprintf("%s: %v", p.Dst, err))
		return fmt.Errorf("send to %s: %w", p.Dst, err)
	}
	if !p.Src.IsValid() {
		p.Src = n.source(r, p.Dst)
		if !p.Src.IsValid() {
			n.drop("route", fmt.Sprintf("%s: no source address", p.Dst))
			return fmt.Errorf("send to %s: %w", p.Dst, errUnreachable)
		}
	} else if !c.anySource && !n.isLocal(p.Src) && n.conf["net.ipv"+[]string{"4", "6"}[c.fi]+".ip_nonlocal_bind"] == 0 {
		return fmt.Errorf("send from %s: Cannot assign requested address", p.Src)
	}
	p.SetIPs(p.Src, p.Dst)
	n.socks.noteSource(p)
	n.setRoute(c, r)
	if n.tracer != nil {
		text := routeText(r)
		if r == nil || r.Src != p.Src {
			text += " src " + p.Src.String()
		}
		n.step("route", text)
	}
	dst := p.Dst
	if !n.hook(c, "OUTPUT") {
		return fmt.Errorf("send to %s: %w", dst, errNotAllowed)
	}
	switch mtu := min(c.out.mtu, cmp.Or(c.route.mtu, maxPacket)); {
	case c.out == n.lo:
	case p.DF && p.Length() > mtu:
		n.record("route", packet.OverMTU{Bytes: p.Length(), Link: c.out.name, MTU: mtu}, true)
		return fmt.Errorf("send to %s: %w", p.Dst, errTooLong)
	case !p.DF:
		// The sender of a packet fragments it, in IPv6 as well, to the MTU of the path as far as it was told.
		if mtu = min(mtu, n.paths.mtu(p.Dst, n.now())); p.Length() > mtu {
			p.MaxFragment = mtu
		}
	}
	n.postrouting(c)
	return nil
}

func (n *Netns) setRoute(c *pkt, r *route) {
	c.route, c.out = r, r.link
	if r.Type == typeLocal {
		c.out = n.lo
	}
}

// reroute looks the route up again, after OUTPUT has changed the packet's mark or destination.
func (n *Netns) reroute(c *pkt) bool {
	r, err := n.lookup(flow{dst: c.p.Dst, src: c.p.Src, mark: c.p.Mark, iif: "lo"})
	if err != nil {
		n.drop("route", fmt.Sprintf("%s after OUTPUT: %v", c.p.Dst, err))
		return false
	}
	n.setRoute(c, r)
	if c.p.Src.IsLoopback() && c.out != n.lo && (c.fi == 1 || n.confMax(c.out, 0, "route_localnet") == 0) {
		n.drop("route", fmt.Sprintf("%s may not leave by %s", c.p.Src, c.out.name))
		return false
	}
	if n.tracer != nil {
		n.step("route", "after OUTPUT: "+routeText(r))
	}
	return true
}

// hook runs the tables of a hook, and conntrack between them, in the order of the kernel. It reports whether the packet
// goes on.
func (n *Netns) hook(c *pkt, hook string) bool {
	if c.unfiltered {
		return true
	}
	st := n.ip[c.fi]
	first := hook == "PREROUTING" || hook == "OUTPUT"
	if first && !(n.table(st.nf["raw"], c, hook) && n.track(c)) {
		return false
	}
	mark, dst := c.p.Mark, c.p.Dst
	if !n.table(st.nf["mangle"], c, hook) {
		return false
	}
	if hook == "OUTPUT" && c.p.Mark != mark && !n.reroute(c) {
		return false
	}
	if first && !n.nat(c, hook, manipDst) {
		return false
	}
	if hook == "OUTPUT" && c.p.Dst != dst && !n.reroute(c) {
		return false
	}
	switch hook {
	case "INPUT", "FORWARD", "OUTPUT":
		if !n.table(st.nf["filter"], c, hook) {
			return false
		}
	}
	switch hook {
	case "POSTROUTING", "INPUT":
		return n.nat(c, hook, manipSrc) && n.confirm(c)
	}
	return true
}
