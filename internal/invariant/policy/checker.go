// Package policy checks that a node allows and denies connections as its network policies say (invariants 8 and 11).
// Each change that a node receives is a new state. Until its agent is idle again, any of these states may be in force.
package policy

import (
	"fmt"
	"net/netip"

	"towtank/agent/config"
	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/internal/invariant/trials"
	"towtank/internal/netpol"
	"towtank/sim"
	"towtank/sim/packet"
)

var (
	allowRule = invariant.NewRule(8, "policy-allow",
		"A connection passes a node only if one of the node's states allows it.")
	denyRule = invariant.NewRule(8, "policy-deny",
		"A node's policies drop a connection only if one of its states denies the real client.")
	orphanRule = invariant.NewRule(8, "orphan-isolation",
		"A container whose Pod was deleted by force accepts no connection, if its namespace has a NetworkPolicy.")
	reasonRule = invariant.NewRule(11, "denial-reason",
		"The agent explains a denial with the Pod, policies and rule that the reference model names.")
)

// The reasons for which these rules cannot judge a connection.
const (
	otherFlows invariant.Reason = "flows-of-antrea"
	inTransit  invariant.Reason = "container-without-pod"
)

// Answers is what rules with domain names need to know about the answers of DNS that Pods have received.
type Answers interface {
	// Follow brings the answers of a node up to date.
	Follow(n *sim.Node)
	// NamesOn returns netpol.State.Names for a node.
	NamesOn(n *sim.Node) func(client, server netip.Addr) netpol.Names
	// Doubt returns why a node may lack an answer that gave a client an address.
	Doubt(n *sim.Node, client, server netip.Addr) Doubt
	// WithoutDoubt calls f while all such answers count as known to their nodes.
	WithoutDoubt(f func())
}

// Doubt says why an agent may not allow an address that a trusted resolver has given to a Pod.
type Doubt int

// The doubts.
const (
	NoDoubt    Doubt = iota
	Unread           // the node has not settled since the answer, or was disturbed before it could judge it
	BeforeRule       // no rule with the name applied to the Pod
	Forgotten        // the agent has restarted, and the switch did not have the address
	Evicted          // the Pod has received more answers than the agent keeps
)

// Checker checks the policies of one world.
type Checker struct {
	// Answers must be set before the first event.
	Answers Answers

	world   *sim.World
	cluster *history.Cluster
	trials  *trials.Sender
	judge   *invariant.Judge

	enforced bool // by the agents' settings
	inUse    bool // and a node has received a policy
	nodes    map[*sim.Node]*stateHistory
	starting []string // Pods whose ADD is not answered yet
	// everExternal has the externalPorts of all Services that any node has received.
	everExternal map[trials.Target]bool
	// everOtherProxy has the ClusterIPs of all Services that were labelled for another proxy.
	everOtherProxy map[netip.Addr]bool
}

// New returns a checker.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge) *Checker {
	return &Checker{world: c.World, cluster: c, trials: s, judge: j,
		enforced: c.World.Options().NetworkPolicy == config.PolicyEnforce, nodes: map[*sim.Node]*stateHistory{},
		everExternal: map[trials.Target]bool{}, everOtherProxy: map[netip.Addr]bool{}}
}

// Enforced reports whether the agents enforce policies.
func (c *Checker) Enforced() bool { return c.enforced }

// InUse reports whether the agents enforce policies, and a node has received one.
func (c *Checker) InUse() bool { return c.inUse }

// Failure returns the failure of a connection on a node. It is reported once for each client.
func Failure(n *sim.Node, f sim.Flow, what string) *invariant.Failure {
	f.SPort = 0
	return &invariant.Failure{Node: n.Name(), Flow: &f, Cause: f.From.Name, Detail: fmt.Sprintf("%s -> %s/%s %s",
		f.From.Name, netip.AddrPortFrom(f.To, f.Port), packet.ProtoName(f.Proto), what)}
}

func connectionOf(from netip.Addr, to netip.AddrPort, proto uint8) netpol.Connection {
	return netpol.Connection{From: netpol.End{Addr: from}, To: netpol.End{Addr: to.Addr()}, Port: to.Port(),
		Proto: netpol.Protocol(proto)}
}
