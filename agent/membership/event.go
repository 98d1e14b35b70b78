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
		Joined: g.hasJoined,
		Claims: g.claims.All(),
		Alive:  g.aliveNodes(),
		Left:   g.peersWhere(func(p peer) bool { return p.hasLeft }),
	}
	for _, name := range e.Alive {
		if g.peers[name].isOlder {
			e.Older = append(e.Older, name)
		}
	}
	g.detector.Describe(&e)
	e.Silent = sortedUnion(e.Silent, g.incompatiblePeers(), e.Older) // The claims of such peers do not arrive.
	for _, name := range e.Alive {
		if readiness := g.peers[name].assumedReadiness(); readiness != boundary.Ready {
			if e.Readiness == nil {
				e.Readiness = map[string]boundary.Readiness{}
			}
			e.Readiness[name] = readiness
		}
	}
	return e
}

// aliveNodes returns the sorted names of the nodes that count as alive.
func (g *Gossip) aliveNodes() []string {
	responsive := g.peersWhere(func(p peer) bool { return p.isMember })
	if g.deafness.isDeaf {
		responsive = slices.DeleteFunc(responsive, g.detector.IsWatched)
	}
	return sortedUnion(responsive, g.detector.Suspected(), g.incompatiblePeers())
}

// sortedUnion returns the names that are in any of the lists, or nil if there are none.
func sortedUnion(lists ...[]string) (names []string) {
	for _, list := range lists {
		names = append(names, list...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}
