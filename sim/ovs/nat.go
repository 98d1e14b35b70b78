package ovs

import (
	"net/netip"

	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// createsNAT reports whether the given ct action sets up an address or port translation when it commits a new
// connection.
func createsNAT(a openflow.CT) bool {
	return a.NAT != nil && (a.NAT.Kind == openflow.NATSrc || a.NAT.Addr.IsValid())
}

// tracksPorts reports whether conntrack distinguishes and translates the transport ports of the IP protocol proto.
func (s *Switch) tracksPorts(proto uint8) bool {
	switch proto {
	case packet.ProtoTCP, packet.ProtoUDP:
		return true
	case packet.ProtoSCTP:
		return !s.cfg.SCTPByAddress
	}
	return false
}

// allocateNAT applies the nat action n to the new connection c. It marks the connection as SNAT or DNAT, and chooses an
// unused reply tuple within the addresses and ports that the action allows. If the action has no port range, the
// original ports are kept where possible. If their tuple is in use, the next free source port is chosen. allocateNAT
// returns false if no tuple is free.
func (s *Switch) allocateNAT(c *conn, n *openflow.NAT) bool {
	hasPorts := s.tracksPorts(c.orig.proto)
	c.snat = n.Kind == openflow.NATSrc
	c.dnat = n.Kind == openflow.NATDst
	first := n.Addr
	last := n.Addr
	if n.Max.IsValid() {
		last = n.Max
	}
	if !first.IsValid() { // the source keeps its address
		first, last = c.orig.src.Addr(), c.orig.src.Addr()
	}
	base := c.orig.reversed()
	for addr := first; addr.IsValid() && addr.Compare(last) <= 0; addr = addr.Next() {
		t := base
		// With SNAT, replies go to the new address. With DNAT, they come from it.
		end := &t.dst
		if c.dnat {
			end = &t.src
		}
		switch {
		case !hasPorts:
			*end = netip.AddrPortFrom(addr, end.Port())
			if s.isTupleFree(t) {
				c.reply = t
				return true
			}
			continue
		case n.Port != 0:
			hi := max(n.Port, n.MaxPort)
			for p := int(n.Port); p <= int(hi); p++ {
				*end = netip.AddrPortFrom(addr, uint16(p))
				if s.isTupleFree(t) {
					c.reply = t
					return true
				}
			}
		default:
			*end = netip.AddrPortFrom(addr, end.Port())
			if s.isTupleFree(t) {
				c.reply = t
				return true
			}
		}
		// The tuple is taken: another source port makes it unique, with DNAT as well.
		if c.snat && n.Port != 0 {
			continue
		}
		if c.dnat {
			*end = netip.AddrPortFrom(addr, max(n.Port, 1))
			if n.Port == 0 {
				*end = netip.AddrPortFrom(addr, base.src.Port())
			}
		}
		if s.findFreePort(&t, &t.dst) {
			c.reply = t
			return true
		}
	}
	return false
}

func (s *Switch) isTupleFree(t tuple) bool {
	_, taken := s.ct.byTuple[t]
	return !taken
}

// findFreePort changes one port of the tuple t until no connection uses the tuple, and returns false if every port that
// it tries is in use. The pointer endpoint selects the port, and must point to t.src or t.dst.
//
// The search goes upwards from the current port, and wraps around within a range. The range is 1 to 511 for a port
// below 512, 600 to 1023 for a port from 600 to 1023, and 1024 to 65535 for a higher port. For a port from 512 to 599,
// it tries the next 423 ports.
func (s *Switch) findFreePort(t *tuple, endpoint *netip.AddrPort) bool {
	lo := 1024
	hi := 65535
	switch p := endpoint.Port(); {
	case p < 512:
		lo = 1
		hi = 511
	case p < 1024:
		lo = 600
		hi = 1023
	}
	start := int(endpoint.Port())
	for i := 1; i <= hi-lo; i++ {
		p := start + i
		if p > hi {
			p -= hi - lo + 1
		}
		*endpoint = netip.AddrPortFrom(endpoint.Addr(), uint16(p))
		if s.isTupleFree(*t) {
			return true
		}
	}
	return false
}

// translate applies the NAT of the connection meta.conn to the packet, and sets the snat and dnat bits in meta.state.
// If isICMPError is set, it also translates the packet that is embedded in the ICMP error. It does nothing if the
// packet was already translated in this zone.
func (r *packetRun) translate(meta *ctMeta, isICMPError bool) {
	c := meta.conn
	if c == nil || (!c.snat && !c.dnat) {
		return
	}
	if r.ct.zone == meta.zone && meta.state&(openflow.CTSNAT|openflow.CTDNAT) != 0 {
		return // already translated in this zone
	}
	to := c.reply.reversed()
	changeSrc := c.snat
	changeDst := c.dnat
	if meta.reply {
		to = c.orig.reversed()
		changeSrc = c.dnat
		changeDst = c.snat
	}
	if changeSrc {
		meta.state |= openflow.CTSNAT
	}
	if changeDst {
		meta.state |= openflow.CTDNAT
	}
	if c.dnat && c.orig.src.Port() != c.reply.dst.Port() { // DNAT has changed the source port as well
		changeSrc = true
		changeDst = true
	}
	src, dst := r.k.addrs()
	if changeSrc {
		src = to.src.Addr()
	}
	if changeDst {
		dst = to.dst.Addr()
	}
	r.k.setAddrs(src, dst)
	if !isICMPError {
		if r.s.tracksPorts(c.orig.proto) {
			r.k[wL4] = r.k[wL4]&0xffffffff | uint64(to.src.Port())<<48 | uint64(to.dst.Port())<<32
		}
		return
	}
	inner := r.inner
	if inner == nil {
		inner = r.pkt.Inner
	}
	in := *inner
	// The embedded packet travelled in the opposite direction.
	back := to.reversed()
	if changeDst {
		in.Src = back.src.Addr()
	}
	if changeSrc {
		in.Dst = back.dst.Addr()
	}
	if r.s.tracksPorts(c.orig.proto) {
		in.SrcPort, in.DstPort = back.src.Port(), back.dst.Port()
	}
	r.inner = &in
}
