package membership

import (
	"reflect"
	"slices"

	"towtank/agent/boundary"
)

// TakeEvent returns the members and claims that the agent's loop should see. isDue is false if the loop need not get
// the event, because it equals the previous one. The cost grows with the number of nodes, so the caller may let several
// outputs with Changed pass before it calls TakeEvent.
func (g *Gossip) TakeEvent() (e boundary.MembersEvent, isDue bool) {
	e = g.describe()
	isDue = g.mustRepeatEvent || e.Missed || !reflect.DeepEqual(e, g.lastEvent)
	g.mustRepeatEvent = false
	g.lastEvent = e
	g.lastEvent.Missed = false
	return e, isDue
}

// describe builds an event from the current state.
func (g *Gossip) describe() boundary.MembersEvent {
	e := boundary.MembersEvent{
		Joined:       g.hasJoined,
		Claims:       g.claims.All(),
		Alive:        g.aliveNodes(),
		Left:         g.peersWhere(func(p peer) bool { return p.hasLeft }),
		FirstRelease: len(g.peersOfKind(CleartextPeer)) > 0,
	}
	g.detector.Describe(&e)
	e.Silent = sortedUnion(e.Silent, g.peersOfKind(GreetingPeer)) // The claims of such peers do not arrive.
	g.describeLevels(&e)
	return e
}

// aliveNodes returns the sorted names of the nodes that count as alive. Agents of the kind LegacyKeyPeer take all
// addresses, so no other node counts while there are any.
func (g *Gossip) aliveNodes() []string {
	if legacy := g.peersOfKind(LegacyKeyPeer); len(legacy) > 0 {
		return legacy
	}
	responsive := g.peersWhere(func(p peer) bool { return p.isMember })
	if g.deafness.isDeaf {
		responsive = slices.DeleteFunc(responsive, g.detector.IsWatched)
	}
	return sortedUnion(responsive, g.detector.Suspected(), g.incompatiblePeers())
}

// describeLevels sets e.Readiness, and the flags of e that show whether a node in e.Alive may run an older release.
func (g *Gossip) describeLevels(e *boundary.MembersEvent) {
	var hasClaimless, hasGradeless, hasLastingIncompatible bool
	e.EarlierRelease = e.FirstRelease
	for _, name := range e.Alive {
		p := g.peers[name]
		e.EarlierRelease = e.EarlierRelease || p.isLevelless
		e.HashOnly = e.HashOnly || !p.hasReadiness
		hasClaimless = hasClaimless || p.level == LevelClaimless
		hasGradeless = hasGradeless || p.level == LevelGradeless
		hasLastingIncompatible = hasLastingIncompatible || (p.incompatible != nil && p.incompatible.isLasting)
		if p.readiness != boundary.Ready {
			if e.Readiness == nil {
				e.Readiness = map[string]boundary.Readiness{}
			}
			e.Readiness[name] = p.readiness
		}
	}
	e.WithoutGrades = e.HashOnly || hasClaimless || hasGradeless
	// Agents before level 5 do not read the level in a greeting, and this agent has to use the same rules as they do.
	e.HashOnly = e.HashOnly || (e.WithoutGrades && hasLastingIncompatible)
	e.WithoutClaims = e.HashOnly || hasClaimless
	if e.HashOnly {
		e.Readiness = nil
	}
}

// sortedUnion returns the names that are in any of the lists, or nil if there are none.
func sortedUnion(lists ...[]string) (names []string) {
	for _, list := range lists {
		names = append(names, list...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}
