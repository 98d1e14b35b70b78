//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"sync/atomic"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/membership"
	"towtank/agent/shell"
)

// startMembership starts the gossip with the other agents (n.members), and creates the prober of routers and API
// servers (n.witnesses). It registers the functions that stop the gossip in n.closers.
func (n *node) startMembership(cfg *config.Config) (err error) {
	cfg.GossipPort = n.o.GossipPort
	n.witnesses = newWitnesses(n.o, cfg)
	n.gateways = newGateways(cfg, n.currentPipeline, n.send)
	var closeMembers func()
	if n.members, closeMembers, err = n.newMembers(cfg); err != nil {
		return err
	}
	n.closers = append(n.closers, closeMembers, func() {
		if n.o.Settings.LeaveOnStop && !n.restarting {
			n.members.Leave()
		}
	})
	return nil
}

// newMembers starts the gossip with the other agents. If Options.GossipPort is 0, it returns a singleNodeMembers
// instead. The returned function stops the gossip without announcing that to the other agents.
func (n *node) newMembers(cfg *config.Config) (m boundary.Members, end func(), err error) {
	o := n.o
	q := n.q
	handle := n.handle
	if o.GossipPort == 0 {
		post := func(e boundary.MembersEvent) { q.Post(func() { handle(e) }) }
		return &singleNodeMembers{node: o.Node, post: post}, func() {}, nil
	}
	addr, ok := cfg.Transport(false)
	if !ok {
		addr, _ = cfg.Transport(true)
	}
	list, err := shell.NewMembers(q, shell.MembersConfig{
		Node: o.Node, Bind: netip.AddrPortFrom(addr, o.GossipPort), Key: o.GossipKey, Keys: o.GossipKeys,
		Timeout: cfg.MemberTimeout, Grace: cfg.AgentGrace, Rejoin: cfg.MemberRejoin,
		Readiness: boundary.Recovering, Witness: n.witnesses.probe,
		PingThroughSwitch: n.gateways.ping,
	}, handle, o.Log)
	if err != nil {
		return nil, nil, err
	}
	return list, func() { list.Close() }, nil
}

// singleNodeMembers implements boundary.Members when gossip is disabled. Only this node is alive, and only its own
// claims exist.
type singleNodeMembers struct {
	node   string
	claims membership.Claims
	post   func(boundary.MembersEvent)
}

func (m *singleNodeMembers) SetPeers(map[string]netip.Addr) { m.report() }

func (*singleNodeMembers) Leave() {}

// Claim implements agent.Seams.Claim.
func (m *singleNodeMembers) Claim(claims []boundary.Claim) {
	m.claims.Own(claims, time.Now())
	m.report()
}

func (m *singleNodeMembers) report() {
	m.post(boundary.MembersEvent{Alive: []string{m.node}, Joined: true, Claims: m.claims.All()})
}

// leaveTimeout bounds how long a leaving agent waits until it has released the addresses that other nodes take over.
const leaveTimeout = 2 * time.Second

// leave runs before the agent stops. It first waits until this node has removed the addresses, such as Egress IPs, that
// are already moving to other nodes. Such a move is usually under way if the node is shutting down.
//
// If agent.Loop.ShouldLeave says so, leave then gives up all other addresses from pools too. It announces to the other
// agents that this node leaves, and waits until the node has released the addresses. Without that wait, two nodes could
// answer for the same Egress IP. Each of the two waits ends after leaveTimeout at the latest.
func (n *node) leave() {
	select {
	case <-n.running:
	default:
		return // the loop has not started
	}
	n.awaitRelease()
	if n.o.Settings.LeaveOnStop || n.shouldLeave() {
		n.members.Leave()
		n.q.Post(func() { n.dispatch(n.loop.Leaving()) })
		n.awaitRelease()
	}
}

// shouldLeave returns the result of agent.Loop.ShouldLeave, or false if the loop does not answer within leaveTimeout.
func (n *node) shouldLeave() bool {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	var result atomic.Bool // the loop may still answer after the timeout
	n.q.Do(ctx, func() { result.Store(n.loop.ShouldLeave()) })
	return result.Load()
}

// awaitRelease waits until this node has removed the addresses that other nodes should take over, such as Egress IPs.
// It gives up after leaveTimeout.
func (n *node) awaitRelease() {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	// Poll, because only the loop receives the events that confirm the removal of an address.
	var left atomic.Bool // the loop may still answer after the timeout
	for ctx.Err() == nil && !left.Load() {
		n.q.Do(ctx, func() { left.Store(n.loop.Left()) })
		time.Sleep(5 * time.Millisecond) // sleep, so that polling leaves the loop time for those events
	}
}
