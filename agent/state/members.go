package state

import (
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/reads"
)

// Member is what the gossip says about one node. Each flag is set if the list of the same name in boundary.MembersEvent
// has the node.
type Member struct {
	Alive, Silent, Unattended, Forwarding, Unreachable, Switchless, Left, Older bool

	Readiness boundary.Readiness
}

// GossipState has the results of the gossip that apply to this agent itself. They change rarely.
type GossipState struct {
	// Isolated is as in boundary.MembersEvent.
	Isolated bool
	// Alone is set if this agent hears no other agent, although at least two other nodes may be up.
	Alone bool
}

// Alive returns the sorted names of the live gossip members. A reads.Reader that calls Alive runs again after a change
// to any member, so prefer Member and IsAlive.
func (v *View) Alive() []string { return v.aliveList.Get() }

// IsAlive reports whether node is a live gossip member.
func (v *View) IsAlive(node string) bool { return v.alive.Get(node) }

// Member returns the state of the named node according to the gossip between agents, such as whether it is alive and
// ready.
func (v *View) Member(node string) Member {
	m := v.unusualMembers.Get(node)
	m.Alive = v.IsAlive(node)
	return m
}

// Gossip returns the results of the gossip that apply to this agent itself.
func (v *View) Gossip() GossipState { return v.gossip.Get() }

func (s *State) applyMembers(e boundary.MembersEvent) {
	hadJoined := s.Membership.Joined
	s.Membership = e
	s.Membership.Joined = e.Joined || hadJoined
	s.Membership.Missed = false

	s.applyAlive(e.Alive)
	reads.Replace(s.unusualMembers, unusualMembers(e))

	hearsOthers := len(e.Alive)-len(e.Silent) > 1
	unheard := len(e.Silent) + len(e.Unattended) + len(e.Unreachable)
	s.View.gossip.Set(GossipState{Isolated: e.Isolated, Alone: !hearsOthers && unheard > 1})
	s.View.aliveList.Set(e.Alive)
	s.applyClaims(e.Claims)
	if e.Joined {
		s.reached.Set(Gossip, true)
	}
}

// applyAlive makes the table of live nodes equal to the given list of node names, which must be sorted.
func (s *State) applyAlive(is []string) {
	was := s.View.Alive()
	for len(was) > 0 || len(is) > 0 {
		switch {
		case len(is) == 0 || (len(was) > 0 && was[0] < is[0]):
			s.alive.Delete(was[0])
			was = was[1:]
		case len(was) == 0 || was[0] > is[0]:
			s.alive.Set(is[0], true)
			is = is[1:]
		default:
			was = was[1:]
			is = is[1:]
		}
	}
}

// unusualMembers returns, by node name, a Member for each node that the event e lists in Readiness, Silent, Unattended,
// Forwarding, Unreachable, Switchless, Left or Older. It does not set Member.Alive.
func unusualMembers(e boundary.MembersEvent) map[string]Member {
	members := map[string]Member{}
	for node, readiness := range e.Readiness {
		members[node] = Member{Readiness: readiness}
	}
	mark := func(nodes []string, set func(*Member)) {
		for _, node := range nodes {
			m := members[node]
			set(&m)
			members[node] = m
		}
	}
	mark(e.Silent, func(m *Member) { m.Silent = true })
	mark(e.Unattended, func(m *Member) { m.Unattended = true })
	mark(e.Forwarding, func(m *Member) { m.Forwarding = true })
	mark(e.Unreachable, func(m *Member) { m.Unreachable = true })
	mark(e.Switchless, func(m *Member) { m.Switchless = true })
	mark(e.Left, func(m *Member) { m.Left = true })
	mark(e.Older, func(m *Member) { m.Older = true })
	return members
}

// SameClaims reports whether two lists of address claims are equal. Successive MembersEvents share one slice for as
// long as no claim changes, so the usual case needs no comparison of the elements.
func SameClaims(a, b []boundary.Claim) bool {
	isShared := len(a) == len(b) && len(a) > 0 && &a[0] == &b[0]
	return isShared || slices.Equal(a, b)
}

// applyClaims replaces the contents of View.Claims, the nodes' claims on addresses from pools. The given claims must be
// sorted by address.
func (s *State) applyClaims(claims []boundary.Claim) {
	was := s.lastClaims
	s.lastClaims = claims
	if SameClaims(was, claims) {
		return
	}
	for _, c := range claims {
		for ; len(was) > 0 && was[0].IP.Less(c.IP); was = was[1:] {
			s.claims.Delete(was[0].IP)
		}
		if len(was) > 0 && was[0].IP == c.IP {
			was = was[1:]
		}
		s.claims.Set(c.IP, c)
	}
	for _, c := range was {
		s.claims.Delete(c.IP)
	}
}
