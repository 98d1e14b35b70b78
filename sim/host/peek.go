package host

// peekLog is the undo log of a peek. It records the changes that BeginPeek lists, so that EndPeek can undo them.
type peekLog struct {
	conns    []*conn
	neigh    map[neighKey]*neighbour // the previous entries; nil if an entry did not exist
	sessions []session
	recent   recentLists // the previous lists; nil if unchanged
}

// BeginPeek starts a peek, a period after which most effects of packets are undone. The namespace records new conntrack
// entries, new TCP connections, and changes to neighbours and to the address lists of the iptables match -m recent.
// EndPeek undoes these changes. Changes to existing conntrack entries, and learnt path MTUs, are not undone.
func (n *Netns) BeginPeek() { n.peek = &peekLog{} }

// Peeking reports whether the namespace is between BeginPeek and EndPeek, and is therefore recording the effects of
// packets in order to undo them.
func (n *Netns) Peeking() bool { return n.peek != nil }

// EndPeek undoes the recorded effects of the packets that were sent since BeginPeek. Between the two calls, virtual
// time must not advance, and only packets may change the namespace.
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

// saveNeighbourForPeek saves the neighbour entry with the key k, so that EndPeek can restore it. Call it before
// changing the entry. It has an effect only between BeginPeek and EndPeek, and only on the first call for each key.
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
