package egress

import (
	"maps"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/tables"
)

// rivalry is what may have made other nodes claim the addresses of this one, see notice.Announcement.
type rivalry struct {
	round     int
	contested bool
	// isolated is set while this node cannot know whether another one has taken its addresses.
	isolated bool
}

// rivals derives the rivalry from how members come and go.
type rivals struct {
	env     *tables.Env
	rivalry *reads.Value[rivalry]
	since   time.Time       // when the agent started
	alive   []string        // members at the last event
	lost    map[string]bool // nodes that have left, or were missing when the agent joined, and have not come back
	joined  bool
}

func newRivals(env *tables.Env, to *reads.Value[rivalry]) *rivals {
	r := &rivals{env: env, rivalry: to, since: env.Clock.Now(), lost: map[string]bool{}}
	state.Of(env).View.Nodes.OnKey(func(node string) {
		if r.lost[node] { // nobody waits for a node that was deleted
			delete(r.lost, node)
			to.Set(rivalry{to.Get().round, len(r.lost) > 0, to.Get().isolated})
		}
	})
	return r
}

// otherNodes returns the other nodes that can run an agent.
func (r *rivals) otherNodes() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.env.Nodes)), func(name string) bool {
		_, gossips := state.GossipAddress(r.env.Nodes[name])
		return !gossips || name == r.env.Cfg.NodeName
	})
}

// joinGrace is how long after the start a join triggers no gratuitous ARP, unless that node was lost.
const joinGrace = 5 * time.Second

// membersChanged begins a new round if a member is back: a node that was cut off may have claimed the addresses of this
// one meanwhile. So may one that comes late after a start: this node may have been cut off when its agent started. And
// so may all, if they missed this node.
func (r *rivals) membersChanged(alive []string, e boundary.MembersEvent) {
	back := e.Missed
	late := r.env.Clock.Now().Sub(r.since) > joinGrace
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
		if _, is := slices.BinarySearch(alive, n); !is && r.env.Nodes[n] != nil {
			r.lost[n] = true
		}
	}
	r.alive = alive
	next := rivalry{r.rivalry.Get().round, len(r.lost) > 0, e.Isolated}
	if back {
		next.round++
	}
	r.rivalry.Set(next)
}
