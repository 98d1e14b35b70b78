package ovs

import (
	"maps"
	"net/netip"
)

// The kernel datapath caches the forwarding decisions of vswitchd, and keeps using them while vswitchd is down.
// Towtank's image starts vswitchd with flow-restore-wait, so a restarted vswitchd keeps the cache until it has flows
// again.
//
//	packet ──▶ similar packet in the 10 s before Stop? ──yes──▶ the old tables, and conntrack
//	                                                   └─no───▶ dropped
//
// Packets are similar if they have the same input port, addresses, transport ports and ct_state after each ct action.
// Real megaflows have wildcards, so some new connections also pass on a real node, but that is not guaranteed.

// cacheIdleTimeout is how long the kernel keeps an unused cached flow (other_config:max-idle).
const cacheIdleTimeout = 10 * second

// cacheKey identifies a flow in the kernel datapath's flow cache. It holds fields of a packet at the moment when the
// packet enters the datapath, or re-enters it after a ct action.
type cacheKey struct {
	src, dst netip.Addr
	ports    uint32 // both transport ports, or the ICMP type, or the ARP operation
	inPort   uint32
	ctState  uint32
	zone     uint16
	proto    uint8
}

// flowCache models the flow cache of the kernel datapath.
type flowCache struct {
	lastUsed map[cacheKey]int64
	sweepAt  int // the size of lastUsed above which idle entries are removed
	// frozen is a copy of the switch from when vswitchd stopped. It forwards cached traffic until vswitchd has flows
	// again, and is nil otherwise.
	frozen *Switch
}

// checkFlowCache reports whether the packet may enter the datapath, or re-enter it after a ct action:
//
//   - On the userspace datapath, the result is always true.
//   - On the kernel datapath, the result is normally true, and the packet's flow is recorded in the flow cache.
//   - While vswitchd is down, or has no flows yet after a restart, the kernel datapath accepts only flows that are
//     already cached.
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

// stopInKernel implements Stop for the kernel datapath, which keeps its connections and cached flows.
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

// forwarder returns the Switch that should process packets, which is normally s itself. While vswitchd is down or has
// no flows yet, the kernel datapath keeps forwarding cached traffic. During that time, forwarder returns a copy of the
// switch from when vswitchd stopped.
func (s *Switch) forwarder() *Switch {
	if s.cache == nil || s.cache.frozen == nil {
		return s
	}
	s.Tick()
	f := s.cache.frozen
	f.tracer = s.tracer
	f.traceStart = s.traceStart
	f.node = s.node
	f.peek = s.peek
	return f
}

// isFrozen reports whether s is not the live switch, but the copy that was taken when vswitchd stopped. On the kernel
// datapath, that copy forwards cached traffic until vswitchd has flows again. The copy learns no flows, and sends
// nothing to the controller.
func (s *Switch) isFrozen() bool { return s.cache != nil && s.cache.frozen == s }

// thaw makes packets use the current flow tables again after a restart of vswitchd, like the end of flow-restore-wait.
// It discards the copy of the old switch that has forwarded the kernel's cached traffic in the meantime.
func (s *Switch) thaw() {
	if s.cache != nil && s.cache.frozen != nil {
		s.cache.frozen = nil
		s.scheduleAllConnExpiry() // the frozen copy may have committed connections
	}
}

func (s *Switch) scheduleAllConnExpiry() {
	for _, c := range s.ct.all() {
		s.scheduleConnExpiry(c)
	}
}

// PowerOff simulates a power loss of the node. It is like Stop, but the kernel's connections and cached flows are also
// lost.
func (s *Switch) PowerOff() {
	s.stopped = true
	s.resetMemory()
	if s.cache != nil {
		*s.cache = flowCache{lastUsed: map[cacheKey]int64{}}
	}
}
