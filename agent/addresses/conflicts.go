package addresses

import (
	"maps"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
	"towtank/agent/state"
)

// conflictState summarises the gossip membership changes that may have made other nodes take this node's Egress IPs. It
// decides when the addresses are announced to the neighbours again (see announce.Announcement).
type conflictState struct {
	round     int
	contested bool
	// isolated is set while this node cannot know whether another one has taken its addresses.
	isolated bool
}

// conflictTracker watches gossip members join and leave, to detect when another node may have taken this node's Egress
// IPs. It publishes the result as a conflictState.
type conflictTracker struct {
	env       *concern.Env
	conflicts *reads.Value[conflictState]
	startTime time.Time       // when the agent started
	alive     []string        // members at the last event
	lost      map[string]bool // nodes that have left, or were missing when the agent joined, and have not come back
	joined    bool
}

func newConflictTracker(env *concern.Env, to *reads.Value[conflictState]) *conflictTracker {
	r := &conflictTracker{env: env, conflicts: to, startTime: env.Clock.Now(), lost: map[string]bool{}}
	env.View.Nodes.OnKey(func(node string) {
		if r.lost[node] { // A deleted node is not expected to return.
			delete(r.lost, node)
			to.Set(conflictState{to.Get().round, len(r.lost) > 0, to.Get().isolated})
		}
	})
	return r
}

// otherNodes returns the other nodes that can run an agent.
func (r *conflictTracker) otherNodes() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.env.Nodes.All())), func(name string) bool {
		_, gossips := state.GossipAddress(r.env.Nodes.Peek(name))
		return !gossips || name == r.env.Cfg.NodeName
	})
}

// joinGrace is the time after the agent's start in which a joining gossip member triggers no gratuitous ARP for Egress
// IPs. The grace does not apply to a member that was already noted as missing.
const joinGrace = 5 * time.Second

// membersChanged updates the conflictState after a change of the gossip members. It starts a new round of ARP or NDP
// announcements if another node may have taken this node's Egress IPs:
//   - a missing member is back, and may have been partitioned;
//   - a member joins more than joinGrace after the agent's start, so this node may have been partitioned at the start;
//   - the other members treated this node as dead.
func (r *conflictTracker) membersChanged(alive []string, e boundary.MembersEvent) {
	back := e.Missed
	late := r.env.Clock.Now().Sub(r.startTime) > joinGrace
	for _, n := range alive {
		if _, was := slices.BinarySearch(r.alive, n); r.lost[n] || (late && !was) {
			delete(r.lost, n)
			back = true
		}
	}
	expected := slices.Concat(r.alive, e.Unattended)
	if e.Joined && !r.joined { // the agent of any node may have died before this one started
		r.joined = true
		expected = append(expected, r.otherNodes()...)
	}
	for _, n := range expected {
		if _, is := slices.BinarySearch(alive, n); !is && r.env.Nodes.Peek(n) != nil {
			r.lost[n] = true
		}
	}
	r.alive = alive
	next := conflictState{r.conflicts.Get().round, len(r.lost) > 0, e.Isolated}
	if back {
		next.round++
	}
	r.conflicts.Set(next)
}
