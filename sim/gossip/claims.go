package gossip

import (
	"slices"

	"towtank/agent/boundary"
)

// rumour is a list of claims that is spreading. Each agent passes on the claims that are new to it, so without a record
// of the recipients, a rumour would cost one message for each pair of nodes.
type rumour struct {
	claims []boundary.Claim
	// recipients has the agents that know the claims, or will receive them.
	recipients map[*agent]bool
	// starts and numAgents are the values of Members.starts and Members.numAgents when the rumour began. They show
	// whether recipients has all running agents.
	starts, numAgents int
}

// broadcast starts to spread the given claims.
func (a *agent) broadcast(claims []boundary.Claim) {
	if len(claims) == 0 {
		return
	}
	a.spread(&rumour{
		claims:     claims,
		recipients: map[*agent]bool{a: true},
		starts:     a.members.starts,
		numAgents:  a.members.numAgents,
	})
}

// spread sends the rumour to each connected member that does not have it yet.
func (a *agent) spread(r *rumour) {
	m := a.members
	if r.starts == m.starts && len(r.recipients) == r.numAgents {
		return // All agents have it.
	}
	for id := range a.list {
		to := m.agents[id]
		if !a.list[id].isMember || r.recipients[to] || !a.reaches(to) {
			continue
		}
		r.recipients[to] = true
		if a.list[id].isRefuting { // memberlist does not gossip to a node that it considers dead.
			to.postAfter(m.refutationTime(), true, "receives claims", func() { to.receive(r) })
		} else {
			to.post(func() { to.receive(r) })
		}
	}
}

// receive passes the claims of a rumour to the agent's Gossip, and spreads those that the Gossip wants to pass on.
func (a *agent) receive(r *rumour) {
	a.start(a.gossip.TakeOutput()) // so that the next output is only about this rumour
	a.gossip.ReceiveClaims(a.members.time(), r.claims)
	output := a.gossip.TakeOutput()
	if slices.Equal(output.Broadcast, r.claims) {
		output.Broadcast = nil
		a.spread(r)
	}
	a.start(output)
}

// exchangeState gives each of the two agents the other's claims and silent nodes.
func (a *agent) exchangeState(other *agent) {
	now := a.members.time()
	ours := a.gossip.LocalState(now)
	a.gossip.MergeState(now, other.gossip.LocalState(now))
	other.gossip.MergeState(now, ours)
}
