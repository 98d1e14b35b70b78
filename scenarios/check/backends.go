package check

import (
	"net/netip"
	"slices"
	"time"

	"towtank/datapath"
	"towtank/internal/agent/flowrecord"
	"towtank/internal/scenarios/invariant"
	"towtank/internal/scenarios/invariant/addresses"
	"towtank/internal/scenarios/invariant/connection"
	"towtank/internal/scenarios/invariant/frames"
	"towtank/internal/scenarios/invariant/node"
	"towtank/internal/scenarios/invariant/records"
	"towtank/internal/scenarios/invariant/trials"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file is the API with which backends other than the simulator check invariants.

type (
	// Cluster is the interface through which the backend-independent invariants read the state of a cluster.
	Cluster = invariant.Cluster
	// NodeState reports whether a node must be up to date with the API objects, or has a reason to lag behind.
	NodeState = invariant.NodeState
	// Ender is the interface of the steps that a backend performs for [Common.End], at the end of a scenario file.
	Ender = node.Ender
	// Target is an address and port to probe: either a Service's, or one that deliberately matches no Service.
	Target = trials.Target
	// Host is a node's name, with the addresses at which other nodes reach it.
	Host = trials.Host
	// Caller is the client of a connection to a Service: a Pod, a node or an external host.
	Caller = connection.Caller
)

// Common checks the invariants that apply on every backend, simulated or real.
type Common struct {
	Cluster
}

// AfterSettle checks that the right nodes hold the addresses of Egresses and Services, and that the statuses of these
// objects name the holders.
func (c *Common) AfterSettle() []Result {
	j := &invariant.Judge{}
	addresses.Check(c.Cluster, j)
	return j.Take()
}

// Quiet reports whether every node must be up to date with the API objects, and gossip membership has converged.
func (c *Common) Quiet() bool { return invariant.Quiet(c.Cluster) }

// Orphaned checks that the agent's unit u belongs to an existing Kubernetes object. It returns "" if so, and otherwise
// the reason. If u is a sandbox, pod is the sandbox's Pod, or "" if the agent does not know it.
func (c *Common) Orphaned(u, pod string) string {
	return node.Owners{Cluster: c.Cluster}.Orphaned(u, pod)
}

// Targets lists the destinations to probe: every port of every Service on each of its addresses, one unused port on
// each of these addresses, and one unused address in each Service network in cidrs.
func (c *Common) Targets(nodes []Host, cidrs []netip.Prefix) []Target {
	return trials.Targets(c.Cluster, nodes, cidrs)
}

// End checks invariant 6 at the end of a scenario file. It ends all faults, deletes all objects, and checks that
// nothing is left on the nodes. If keep is set, it does nothing.
func (c *Common) End(e Ender, keep bool) []Result { return node.End(c.Cluster, e, keep) }

// Dial describes a new connection to a Service address, with the reference model's prediction for it. [Dial.Judge]
// checks the result against that prediction (invariant 5).
type Dial struct {
	From   string
	At     netip.AddrPort
	Proto  uint8
	Client reference.Client
	View   *reference.View // of the node that load-balances the connection
	Answer *reference.Answer
	// Lossy is set if the network may lose packets. A missing reply is then not a failure.
	Lossy bool
	// Itself is set if the endpoint may see the dialled address as the destination, as with direct server return.
	Itself bool
	// Refuses reports whether nothing listens at endpoint, so that a rejection is acceptable. Silent reports whether
	// the endpoint's machine is down, so that a missing reply is acceptable.
	Refuses, Silent func(endpoint netip.AddrPort) bool
}

// Judge compares the connection's result r with the reference model. It returns the failure, or nil if r is correct or
// is explained by Lossy, Refuses or Silent.
func (d *Dial) Judge(r sim.Result) *Result {
	strict := connection.Dial{From: d.From, At: d.At, Proto: d.Proto, Client: d.Client, View: d.View, Answer: d.Answer,
		KeepsDestination: d.Itself}
	failure := strict.Judge(r, netip.AddrPort{})
	switch {
	case failure == nil:
	case r.Verdict == sim.Reject && slices.ContainsFunc(d.Answer.Backends, d.Refuses):
	case r.Verdict == sim.Drop && (d.Lossy || slices.ContainsFunc(d.Answer.Backends, d.Silent)):
	default:
		return &Result{ID: 5, Node: failure.Node, Detail: failure.Detail}
	}
	return nil
}

// Unroutable reports whether a is an internal address that may appear only between a node's bridge and its host.
func Unroutable(a netip.Addr) bool { return invariant.Unroutable(a) }

// BadSource checks the source addresses of a frame that a node sends onto the network (invariant 4), using only the
// frame's contents. It returns the problem, or "" if there is none.
//
// has reports whether the sending node may use an address as the source of tunnel packets. isTransport reports whether
// any node may. The latter is needed because a node forwards tunnel packets that were sent to an address it no longer
// has.
func BadSource(p *packet.Packet, has, isTransport func(netip.Addr) bool) string {
	return frames.BadSource(p, has, isTransport)
}

// BadFrames is the set of frame violations that were already reported, so that each is reported only once.
type BadFrames map[badFrame]bool

type badFrame struct {
	id          int
	node, cause string
}

// Note returns a failure of invariant 4 for frame p, which node sent with a wrong source for the reason why. It returns
// nil if why is "", or if the same node, reason and source address were already reported.
func (b BadFrames) Note(node, why string, p *packet.Packet) []Result {
	return b.once(frames.SourceRule, frames.SourceFailure(node, why, p))
}

// Unencrypted returns a failure of invariant 14 for frame p, which should have been encrypted for the reason why. It
// returns nil if the same node and reason were already reported.
func (b BadFrames) Unencrypted(node, why string, p *packet.Packet) []Result {
	return b.once(frames.EncryptionRule, frames.ClearTextFailure(node, why, p))
}

func (b BadFrames) once(r *invariant.Rule, f *invariant.Failure) []Result {
	if f == nil || b[badFrame{r.Number, f.Node, f.Cause}] {
		return nil
	}
	b[badFrame{r.Number, f.Node, f.Cause}] = true
	return []Result{f.Result(r)}
}

// Dangling returns the flows and groups in objs that refer to a group or meter that is not in objs, or to a port that
// is not in ports.
func Dangling(objs []datapath.Object, ports map[uint32]bool) []string {
	return node.Dangling(objs, ports)
}

// Changes returns the difference between two lists of lines. Removed lines have the prefix "gone:", and added lines
// "new:".
func Changes(before, now []string) (out []string) { return node.Changes(before, now) }

// AgainstConntrack compares a node's connection records with the conntrack entries of the zones in which its switch
// translates Services, and returns the mismatches. Each entry needs exactly one record. Each record of a delivered
// connection that is more recent than newer needs an entry. A dialled address is not compared if the host has
// translated it before the switch.
func AgainstConntrack(list []flowrecord.Record, entries []datapath.ConntrackEntry, newer time.Time) (wrong []string) {
	return records.AgainstConntrack(list, entries, newer)
}
