package ovs

// peekLog records the changes that packets have made to a switch since BeginPeek, so that EndPeek can undo them. It
// does not cover packet counters of flows and buckets, or changes to connections that already existed.
type peekLog struct {
	conns    []*conn
	learned  []learnedRule
	renewed  []renewedRule
	used     []usedRule
	macs     map[macKey]oldMAC
	meters   map[*meter]meter
	counters Counters
}

// learnedRule records a rule that a learn action has installed since BeginPeek, and the rule that it replaced, if any.
// EndPeek uses it to undo the change.
type learnedRule struct{ rule, replaced *rule }

// renewedRule records a learned rule whose hard timeout was restarted since BeginPeek, and the rule's previous creation
// time. EndPeek uses it to undo the change.
type renewedRule struct {
	rule    *rule
	created int64
}

// usedRule records a rule whose idle timeout was restarted since BeginPeek, and the rule's previous time of use.
type usedRule struct {
	rule     *rule
	lastUsed int64
}

// oldMAC is a MAC table entry as it was at BeginPeek. existed is false if there was no entry.
type oldMAC struct {
	macEntry
	existed bool
}

// BeginPeek starts recording changes that packets make to the switch, so that EndPeek can undo them. It records new
// connections, learned flows, the timeouts of flows, learned MAC addresses, meter tokens and the values that Counters
// returns. Changes to existing connections are not recorded.
func (s *Switch) BeginPeek() { s.peek = &peekLog{counters: s.counters} }

// EndPeek undoes the changes recorded since BeginPeek. Between the two calls, the clock must not advance, and only
// packets may change the switch.
func (s *Switch) EndPeek() {
	p := s.peek
	s.peek = nil
	for i := len(p.conns) - 1; i >= 0; i-- {
		s.ct.remove(p.conns[i])
	}
	for i := len(p.renewed) - 1; i >= 0; i-- {
		p.renewed[i].rule.created = p.renewed[i].created
	}
	for i := len(p.used) - 1; i >= 0; i-- {
		p.used[i].rule.lastUsed = p.used[i].lastUsed
	}
	for i := len(p.learned) - 1; i >= 0; i-- {
		if l := p.learned[i]; !l.rule.removed {
			s.unlink(l.rule)
			if l.replaced != nil {
				s.relink(l.replaced)
			}
		}
	}
	for k, m := range p.macs {
		if m.existed {
			s.macs[k] = m.macEntry
		} else {
			delete(s.macs, k)
		}
	}
	//determinism:ignore each meter is restored by itself
	for m, old := range p.meters {
		*m = old
	}
	s.counters = p.counters
}

// countMatch records that a packet has matched the rule r, which restarts the rule's idle timeout. Between BeginPeek
// and EndPeek, it first saves the time of use so that EndPeek can restore it.
func (s *Switch) countMatch(r *rule) {
	if s.peek != nil && r.learned && r.flow.IdleTimeout() != 0 {
		s.peek.used = append(s.peek.used, usedRule{r, r.lastUsed})
	}
	r.packets++
	r.lastUsed = s.now()
}

// meterAllows charges a packet of the given size in bytes to meter m, and reports whether the packet is within the
// meter's rate. Between BeginPeek and EndPeek, it first saves the meter's state so that EndPeek can restore it.
func (s *Switch) meterAllows(m *meter, size int) bool {
	if p := s.peek; p != nil {
		if _, noted := p.meters[m]; !noted {
			if p.meters == nil {
				p.meters = map[*meter]meter{}
			}
			p.meters[m] = *m
		}
	}
	return m.allow(s.now(), size)
}

// learnMAC stores the entry e in the MAC learning table under the key k. Between BeginPeek and EndPeek, it first saves
// the old entry so that EndPeek can restore it.
func (s *Switch) learnMAC(k macKey, e macEntry) {
	if p := s.peek; p != nil {
		if _, noted := p.macs[k]; !noted {
			if p.macs == nil {
				p.macs = map[macKey]oldMAC{}
			}
			old, existed := s.macs[k]
			p.macs[k] = oldMAC{old, existed}
		}
	}
	s.macs[k] = e
}
