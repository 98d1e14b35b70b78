package membership

import "time"

// memberlist probes one member at a time. If a firewall blocks this node's gossip, memberlist therefore takes minutes
// to lose the members of a large cluster. The first of them would seem to have failed while all others still work. A
// working agent receives several packets a second, so a lack of packets shows the fault at once.

const (
	// DeafnessInterval is the interval between two calls of Gossip.CheckDeafness.
	DeafnessInterval = time.Second
	// deafAfter is the number of consecutive checks without a packet after which all members count as unresponsive.
	deafAfter = 2
)

type deafness struct {
	// quietChecks counts the consecutive checks without a packet.
	quietChecks int
	// isDeaf is set while no gossip packets arrive, although there are other members.
	isDeaf bool
}

// CheckDeafness reports whether any gossip packet has arrived since the previous call. While none arrive, all other
// members count as unresponsive.
func (g *Gossip) CheckDeafness(now time.Time, hasReceived bool) {
	g.now = now
	g.deafness.quietChecks++
	if hasReceived {
		g.deafness.quietChecks = 0
	}
	isDeaf := g.deafness.quietChecks >= deafAfter && g.numMembers > 1
	if isDeaf == g.deafness.isDeaf || g.isStopped {
		return
	}
	g.deafness.isDeaf = isDeaf
	for _, name := range g.peersWhere(func(p peer) bool { return p.isMember }) {
		if isDeaf {
			g.detector.Lost(name)
		} else {
			g.detector.Heard(name)
		}
	}
	g.markChanged()
}
