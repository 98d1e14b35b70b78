package ovs

import (
	"towtank/sim/packet"
)

// macAge is how long a learned MAC is kept (ovs-vswitchd.conf.db, mac-aging-time).
const macAge = 300 * second

type macKey struct {
	mac  packet.MAC
	vlan uint16
}

type macEntry struct {
	port     uint32
	lastSeen int64
}

// normal runs the NORMAL action, in which the bridge acts as a learning switch with VLANs. A port with a tag in OVSDB
// is an access port of that VLAN, and its frames are untagged. All other ports are trunks, whose frames are tagged
// unless they belong to VLAN 0.
func (r *packetRun) normal(rl *rule, t uint8) {
	s := r.s
	in := r.k.inPort()
	tci := uint16(r.k[wEthSrc])
	vlan := tci & 0xfff
	if st := s.byNumber[in]; st != nil && st.tag() != 0 {
		if tci&0x1000 != 0 && vlan != 0 {
			r.drop(s.tableName(t), cookieOf(rl), "NORMAL: a frame with a tag from access port %s", st.Name)
			return
		}
		vlan = st.tag()
	}
	now := s.now()
	src := toMAC(r.k[wEthSrc] >> 16)
	dst := toMAC(r.k[wEthDst] >> 16)
	if !src.IsMulticast() {
		s.learnMAC(macKey{src, vlan}, macEntry{in, now})
	}
	if m, ok := s.macs[macKey{dst, vlan}]; ok && !dst.IsMulticast() && now-m.lastSeen < macAge {
		if m.port == in {
			r.drop(s.tableName(t), cookieOf(rl), "NORMAL: %s is where the frame came from", dst)
			return
		}
		r.emitVLAN(m.port, vlan, rl, t)
		return
	}
	for _, st := range s.Ports() {
		if st.OFPort == 0 || !st.Up || st.OFPort == in {
			continue
		}
		inOtherVLAN := st.tag() != 0 && st.tag() != vlan
		if inOtherVLAN || (st.IsTunnel() && !r.hasTunnelDst(st)) {
			continue
		}
		r.emitVLAN(st.OFPort, vlan, rl, t)
	}
}

func (r *packetRun) hasTunnelDst(st *PortState) bool {
	dst, _, _ := r.s.tunnelHeader(st, &r.k)
	return dst.IsValid()
}

// emitVLAN sends the packet out of the given port as a frame of the given VLAN. The frame is untagged on an access
// port. On a trunk port, it is tagged unless the VLAN is 0.
func (r *packetRun) emitVLAN(port uint32, vlan uint16, rl *rule, t uint8) {
	word := r.k[wEthSrc]
	tci := uint16(word)
	switch st := r.s.byNumber[port]; {
	case st != nil && st.tag() != 0:
		tci = 0
	case vlan != 0:
		tci = tci&0xe000 | 0x1000 | vlan
	}
	r.k[wEthSrc] = word&^0xffff | uint64(tci)
	r.emit(port, rl, t, byNormal)
	r.k[wEthSrc] = word
}

func (p *PortState) tag() uint16 {
	if p.Port == nil {
		return 0
	}
	return p.Port.Tag()
}
