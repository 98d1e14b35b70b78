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

// cacheIdleTimeout is how long the kernel keeps a flow that is not used (other_config:max-idle).
const cacheIdleTimeout = 10 * second

// cacheKey is a packet in one pass through the datapath.
type cacheKey struct {
	src, dst netip.Addr
	ports    uint32 // of ICMP and ARP: the type
	inPort   uint32
	ctState  uint32
	zone     uint16
	proto    uint8
}

type flowCache struct {
	lastUsed map[cacheKey]int64
	sweepAt  int // the size at which what is idle is removed
	// frozen has the tables that vswitchd had when it stopped; nil once it has flows again.
	frozen *Switch
}

// checkFlowCache notes a pass of a packet through the datapath, and reports whether the packet goes on.
func (r *packetRun) checkFlowCache() bool {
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
		_, ok := c.lastUsed[k]
		if !ok {
			r.drop("datapath", 0, "the kernel has no cached flow for it, and ovs-vswitchd has no flows")
		}
		return ok
	}
	c.lastUsed[k] = s.now()
	if len(c.lastUsed) > c.sweepAt {
		c.sweep(s.now())
	}
	return true
}

func (c *flowCache) sweep(now int64) {
	maps.DeleteFunc(c.lastUsed, func(_ cacheKey, at int64) bool { return now-at > cacheIdleTimeout })
	c.sweepAt = max(1024, 2*len(c.lastUsed))
}

// stopInKernel is Stop on the kernel's datapath: connections and cached flows stay.
func (s *Switch) stopInKernel() {
	s.Tick()
	old := *s
	s.resetMemory()
	s.ct = old.ct
	s.scheduleAllConnExpiry()
	if s.cache.frozen == nil && len(s.cache.lastUsed) > 0 {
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

// isFrozen reports whether this is what the kernel has left of a switch: it learns nothing, and has no controller.
func (s *Switch) isFrozen() bool { return s.cache != nil && s.cache.frozen == s }

// thaw ends flow-restore-wait: the flows of vswitchd decide again.
func (s *Switch) thaw() {
	if s.cache != nil && s.cache.frozen != nil {
		s.cache.frozen = nil
		s.scheduleAllConnExpiry() // cached flows may have committed some
	}
}

func (s *Switch) scheduleAllConnExpiry() {
	for _, c := range s.ct.all() {
		s.scheduleConnExpiry(c)
	}
}

// PowerOff is Stop for the whole machine: the kernel's connections and cached flows are lost, too.
func (s *Switch) PowerOff() {
	s.stopped = true
	s.resetMemory()
	if s.cache != nil {
		*s.cache = flowCache{lastUsed: map[cacheKey]int64{}}
	}
}
