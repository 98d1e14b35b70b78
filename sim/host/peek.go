package host

// peekLog is the undo log of a peek. It records the state that packets have changed since BeginPeek.
type peekLog struct {
	conns    []*conn
	neigh    map[neighKey]*neighbour // the previous entries; nil if an entry did not exist
	sessions []session
	recent   recentLists // the previous lists; nil if unchanged
}

// BeginPeek starts a peek, in which packets can be sent without lasting effects. Until EndPeek, the namespace records
// new conntrack entries and TCP sessions, and changes to neighbours and to the lists of -m recent.
func (n *Netns) BeginPeek() { n.peek = &peekLog{} }

// Peeking reports whether BeginPeek has been called without a matching EndPeek.
func (n *Netns) Peeking() bool { return n.peek != nil }

// EndPeek undoes the changes recorded since BeginPeek. Between the two calls, virtual time must not advance, and only
// packets may change the namespace.
func (n *Netns) EndPeek() {
	p := n.peek
	n.peek = nil
	if p.recent != nil {
		n.recent = p.recent
	}
	for _, c := range p.conns {
		n.ct.remove(c)
	}
	//determinism:ignore each neighbour is restored by itself
	for k, old := range p.neigh {
		if old == nil {
			n.neigh.remove(k)
			continue
		}
		e := n.neigh.entries[k]
		if e == nil {
			e = &neighbour{}
			n.neigh.entries[k] = e
		}
		*e = *old
		n.neigh.setState(e, old.state, old.deadline)
	}
	for _, s := range p.sessions {
		delete(n.socks.sessions, s)
	}
}

// saveNeighbourForPeek saves the neighbour entry k so that EndPeek can restore it. Call it before changing the entry.
// It does nothing outside a peek, or if the entry is already saved.
func (n *Netns) saveNeighbourForPeek(k neighKey) {
	p := n.peek
	if p == nil {
		return
	}
	if _, noted := p.neigh[k]; noted {
		return
	}
	if p.neigh == nil {
		p.neigh = map[neighKey]*neighbour{}
	}
	e := n.neigh.entries[k]
	if e == nil {
		p.neigh[k] = nil
		return
	}
	old := *e
	old.waiting = append([]*skBuff(nil), e.waiting...)
	p.neigh[k] = &old
}
