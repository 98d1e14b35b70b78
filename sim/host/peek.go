package host

// peekLog has what packets changed in a namespace since BeginPeek, so that EndPeek can undo it.
type peekLog struct {
	conns    []*conn
	neigh    map[neighKey]*neighbour // the entries as they were before; nil: there was none
	sessions []session
	recent   recentLists // as they were before; nil: unchanged
}

// BeginPeek begins to record what packets change: connections, neighbours, and TCP sessions of listeners.
func (n *Netns) BeginPeek() { n.peek = &peekLog{} }

// Peeking reports whether a peek has begun and not ended.
func (n *Netns) Peeking() bool { return n.peek != nil }

// EndPeek undoes what packets have changed since BeginPeek. In between no time may pass, and nothing but packets may
// change the namespace.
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

// saveNeighbourForPeek records a neighbour entry before it is changed, if a peek is in progress.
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
