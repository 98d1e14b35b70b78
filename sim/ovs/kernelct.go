package ovs

import (
	"time"

	"towtank/datapath"
	"towtank/datapath/modes"
	"towtank/datapath/openflow"
	"towtank/sim/netfilter"
)

// The kernel datapath uses Linux conntrack (net/openvswitch/conntrack.c), which differs from conntrack.go as follows:
//
//   - States, validity and timeouts come from package netfilter. A FIN or RST without an entry is +inv, and so is the
//     client's ACK if the SYN+ACK was not seen.
//   - A nat without arguments does not translate a +new packet, even if its connection is committed and awaits a reply.
//     Without commit, it also does not translate an ICMP error in the original direction. nat(dst) and nat(src) apply
//     the stored translation.
//   - A commit drops the packet if another connection has the same reply tuple.
//   - Fragments are reassembled, and continue as one packet.

// usesKernel reports whether the switch uses the kernel datapath.
func (s *Switch) usesKernel() bool { return s.cfg.Datapath == modes.KernelDatapath }

func (s *Switch) conntrackFull() bool { return s.cfg.ConntrackFull != nil && s.cfg.ConntrackFull() }

// trackInKernel looks up the packet's connection on the kernel datapath. If there is none, it may create one; see
// handleNewInKernel. It applies NAT if the action requests NAT, and stores the packet's conntrack metadata in meta. It
// returns false if the packet must be dropped.
func (r *packetRun) trackInKernel(meta *ctMeta, a openflow.CT, zone uint16) bool {
	tp, related, ok := r.tuple(zone)
	if r.ct.conn != nil && r.ct.zone == zone && r.ct.tupleAfter == tp && !(a.Force && r.ct.reply) {
		*meta = r.ct // the packet carries its entry
	} else {
		*meta = ctMeta{zone: zone, orig: tp, state: openflow.CTInv}
		if !ok || (related && !netfilter.CanBeRelated(r.packetForCT())) {
			return true
		}
		if r.lookupInKernel(meta, a, related) {
			return r.handleNewInKernel(meta, a)
		}
	}
	if meta.conn != nil && a.NAT != nil && meta.shouldTranslate(a) {
		r.translate(meta, related)
	}
	return true
}

// lookupInKernel finds the kernel conntrack entry for the tuple meta.orig, and stores the entry and the packet's
// ct_state in meta. Unless isICMPError is set, it also advances the entry's state. It returns true if the caller should
// try to start a new connection, because the packet has no usable entry and is not an ICMP error.
func (r *packetRun) lookupInKernel(meta *ctMeta, a openflow.CT, isICMPError bool) (untracked bool) {
	s := r.s
	ref, found := s.ct.byTuple[meta.orig]
	c := ref.c
	switch {
	case !found:
		return !isICMPError
	case a.Force && ref.reply:
		s.ct.remove(c)
		return !isICMPError
	case isICMPError:
		meta.state = openflow.CTRel
	default:
		switch s.updateInKernel(c, r, ref.reply) {
		case netfilter.Invalid:
			return false
		case netfilter.Reopened:
			s.ct.remove(c)
			return true
		case netfilter.Refused:
			s.ct.remove(c)
		}
		meta.state = openflow.CTNew
		if ref.reply || c.linux.Replied {
			meta.state = openflow.CTEst
		}
	}
	meta.conn = c
	meta.reply = ref.reply
	meta.orig = c.orig
	if ref.reply {
		meta.state |= openflow.CTRpl
	}
	return false
}

func (s *Switch) updateInKernel(c *conn, r *packetRun, reply bool) netfilter.Verdict {
	now := s.now()
	oldExpiry := c.expires
	verdict, timeout := c.linux.Update(r.pkt, reply, time.Duration(now-c.created))
	if timeout != "" {
		c.expires = now + int64(netfilter.DefaultTimeouts[timeout])*second
		if c.expires < oldExpiry {
			s.scheduleConnExpiry(c) // the existing timer would fire too late
		}
	}
	return verdict
}

// handleNewInKernel handles a packet without a conntrack entry on the kernel datapath. It creates the entry if the
// packet can start a connection and the ct action commits. It returns false if the packet must be dropped, because the
// conntrack table is full or no unique reply tuple is available.
func (r *packetRun) handleNewInKernel(meta *ctMeta, a openflow.CT) bool {
	s := r.s
	if !netfilter.CanStartConnection(r.pkt, true) {
		return true
	}
	if s.conntrackFull() { // Linux allocates the entry even without commit
		return false
	}
	meta.state = openflow.CTNew
	if !a.Commit {
		return true
	}
	c := &conn{orig: meta.orig, reply: meta.orig.reversed(), created: s.now()}
	if createsNAT(a) && !s.allocateNAT(c, a.NAT) {
		s.counters.NATExhausted++
		return false
	}
	if !s.isTupleFree(c.reply) {
		return false
	}
	if c.reply == c.orig.reversed() { // Linux records a NAT only if it changes the tuple
		c.snat = false
		c.dnat = false
	}
	s.updateInKernel(c, r, false)
	s.commit(c)
	meta.conn = c
	r.translate(meta, false)
	return true
}

// shouldTranslate reports whether the given ct action applies the NAT stored in the connection m.conn to the current
// packet, on the kernel datapath. The action's NAT field must not be nil.
func (m *ctMeta) shouldTranslate(a openflow.CT) bool {
	c := m.conn
	isNew := m.state&openflow.CTNew != 0
	isOriginalICMPError := m.state&openflow.CTRel != 0 && !m.reply
	if !isNew && (!isOriginalICMPError || a.Commit) {
		return true
	}
	sourceChanged := c.dnat && c.orig.src != c.reply.dst // DNAT also had to change the source port
	appliesDNAT := a.NAT.Kind == openflow.NATDst && c.dnat
	appliesSNAT := a.NAT.Kind == openflow.NATSrc && (c.snat || sourceChanged)
	return appliesDNAT || appliesSNAT
}

// kernelStateNames maps Linux TCP state names to the names that dump-conntrack prints, where the two differ.
var kernelStateNames = map[string]string{"SYN_SENT2": "SYN_SENT", "FIN_WAIT": "FIN_WAIT_1", "CLOSE": "CLOSING"}

// KernelConnections returns the approximate number of the switch's entries in the kernel's conntrack table. On the
// userspace datapath, it returns 0.
func (s *Switch) KernelConnections() int {
	if !s.usesKernel() {
		return 0
	}
	return (len(s.ct.byTuple) + 1) / 2
}

// OpenConnections returns the switch's kernel conntrack entries for TCP and UDP connections that have not ended. On the
// userspace datapath, it returns nil. See datapath.KernelConnections.
func (s *Switch) OpenConnections() (list []datapath.OpenConnection) {
	s.Tick()
	for _, c := range s.ct.all() {
		if s.usesKernel() && c.linux.IsOpen(c.orig.proto) {
			list = append(list, datapath.OpenConnection{ConntrackEntry: c.entry(), Replied: c.linux.Replied,
				Closing: c.linux.Closing(), Seconds: uint32((c.expires - s.now()) / second)})
		}
	}
	return list
}

// RestoreConnection creates a kernel conntrack entry for the connection e, so that a connection can move here from
// another node. It replaces any entry that has the same original or reply tuple. See datapath.KernelConnections.
func (s *Switch) RestoreConnection(e datapath.OpenConnection) {
	c := &conn{
		orig:  tuple{src: e.OrigSrc, dst: e.OrigDst, zone: e.Zone, proto: e.Proto},
		reply: tuple{src: e.ReplySrc, dst: e.ReplyDst, zone: e.Zone, proto: e.Proto},
		snat:  e.ReplyDst != e.OrigSrc, mark: e.Mark, linux: netfilter.RestoredState(e.Proto, e.Replied, e.Closing),
		created: s.now(), expires: s.now() + int64(e.Seconds)*second,
	}
	for _, t := range []tuple{c.orig, c.reply} {
		if old, found := s.ct.byTuple[t]; found {
			s.ct.remove(old.c)
		}
	}
	s.commit(c)
}
