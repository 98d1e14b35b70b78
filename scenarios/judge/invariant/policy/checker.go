// Package policy checks that each node allows and denies connections according to its network policies (invariants 8
// and 11). Start with Checker.Arrived and Checker.Denied.
//
// Package invariant defines the common terms. This package adds these:
//   - A state is one version of the policies, Pods and other objects that decide a node's verdicts. Each change that
//     the node receives creates a new state. Until its agent has finished all work, the node may enforce any of them.
//   - A life is one run of an agent, from its start to its exit.
//   - An orphan is a container that still runs although its Pod was force-deleted.
package policy

import (
	"fmt"
	"net/netip"

	"towtank/agent/config"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/netpol"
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

// The reasons for which the rules of this package may skip a connection instead of judging it.
const (
	otherFlows invariant.Reason = "flows-of-antrea"
	inTransit  invariant.Reason = "container-without-pod"
)

// Answers provides the DNS answers that Pods have received, which are needed to evaluate rules with domain names.
type Answers interface {
	// Follow updates the answers of the Pods on n to the node's current state.
	Follow(n *sim.Node)
	// NamesOn returns a function for netpol.State.Names, which lists the domain names that a client on n has resolved
	// to a server's address.
	NamesOn(n *sim.Node) func(client, server netip.Addr) netpol.Names
	// Doubt returns the reason why n may have missed a DNS answer that gave serverAddr to the Pod at clientAddr, or
	// NoDoubt.
	Doubt(n *sim.Node, clientAddr, serverAddr netip.Addr) Doubt
	// WithoutDoubt calls f. During the call, every trusted answer counts as known to its node, regardless of its Doubt.
	WithoutDoubt(f func())
}

// Doubt is a reason why an agent may deny an address although a trusted resolver has given it to a Pod.
type Doubt int

// The reasons why an agent may deny an address from a trusted DNS answer. NoDoubt means that there is no such reason.
const (
	NoDoubt    Doubt = iota
	Unread           // the node has not settled since the answer, or was disturbed before it could process it
	BeforeRule       // no rule with the domain name applied to the Pod
	Forgotten        // the agent has restarted, and the switch did not have the address
	Evicted          // the Pod has received more answers than the agent keeps
)

// Checker checks the enforcement of network policies in one simulated cluster.
type Checker struct {
	// Answers must be set before the first event.
	Answers Answers

	world   *sim.World
	cluster *history.Cluster
	trials  *trials.Sender
	judge   *invariant.Judge

	enforced bool // the agents' settings enable enforcement
	inUse    bool // enforced is set, and a node has received a policy
	nodes    map[*sim.Node]*stateHistory
	starting []string // the Pods whose CNI ADD has not returned yet
	// everExternal has the externalPorts of all Services that any node has received.
	everExternal map[trials.Target]bool
	// everOtherProxy holds the ClusterIPs of all Services that the agents have ever skipped.
	everOtherProxy map[netip.Addr]bool
}

// New returns a Checker that reports to j.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge) *Checker {
	return &Checker{world: c.World, cluster: c, trials: s, judge: j,
		enforced: c.World.Options().NetworkPolicy == config.PolicyEnforce, nodes: map[*sim.Node]*stateHistory{},
		everExternal: map[trials.Target]bool{}, everOtherProxy: map[netip.Addr]bool{}}
}

// Enforced reports whether the agents enforce policies.
func (c *Checker) Enforced() bool { return c.enforced }

// InUse reports whether the agents enforce network policies, and at least one node has received a policy.
func (c *Checker) InUse() bool { return c.inUse }

// Failure returns a failure of the connection f on node n, with problem as its description. A Judge reports the failure
// only once for each node and client.
func Failure(n *sim.Node, f sim.Flow, problem string) *invariant.Failure {
	f.SPort = 0
	return &invariant.Failure{Node: n.Name(), Flow: &f, Cause: f.From.Name, Detail: fmt.Sprintf("%s -> %s/%s %s",
		f.From.Name, netip.AddrPortFrom(f.To, f.Port), packet.ProtoName(f.Proto), problem)}
}

func connectionOf(from netip.Addr, to netip.AddrPort, proto uint8) netpol.Connection {
	return netpol.Connection{From: netpol.End{Addr: from}, To: netpol.End{Addr: to.Addr()}, Port: to.Port(),
		Proto: netpol.Protocol(proto)}
}
