package host

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/datapath/host"
	"towtank/sim/cached"
	"towtank/sim/journey"
	"towtank/sim/packet"
)

// Timers and limits of the neighbour table, with the kernel's defaults (net.ipv4.neigh.default.*). The kernel chooses
// the reachable time at random between 15 and 45 s; the model always uses the mean.
const (
	reachableTime = 30 * time.Second
	delayTime     = 5 * time.Second // delay_first_probe_time
	retransTime   = time.Second     // retrans_time_ms
	maxProbes     = 3               // mcast_solicit, ucast_solicit
	lockTime      = time.Second     // locktime: how long a learnt MAC is protected from other replies
	maxQueued     = 3               // unres_qlen of older kernels, in packets

	// gcStaleTime is gc_stale_time. An entry that is unused for this long is removed, so that the next packet causes a
	// broadcast or multicast request. Linux does this only if it has more than gc_thresh1 (128) neighbours. Routers,
	// and the model, always do it.
	gcStaleTime = 60 * time.Second
)

// nudState is the state of a neighbour entry in neighbour unreachability detection (NUD).
type nudState int

const (
	nudIncomplete nudState = iota // no reply has arrived yet
	nudReachable
	nudStale // usable, but the next use schedules a probe
	nudDelay // used while stale; probing starts at the deadline
	nudProbe // being probed
	nudPermanent
)

var nudNames = [...]string{"INCOMPLETE", "REACHABLE", "STALE", "DELAY", "PROBE", "PERMANENT"}

type neighKey struct {
	link *Link
	ip   netip.Addr
}

type neighbour struct {
	key       neighKey
	mac       packet.MAC
	state     nudState
	proto     uint8
	updated   time.Time // when the MAC was last learnt
	confirmed time.Time
	used      time.Time // when a packet was last sent to the neighbour
	deadline  time.Time // when to send the next probe, in the states INCOMPLETE, DELAY and PROBE
	probes    int       // the number of probes sent
	waiting   []*skBuff // packets that wait for the MAC address
}

// neighbours is the neighbour table (ARP and neighbour discovery).
type neighbours struct {
	entries map[neighKey]*neighbour
	proxies map[neighKey]uint8      // the protocol number of each `ip neigh add proxy` entry
	pending map[neighKey]*neighbour // entries with a deadline
	// deadlineLowerBound is no later than any deadline. It avoids scanning the pending entries for every packet.
	deadlineLowerBound time.Time
}

func newNeighbours() neighbours {
	return neighbours{entries: map[neighKey]*neighbour{}, proxies: map[neighKey]uint8{},
		pending: map[neighKey]*neighbour{}}
}

// setState sets the state of the neighbour entry e, and the time at which its next probe is due. A zero deadline
// cancels the entry's timer.
func (t *neighbours) setState(e *neighbour, s nudState, deadline time.Time) {
	e.state = s
	e.deadline = deadline
	if deadline.IsZero() {
		delete(t.pending, e.key)
		return
	}
	t.pending[e.key] = e
	if deadline.Before(t.deadlineLowerBound) {
		t.deadlineLowerBound = deadline
	}
}

// entry returns the neighbour entry with the key k, or nil if there is none. A REACHABLE or STALE entry expires when it
// has been neither used nor confirmed for gcStaleTime. An expired entry is removed, and counts as missing.
func (t *neighbours) entry(k neighKey, now time.Time) *neighbour {
	e := t.entries[k]
	collectable := e != nil && (e.state == nudReachable || e.state == nudStale)
	if collectable && now.Sub(e.used) >= gcStaleTime && now.Sub(e.confirmed) >= gcStaleTime {
		t.remove(k)
		return nil
	}
	return e
}

func (t *neighbours) remove(k neighKey) {
	delete(t.entries, k)
	delete(t.pending, k)
}

func (t *neighbours) flush(l *Link) {
	maps.DeleteFunc(t.entries, func(k neighKey, _ *neighbour) bool { return k.link == l })
	maps.DeleteFunc(t.pending, func(k neighKey, _ *neighbour) bool { return k.link == l })
	maps.DeleteFunc(t.proxies, func(k neighKey, _ uint8) bool { return k.link == l })
}

func compareNeigh(a, b neighKey) int {
	if c := a.ip.Compare(b.ip); c != 0 {
		return c
	}
	return cmp.Compare(a.link.index, b.link.index)
}

func (t *neighbours) sorted() []*neighbour {
	return slices.SortedFunc(maps.Values(t.entries), func(a, b *neighbour) int { return compareNeigh(a.key, b.key) })
}

func (t *neighbours) sortedProxies() []neighKey {
	return slices.SortedFunc(maps.Keys(t.proxies), compareNeigh)
}

func (t *neighbours) nextDeadline() (time.Time, bool) {
	var first time.Time
	//determinism:ignore the earliest deadline, whatever the order
	for _, e := range t.pending {
		if first.IsZero() || e.deadline.Before(first) {
			first = e.deadline
		}
	}
	return first, !first.IsZero()
}

// tickNeighbours sends a probe to each neighbour whose deadline has passed. After maxProbes unanswered probes, it
// removes the entry and drops the waiting packets with a "host unreachable" error.
func (n *Netns) tickNeighbours() {
	now := n.now()
	if len(n.neigh.pending) == 0 || now.Before(n.neigh.deadlineLowerBound) {
		return
	}
	n.neigh.deadlineLowerBound, _ = n.neigh.nextDeadline()
	var due []*neighbour
	for _, e := range n.neigh.pending {
		if !e.deadline.After(now) {
			due = append(due, e)
		}
	}
	slices.SortFunc(due, func(a, b *neighbour) int {
		if c := a.deadline.Compare(b.deadline); c != 0 {
			return c
		}
		return compareNeigh(a.key, b.key)
	})
	for _, e := range due {
		if n.neigh.entries[e.key] != e || e.deadline.After(now) {
			continue
		}
		if e.state == nudDelay {
			e.probes = 0
		}
		if e.state == nudIncomplete {
			// Virtual time moves in jumps, so count the probes that would have been sent in the meantime.
			e.probes += int(now.Sub(e.deadline) / retransTime)
		}
		if e.probes >= maxProbes {
			waiting := e.waiting
			n.neigh.remove(e.key)
			for _, skb := range waiting {
				n.drop("neigh", fmt.Sprintf("%s dev %s FAILED", e.key.ip, e.key.link.name))
				n.sendHostUnreachable(skb)
			}
			continue
		}
		e.probes++
		next := nudIncomplete
		to := packet.MAC{}
		if e.state == nudDelay || e.state == nudProbe {
			next = nudProbe
			to = e.mac
		}
		n.neigh.setState(e, next, now.Add(retransTime))
		src := netip.Addr{}
		if len(e.waiting) > 0 {
			src = e.waiting[0].p.Src
		}
		n.solicit(e.key, to, src)
	}
}

// sendHostUnreachable sends an ICMP error to the sender of skb, whose next hop could not be resolved.
func (n *Netns) sendHostUnreachable(skb *skBuff) {
	if skb.p.EthType == packet.EthIPv6 {
		n.icmpError(skb, packet.ICMPv6Unreachable, 3)
		return
	}
	n.icmpError(skb, packet.ICMPUnreachable, 1)
}

// resolve sends the packet skb to the given next hop. If the next hop's MAC address is unknown, resolve queues the
// packet and sends an ARP request or neighbour solicitation.
func (n *Netns) resolve(skb *skBuff, hop netip.Addr) {
	l := skb.out
	k := neighKey{l, hop}
	n.saveNeighbourForPeek(k)
	now := n.now()
	e := n.neigh.entry(k, now)
	if e != nil && e.state != nudIncomplete {
		e.used = now
		switch {
		case e.state == nudReachable && now.Sub(e.confirmed) >= reachableTime, e.state == nudStale:
			n.neigh.setState(e, nudDelay, now.Add(delayTime))
		}
		if n.tracer != nil && e.state != nudPermanent {
			n.record("neigh", cached.Neighbour{Addr: hop, MAC: e.mac}, false)
		}
		if e.state == nudPermanent && n.typed.added[neighbourFact{hop, e.mac}] {
			n.reportDrop(skb.p, journey.AtNeighbour, true) // until the frame arrives somewhere
		}
		n.sendTo(skb, e.mac)
		return
	}
	if n.q.OnStop != nil {
		n.q.OnStop(skb.p, packet.NoNeighbour{Addr: hop})
	}
	if e == nil {
		e = &neighbour{key: k, probes: 1, used: now}
		n.neigh.entries[k] = e
		n.neigh.setState(e, nudIncomplete, now.Add(retransTime))
		e.waiting = append(e.waiting, skb)
		n.record("neigh", packet.Solicited{Addr: hop, Link: l.name}, false)
		n.solicit(k, packet.MAC{}, skb.p.Src)
		return
	}
	if len(e.waiting) >= maxQueued {
		n.drop("neigh", fmt.Sprintf("%s dev %s INCOMPLETE: %d packets wait already, the oldest is dropped", hop, l.name,
			len(e.waiting)))
		e.waiting = e.waiting[1:]
	}
	e.waiting = append(e.waiting, skb)
	// The kernel retries once a second, and real senders wait that long. Simulated packets take no time, so the model
	// retries immediately.
	n.record("neigh", packet.Solicited{Addr: hop, Link: l.name, Again: true}, false)
	n.solicit(k, packet.MAC{}, skb.p.Src)
}

// sendTo sends the IP packet skb on its outgoing link, in a frame addressed to the given MAC address.
func (n *Netns) sendTo(skb *skBuff, mac packet.MAC) {
	p := skb.p
	p.EthSrc = skb.out.mac
	p.EthDst = mac
	p.VLAN = 0
	if skb.out.KeepMark {
		p.CTState, p.CTMark = skb.switchCTFields()
	}
	n.emit(skb.out, p)
}

// solicit sends an ARP request or neighbour solicitation for the neighbour k. The request goes to dstMAC. If dstMAC is
// zero, it goes to the broadcast address (IPv4) or to the solicited-node multicast address (IPv6). packetSrc is the
// preferred sender address of the request, and may be invalid. It is usually the source of a packet that is waiting for
// the neighbour.
func (n *Netns) solicit(k neighKey, dstMAC packet.MAC, packetSrc netip.Addr) {
	l := k.link
	if k.ip.Is4() {
		p := &packet.Packet{EthSrc: l.mac, EthDst: packet.Broadcast, EthType: packet.EthARP, ARPOp: 1, ARPSHA: l.mac,
			ARPTPA: k.ip}
		if dstMAC != (packet.MAC{}) {
			p.EthDst = dstMAC
		}
		p.ARPSPA = n.arpSource(l, k.ip, packetSrc)
		if !p.ARPSPA.IsValid() {
			p.ARPSPA = netip.IPv4Unspecified()
		}
		n.emit(l, p)
		return
	}
	p := &packet.Packet{
		EthSrc: l.mac, EthType: packet.EthIPv6, Proto: packet.ProtoICMPv6, TTL: 255,
		ICMPType: packet.ICMPv6NeighSolicit, NDTarget: k.ip, NDSLL: l.mac,
	}
	p.Dst, p.EthDst = solicitedNode(k.ip)
	if dstMAC != (packet.MAC{}) {
		p.Dst = k.ip
		p.EthDst = dstMAC
	}
	p.Src = linkLocal(l.mac)
	for _, a := range n.addrsByIP[packetSrc] {
		if a.link == l {
			p.Src = packetSrc
		}
	}
	n.emit(l, p)
}

// arpSource chooses the sender address of an ARP request for the address target on the link l. packetSrc is the source
// address of the packet that caused the request, if any. The sysctl arp_announce decides whether packetSrc may be used.
func (n *Netns) arpSource(l *Link, target, packetSrc netip.Addr) netip.Addr {
	switch n.confMax(l, ipv4, "arp_announce") {
	case 0:
		if packetSrc.IsValid() && n.isLocal(packetSrc) {
			return packetSrc
		}
	case 1:
		for _, a := range n.addrsByIP[packetSrc] {
			if a.link == l && a.Prefix.Contains(target) {
				return packetSrc
			}
		}
	}
	return n.source4(l, target)
}

// solicitedNode returns the solicited-node multicast address of an address (RFC 4291, section 2.7.1), and its MAC.
func solicitedNode(a netip.Addr) (netip.Addr, packet.MAC) {
	x := a.As16()
	g := [16]byte{0: 0xff, 1: 2, 11: 1, 12: 0xff, 13: x[13], 14: x[14], 15: x[15]}
	return netip.AddrFrom16(g), packet.MAC{0x33, 0x33, 0xff, x[13], x[14], x[15]}
}

var (
	allNodes    = netip.MustParseAddr("ff02::1")
	allNodesMAC = packet.MAC{0x33, 0x33, 0, 0, 0, 1}
)

// linkLocal returns the link-local address of a MAC, by EUI-64 (RFC 4291, appendix A).
func linkLocal(m packet.MAC) netip.Addr {
	return netip.AddrFrom16([16]byte{0: 0xfe, 1: 0x80, 8: m[0] ^ 2, 9: m[1], 10: m[2], 11: 0xff, 12: 0xfe, 13: m[3],
		14: m[4], 15: m[5]})
}

// receiveARP answers ARP requests and learns from ARP packets, as arp_process does.
func (n *Netns) receiveARP(l *Link, p *packet.Packet) {
	if p.ARPTPA.IsMulticast() || (p.ARPTPA.IsLoopback() && n.confMax(l, ipv4, "route_localnet") == 0) {
		return
	}
	garp := p.ARPSPA == p.ARPTPA
	shouldAnswer := false
	localTarget := false
	if p.ARPOp == 1 {
		shouldAnswer, localTarget = n.shouldAnswerARP(l, p)
	}
	if shouldAnswer {
		if !p.ARPSPA.IsUnspecified() {
			n.learn(neighKey{l, p.ARPSPA}, p.ARPSHA, nudStale, true, true)
		}
		n.emit(l, &packet.Packet{
			EthSrc: l.mac, EthDst: p.ARPSHA, EthType: packet.EthARP, ARPOp: 2, ARPSHA: l.mac, ARPTHA: p.ARPSHA,
			ARPSPA: p.ARPTPA, ARPTPA: p.ARPSPA, Trace: p.Trace,
		})
		return
	}
	if localTarget || !p.ARPSPA.IsValid() || p.ARPSPA.IsUnspecified() {
		return
	}
	if _, known := n.neigh.entries[neighKey{l, p.ARPSPA}]; !known && n.isLocal(p.ARPSPA) {
		return // as in arp_process, an entry for a local address is updated but never created
	}
	state := nudStale
	if p.ARPOp == 2 && !garp && !p.EthDst.IsMulticast() {
		state = nudReachable
	}
	accept := garp && n.confMax(l, ipv4, "arp_accept") > 0
	n.learn(neighKey{l, p.ARPSPA}, p.ARPSHA, state, garp, accept)
}

// shouldAnswerARP reports whether to reply to the ARP request p, which arrived on the link l. There is a reply if the
// target is a local address and arp_ignore allows one, or if the namespace is an ARP proxy for the target.
//
// The result localTarget is true if the target is a local address, or if the request is a probe from 0.0.0.0 (RFC
// 5227). If such a request gets no reply, the caller must not learn the sender's MAC address from it.
//
// A request other than a probe must first pass the address checks for IP packets in martianReason and badSourceReason.
// If it fails them, both results are false.
func (n *Netns) shouldAnswerARP(l *Link, p *packet.Packet) (answers, localTarget bool) {
	if !p.ARPTPA.IsValid() || !p.ARPTPA.Is4() || !p.ARPSPA.IsValid() {
		return false, false
	}
	if p.ARPSPA.IsUnspecified() {
		return n.isLocal(p.ARPTPA) && n.arpIgnoreAllows(l, p), true
	}
	skb := n.newSKB(&packet.Packet{Src: p.ARPSPA, Dst: p.ARPTPA})
	skb.in = l
	r, err := n.lookup(flow{dst: p.ARPTPA, src: p.ARPSPA, iif: l.name})
	if err != nil || n.martianReason(skb) != "" || n.badSourceReason(skb, r) != "" {
		return false, false
	}
	switch {
	case r.Type == typeLocal:
		return n.arpIgnoreAllows(l, p), true
	case l.conf[ipv4]["forwarding"] == 0 || r.Type != host.RouteUnicast || r.link == l:
		return false, false
	}
	_, proxy := n.neigh.proxies[neighKey{l, p.ARPTPA}]
	return proxy || n.confMax(l, ipv4, "proxy_arp") > 0, false
}

// arpIgnoreAllows reports whether the sysctl arp_ignore allows a reply to the ARP request p. The request must have
// arrived on the link l, and be for a local address.
func (n *Netns) arpIgnoreAllows(l *Link, p *packet.Packet) bool {
	switch n.confMax(l, ipv4, "arp_ignore") {
	case 0:
		return true
	case 1:
		return slices.ContainsFunc(n.addrsByIP[p.ARPTPA], func(a *address) bool { return a.link == l })
	case 2:
		return slices.ContainsFunc(n.addrsByIP[p.ARPTPA],
			func(a *address) bool { return a.link == l && (p.ARPSPA.IsUnspecified() || a.Prefix.Contains(p.ARPSPA)) })
	default: // 8 never replies; 3 (by scope) is treated the same
		return false
	}
}

// receiveND answers neighbour solicitations and learns from advertisements (net/ipv6/ndisc.c).
func (n *Netns) receiveND(l *Link, p *packet.Packet) {
	skb := n.newSKB(p)
	skb.in = l
	if why := n.martianReason(skb); why != "" {
		n.drop("neigh", why)
		return
	}
	_, proxy := n.neigh.proxies[neighKey{l, p.Dst}]
	if !proxy && !p.Dst.IsMulticast() && !p.Dst.IsLinkLocalUnicast() && !n.isLocal(p.Dst) {
		n.input(skb) // addressed to another host, so route it like any other packet
		return
	}
	if p.TTL != 255 {
		n.drop("neigh", fmt.Sprintf("hop limit %d: it came through a router", p.TTL))
		return
	}
	if p.ICMPType == packet.ICMPv6NeighSolicit {
		n.answerND(l, p)
		return
	}
	k := neighKey{l, p.NDTarget}
	if p.NDTLL == (packet.MAC{}) {
		// An advertisement without a MAC replies to a unicast probe, and confirms the cached MAC.
		if e := n.neigh.entries[k]; e != nil && e.state != nudIncomplete && !p.Dst.IsMulticast() {
			n.learn(k, e.mac, nudReachable, false, false)
		}
		return
	}
	// As with ARP, an entry for a local address is updated but never created.
	if _, known := n.neigh.entries[neighKey{l, p.NDTarget}]; !known && n.isLocal(p.NDTarget) {
		return
	}
	state := nudReachable
	if p.Dst.IsMulticast() {
		state = nudStale
	}
	n.learn(neighKey{l, p.NDTarget}, p.NDTLL, state, true, false)
}

// answerND replies to the neighbour solicitation p if its target address is assigned to, or proxied on, the link l. The
// reply to a unicast solicitation omits the MAC address, which the sender already knows.
//
// A multicast solicitation from an unknown neighbour gets a reply only if it includes the sender's MAC address, or is
// part of duplicate address detection.
func (n *Netns) answerND(l *Link, p *packet.Packet) {
	_, proxy := n.neigh.proxies[neighKey{l, p.NDTarget}]
	proxy = proxy && n.confMax(l, ipv6, "proxy_ndp") > 0 && l.conf[ipv6]["forwarding"] > 0
	localTarget := p.NDTarget == linkLocal(l.mac) ||
		slices.ContainsFunc(n.addrsByIP[p.NDTarget], func(a *address) bool { return a.link == l })
	isDAD := p.Src.IsUnspecified() // duplicate address detection
	group, _ := solicitedNode(p.NDTarget)
	malformedDAD := isDAD && (p.NDSLL != (packet.MAC{}) || p.Dst != group)
	if (!localTarget && !proxy) || malformedDAD {
		return
	}
	answer := &packet.Packet{
		EthSrc: l.mac, EthDst: allNodesMAC, EthType: packet.EthIPv6, Src: p.NDTarget, Dst: allNodes,
		Proto: packet.ProtoICMPv6, TTL: 255,
		ICMPType: packet.ICMPv6NeighAdvert, NDTarget: p.NDTarget, NDTLL: l.mac, Trace: p.Trace,
	}
	if isDAD {
		n.emit(l, answer)
		return
	}
	k := neighKey{l, p.Src}
	if p.NDSLL != (packet.MAC{}) {
		n.learn(k, p.NDSLL, nudStale, true, true)
	} else if p.Dst.IsMulticast() && n.neigh.entries[k] == nil {
		return
	}
	answer.Dst = p.Src
	if !p.Dst.IsMulticast() {
		answer.NDTLL = packet.MAC{}
	}
	skb := n.newSKB(answer)
	skb.local = true
	skb.out = l
	n.resolve(skb, p.Src)
}

// learn stores the given MAC address and state in the entry of the neighbour k, and sends the packets that were waiting
// for that address. A permanent entry is never changed, and an entry whose MAC address stays the same is not made
// STALE. A missing entry is created only if the flag create is set. A different MAC address that was learnt less than
// lockTime ago is replaced only if the flag override is set.
func (n *Netns) learn(k neighKey, mac packet.MAC, state nudState, override, create bool) {
	n.saveNeighbourForPeek(k)
	now := n.now()
	e := n.neigh.entry(k, now)
	if e == nil {
		if !create {
			return
		}
		e = &neighbour{key: k, state: nudIncomplete, used: now}
		n.neigh.entries[k] = e
	}
	if e.state == nudPermanent {
		return
	}
	unresolved := e.state == nudIncomplete
	if !unresolved && e.mac != mac && !override && now.Sub(e.updated) < lockTime {
		return
	}
	if !unresolved && e.mac == mac && state == nudStale {
		return // the MAC is unchanged, so do not downgrade the entry to STALE
	}
	e.mac = mac
	e.updated = now
	e.probes = 0
	if state == nudReachable {
		e.confirmed = now
	}
	n.neigh.setState(e, state, time.Time{})
	waiting := e.waiting
	e.waiting = nil
	for _, skb := range waiting {
		n.sendTo(skb, mac)
	}
}

// setNeighbour creates or replaces a permanent neighbour entry for the address ip on the link l. It then sends the
// packets that were waiting for the neighbour's MAC address.
func (n *Netns) setNeighbour(l *Link, ip netip.Addr, mac packet.MAC, proto uint8) {
	k := neighKey{l, ip}
	e := n.neigh.entries[k]
	if e == nil {
		e = &neighbour{key: k}
		n.neigh.entries[k] = e
	}
	e.mac = mac
	e.proto = proto
	e.updated = n.now()
	e.confirmed = n.now()
	n.neigh.setState(e, nudPermanent, time.Time{})
	waiting := e.waiting
	e.waiting = nil
	for _, skb := range waiting {
		n.sendTo(skb, mac)
	}
}

// shownState returns the state of the neighbour entry e as `ip neigh` prints it. A REACHABLE entry is shown as STALE
// once it has not been confirmed for reachableTime.
func (n *Netns) shownState(e *neighbour) string {
	if e.state == nudReachable && n.now().Sub(e.confirmed) >= reachableTime {
		return nudNames[nudStale]
	}
	return nudNames[e.state]
}

// Neighbour returns the MAC address that the neighbour table has for the address ip on the named link. It returns false
// if the address is not resolved.
func (n *Netns) Neighbour(link string, ip netip.Addr) (packet.MAC, bool) {
	l := n.links[link]
	if l == nil {
		return packet.MAC{}, false
	}
	e := n.neigh.entries[neighKey{l, ip}]
	if e == nil || e.state == nudIncomplete {
		return packet.MAC{}, false
	}
	return e.mac, true
}

// Announce sends a gratuitous ARP request or an unsolicited neighbour advertisement for the address ip on the named
// link. It returns an error unless the link is running, and the address is local or has a proxy neighbour entry.
func (n *Netns) Announce(ip netip.Addr, link string) error {
	l := n.links[link]
	switch {
	case l == nil:
		return fmt.Errorf("announce %s: %w", ip, errNoDevice(link))
	case !l.isRunning():
		return fmt.Errorf("announce %s on %s: Network is down", ip, link)
	case !n.isLocal(ip) && !n.isProxied(ip):
		return fmt.Errorf("announce %s on %s: not an address of %s", ip, link, n.Name())
	}
	p := Announcement(ip, l.mac)
	n.q.Run(func() { n.emit(l, p) })
	return nil
}

// Announcement returns a gratuitous ARP request (IPv4) or an unsolicited neighbour advertisement (IPv6) that maps ip to
// mac.
func Announcement(ip netip.Addr, mac packet.MAC) *packet.Packet {
	if ip.Is6() {
		return &packet.Packet{EthSrc: mac, EthDst: allNodesMAC, EthType: packet.EthIPv6, Src: ip, Dst: allNodes,
			Proto: packet.ProtoICMPv6, TTL: 255, ICMPType: packet.ICMPv6NeighAdvert, NDTarget: ip, NDTLL: mac}
	}
	return &packet.Packet{EthSrc: mac, EthDst: packet.Broadcast, EthType: packet.EthARP, ARPOp: 1, ARPSHA: mac,
		ARPSPA: ip, ARPTPA: ip}
}

func (n *Netns) isProxied(ip netip.Addr) bool {
	for _, l := range n.byIndex {
		if _, ok := n.neigh.proxies[neighKey{l, ip}]; ok {
			return true
		}
	}
	return false
}
