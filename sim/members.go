package sim

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/sim/gossip"
	"towtank/sim/ovs"
)

// newMembers creates the gossip model, and connects it to the world's clock, network and agents.
func newMembers(w *World) *gossip.Members {
	return gossip.New(gossip.Config{
		Timeout: w.opts.MemberTimeout, Grace: w.opts.AgentGrace, Rejoin: w.opts.MemberRejoin, Reachable: w.connected,
		After: func(d time.Duration, label string, f func()) boundary.Timer {
			return w.queue.After(d, boundary.Background, "gossip", label, f)
		},
		Starting: func(d time.Duration, label string, f func()) boundary.Timer {
			return w.queue.After(d, boundary.Work, "gossip", label, f)
		},
		Random: w.chance.Order.IntN,
		Now:    w.queue.Now, Witness: w.reachesWitness, HasWitnesses: w.hasWitnesses,
		PingThroughSwitch: w.pingThroughSwitch,
		Up:                func(node string) bool { n := w.nodes[node]; return n != nil && n.up },
		Runs:              func(node string) bool { n := w.nodes[node]; return n != nil && n.AgentRuns() },
		Tell: func(node string, e boundary.MembersEvent) {
			if n := w.nodes[node]; n != nil && n.agent != nil {
				p := n.agent
				p.post("members", func() { p.receive(e) })
			}
		},
		Postpone: func(node string, tell func()) bool {
			if !w.isLarge() {
				return false
			}
			w.queue.After(memberBatchDelay, boundary.Work, "gossip", "news "+node, tell)
			return true
		},
	})
}

// memberBatchDelay is how long changes of members and claims are batched for an agent in a large cluster. A starting
// cluster has several of them for each pair of nodes, and each event lists all members.
const memberBatchDelay = 10 * time.Millisecond

// uplinkDown reports whether the named machine is a powered-on node that is cut off because its ovs-vswitchd is down.
// That happens only with the userspace datapath, and only if the uplink is a port of an OVS bridge.
func (w *World) uplinkDown(machine string) bool {
	if w.usesKernelDatapath() || w.opts.PlainUplinks {
		return false
	}
	n := w.nodes[machine]
	return n != nil && n.up && !n.ovsUp
}

// connected reports whether the machines a and b can exchange messages: no partition separates them, and neither has
// lost its uplink to a stopped userspace switch. It does not check that they are powered on. Either name may be that of
// the API server.
func (w *World) connected(a, b string) bool {
	return w.reachable(a, b) && !w.uplinkDown(a) && !w.uplinkDown(b)
}

// pingThroughSwitch models a ping from the node named from to the gateway address of the node named to. Such a ping is
// sent only if it goes through a tunnel: because the route does, or because tunnels work, so that the agent can force
// it into one. It gets a reply if both nodes are connected, their switches run, and the target has flows and a route
// back. It has no such route to a node that has joined since its agent stopped.
func (w *World) pingThroughSwitch(from, to string) (replied, isSent bool) {
	a := w.nodes[from]
	b := w.nodes[to]
	if a == nil || b == nil {
		return false, false
	}
	cfg := a.config()
	isForced := cfg.HasTunnel() && (w.usesKernelDatapath() || !w.opts.PlainUplinks)
	isRouted := slices.ContainsFunc(b.addresses(), cfg.NeedsTunnel)
	switch {
	case !isForced && !isRouted:
		return false, false
	case !w.connected(from, to) || !a.ovsUp || !b.ovsUp || !b.hasFlows():
		return false, true
	case !slices.ContainsFunc(a.podCIDRs, b.ns.HasRouteTo):
		return false, isRouted // A real agent counts a forced ping as sent only after a first reply.
	}
	return true, true
}

func (n *Node) hasFlows() bool {
	if model, isModel := n.sw.(*ovs.Switch); isModel {
		return model.HasFlows()
	}
	return len(n.sw.Flows()) > 0
}

// Members returns the last gossip event that the node's agent has received.
func (n *Node) Members() boundary.MembersEvent { return n.Told().members }

// unsettleGossip records that an agent or the network has changed. GossipSettled returns false until all agents have
// had time to notice.
func (w *World) unsettleGossip() { w.unsettleGossipFor(w.opts.MemberTimeout + w.opts.MemberRejoin) }

func (w *World) unsettleGossipFor(d time.Duration) {
	if until := w.queue.Now().Add(d); until.After(w.gossipSettlesAt) {
		w.gossipSettlesAt = until
	}
}

// GossipSettled reports whether enough time has passed since the last change for every agent to know which members are
// alive.
func (w *World) GossipSettled() bool { return !w.queue.Now().Before(w.gossipSettlesAt) }

// membersSeam implements boundary.Members for one agent, on the gossip model.
type membersSeam struct{ p *proc }

func (m membersSeam) SetPeers(peers map[string]netip.Addr) {
	n := m.p.node
	n.world.queue.Post("gossip", "peers "+n.name, func() {
		if !m.p.dead {
			n.world.members.SetPeers(n.name, peers)
		}
	})
}

func (m membersSeam) Leave() { m.p.node.world.members.Stop(m.p.node.name, true) }

func (m membersSeam) rejoin() {
	n := m.p.node
	n.world.queue.Post("gossip", "rejoin "+n.name, func() {
		if !m.p.dead {
			n.world.members.Retry(n.name)
		}
	})
}

func (m membersSeam) setReadiness(r boundary.Readiness) {
	n := m.p.node
	n.world.queue.Post("gossip", "readiness "+n.name, func() {
		if !m.p.dead {
			n.world.members.SetReadiness(n.name, r)
		}
	})
}

func (m membersSeam) claim(claims []boundary.Claim) {
	n := m.p.node
	n.world.queue.Post("gossip", "claims "+n.name, func() {
		if !m.p.dead {
			n.world.members.Claim(n.name, claims)
		}
	})
}
