package ovs

// peekLog has what packets changed on a switch since BeginPeek, so that EndPeek can undo it. The counters of flows and
// buckets are not undone.
type peekLog struct {
	conns    []*conn
	learned  []learnedRule
	renewed  []renewedRule
	macs     map[macKey]oldMAC
	meters   map[*meter]meter
	counters Counters
}

// learnedRule is a flow that was learned, and the one that it has replaced, if any.
type learnedRule struct{ rule, replaced *rule }

// renewedRule is a learned flow that was learned again, and when it had been made before.
type renewedRule struct {
	rule    *rule
	created int64
}

// oldMAC is what was known of a MAC before; was is false if nothing was.
type oldMAC struct {
	macEntry
	existed bool
}

// BeginPeek begins to record what packets change: connections, learned flows, learned MACs, and tokens of meters.
func (s *Switch) BeginPeek() { s.peek = &peekLog{counters: s.counters} }

// EndPeek undoes what packets have changed since BeginPeek. In between no time may pass, and nothing but packets may
// change the switch.
func (s *Switch) EndPeek() {
	p := s.peek
	s.peek = nil
	for i := len(p.conns) - 1; i >= 0; i-- {
		s.ct.remove(p.conns[i])
	}
	for i := len(p.renewed) - 1; i >= 0; i-- {
		p.renewed[i].rule.created = p.renewed[i].created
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

// meterAllows takes the tokens of a packet from a meter; false drops the packet.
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

// learnMAC learns behind which port a MAC is.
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
