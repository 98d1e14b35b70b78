package ovs

import (
	"maps"
	"net/netip"
)

// The kernel caches what vswitchd has decided, and goes on with that while vswitchd is away. A new vswitchd with
// flow-restore-wait, as the image starts it, leaves the cache alone until it has flows again.
//
//	packet ──▶ a like one came in the 10 s before Stop? ──yes──▶ the tables as they were, and conntrack
//	                                                    └─no───▶ dropped
//
// Packets are alike if they have the same port, addresses, transport ports and ct_state after each ct. Real megaflows
// have wildcards, so some new connections pass, too: nobody can count on that.

// cacheIdle is how long the kernel keeps a flow that is not used (other_config:max-idle).
const cacheIdle = 10 * second

// cacheKey is a packet in one pass through the datapath.
type cacheKey struct {
	src, dst netip.Addr
	ports    uint32 // of ICMP and ARP: the type
	inPort   uint32
	ctState  uint32
	zone     uint16
	proto    uint8
}

type cache struct {
	used    map[cacheKey]int64
	sweepAt int // the size at which what is idle is removed
	// frozen has the tables that vswitchd had when it stopped; nil once it has flows again.
	frozen *Switch
}

// cached notes a pass of a packet through the datapath, and reports whether the packet goes on.
func (r *run) cached() bool {
	s := r.s
	p := r.pkt
	c := s.cache
	if c == nil || (s.peek != nil && c.frozen != s) {
		return true
	}
	k := cacheKey{
		src: p.Src, dst: p.Dst, proto: p.Proto, ports: uint32(p.SrcPort)<<16 | uint32(p.DstPort) | uint32(p.ICMPType),
		inPort: r.k.inPort(), ctState: r.ct.state, zone: r.ct.zone,
	}
	switch {
	case p.ARPOp != 0:
		k.src = p.ARPSPA
		k.dst = p.ARPTPA
		k.ports = uint32(p.ARPOp)
	case p.NDTarget.IsValid():
		k.dst = p.NDTarget
	}
	if c.frozen == s {
		_, ok := c.used[k]
		if !ok {
			r.drop("datapath", 0, "the kernel has no cached flow for it, and ovs-vswitchd has no flows")
		}
		return ok
	}
	c.used[k] = s.now()
	if len(c.used) > c.sweepAt {
		c.sweep(s.now())
	}
	return true
}

func (c *cache) sweep(now int64) {
	maps.DeleteFunc(c.used, func(_ cacheKey, at int64) bool { return now-at > cacheIdle })
	c.sweepAt = max(1024, 2*len(c.used))
}

// stopInKernel is Stop on the kernel's datapath: connections and cached flows stay.
func (s *Switch) stopInKernel() {
	s.Tick()
	old := *s
	s.forget()
	s.ct = old.ct
	s.watchConns()
	if s.cache.frozen == nil && len(s.cache.used) > 0 {
		old.stopped = false
		old.timers = timers{}
		s.cache.sweep(s.now())
		s.cache.frozen = &old
	}
}

// forwarder returns who takes a packet: the switch, or what the kernel has left of it.
func (s *Switch) forwarder() *Switch {
	if s.cache == nil || s.cache.frozen == nil {
		return s
	}
	s.Tick()
	f := s.cache.frozen
	f.tracer = s.tracer
	f.node = s.node
	f.peek = s.peek
	return f
}

// frozen reports whether this is what the kernel has left of a switch: it learns nothing, and has no controller.
func (s *Switch) frozen() bool { return s.cache != nil && s.cache.frozen == s }

// thaw ends flow-restore-wait: the flows of vswitchd decide again.
func (s *Switch) thaw() {
	if s.cache != nil && s.cache.frozen != nil {
		s.cache.frozen = nil
		s.watchConns() // cached flows may have committed some
	}
}

func (s *Switch) watchConns() {
	for _, c := range s.ct.all() {
		s.watchConn(c)
	}
}

// PowerOff is Stop for the whole machine: the kernel's connections and cached flows are lost, too.
func (s *Switch) PowerOff() {
	s.stopped = true
	s.forget()
	if s.cache != nil {
		*s.cache = cache{used: map[cacheKey]int64{}}
	}
}
