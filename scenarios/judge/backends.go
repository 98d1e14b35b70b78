package judge

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/addresses"
	"towtank/scenarios/judge/invariant/connection"
	"towtank/scenarios/judge/invariant/frames"
	"towtank/scenarios/judge/invariant/node"
	"towtank/scenarios/judge/invariant/records"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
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

// AfterSettle checks that the addresses of Egresses and Services are assigned to the right nodes, and that the statuses
// of these objects name those nodes. It returns the violations. Call it when the cluster has no pending work.
func (c *Common) AfterSettle() []Result {
	j := &invariant.Judge{}
	addresses.Check(c.Cluster, j, addresses.Lag{})
	return j.Take()
}

// Quiet reports whether the agents' gossip membership has converged, and every node is up, connected and free of
// injected faults. All nodes must then be up to date with the API objects.
func (c *Common) Quiet() bool { return invariant.Quiet(c.Cluster) }

// Orphaned checks that the named unit belongs to an existing Kubernetes object. A unit is a group of flows, routes and
// rules that an agent installs together. Orphaned returns "" if the object exists, or if the unit needs no object. In
// all other cases, it describes the problem.
//
// If the unit is for a Pod sandbox, podKey must be the Pod's namespace/name, or "" if the agent does not know the Pod.
func (c *Common) Orphaned(unitName, podKey string) string {
	return node.Owners{Cluster: c.Cluster}.Orphaned(unitName, podKey)
}

// Targets lists the destinations to probe:
//   - every port of every Service, on each address of the Service
//   - one unused port on each of these addresses
//   - every NodePort, on each address of the given nodes
//   - one unused address in each of the given Service CIDRs
func (c *Common) Targets(nodes []Host, cidrs []netip.Prefix) []Target {
	return trials.Targets(c.Cluster, nodes, cidrs)
}

// End checks that nothing is left on the nodes at the end of a scenario file (invariant 6). It first clears all
// injected faults, and deletes the workloads and the network objects, such as Services. It returns the violations. If
// keep is true, it does nothing.
func (c *Common) End(e Ender, keep bool) []Result { return node.End(c.Cluster, e, keep) }

// Dial describes a new connection to a Service address, together with the outcomes that package reference predicts for
// it. [Dial.Judge] checks the actual result against that prediction (invariant 5).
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

// Judge compares the connection's actual result r with the prediction in d.Answer. It returns the violation, or nil if
// the result is correct. It also returns nil if the fields Lossy, Refuses or Silent explain the difference.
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

// Unroutable reports whether address a is one of the agent's internal addresses, which may appear only between a node's
// OVS bridge and its host.
func Unroutable(a netip.Addr) bool { return invariant.Unroutable(a) }

// BadSource checks the source addresses of a frame that a node sends onto the network (invariant 4), using only the
// frame's contents. It returns a description of the problem, or "" if there is none.
//
// isOwnTransport reports whether the sending node may use an address as the source of tunnel packets. isTransport
// reports whether any node may do so. The second function is needed because a node forwards tunnel packets that were
// sent to one of its former addresses.
func BadSource(p *packet.Packet, isOwnTransport, isTransport func(netip.Addr) bool) string {
	return frames.BadSource(p, isOwnTransport, isTransport)
}

// BadFrames remembers which problems with the nodes' Ethernet frames were already reported, so that each is reported
// only once.
type BadFrames map[badFrame]bool

type badFrame struct {
	id          int
	node, cause string
}

// Note returns a violation of invariant 4: the named node has sent frame p with a wrong source address. The problem is
// the text that BadSource has returned. Note returns nil if that text is empty, or if the same node, problem and source
// address were already reported.
func (b BadFrames) Note(node, problem string, p *packet.Packet) []Result {
	return b.once(frames.SourceRule, frames.SourceFailure(node, problem, p))
}

// Unencrypted returns a violation of invariant 14: the named node has sent frame p in clear text. The reason says why
// the frame should have been encrypted. Unencrypted returns nil if the same node and reason were already reported.
func (b BadFrames) Unencrypted(node, reason string, p *packet.Packet) []Result {
	return b.once(frames.EncryptionRule, frames.ClearTextFailure(node, reason, p))
}

func (b BadFrames) once(r *invariant.Rule, f *invariant.Failure) []Result {
	if f == nil || b[badFrame{r.Number, f.Node, f.Cause}] {
		return nil
	}
	b[badFrame{r.Number, f.Node, f.Cause}] = true
	return []Result{f.Result(r)}
}

// Dangling describes each OpenFlow flow and group in objs that refers to a missing group, meter or port. A group or
// meter is missing if it is not in objs. A port is missing if it is not in the given set of ports.
func Dangling(objs []datapath.Object, ports map[uint32]bool) []string {
	return node.Dangling(objs, ports)
}

// Changes returns the difference between two lists of lines. Removed lines have the prefix "gone:", and added lines
// "new:".
func Changes(oldLines, newLines []string) (out []string) { return node.Changes(oldLines, newLines) }

// AgainstConntrack compares the connection records of a node's agent with the conntrack entries of the node's switch,
// and returns the mismatches. The caller must pass the entries of the zones in which the switch translates Services.
//
// Each entry needs exactly one record. Each record of a delivered connection needs an entry, unless the record is from
// the cutoff time or earlier. The dialled address is not compared if the host has translated it before the packet
// reached the switch.
func AgainstConntrack(list []flowrecord.Record, entries []datapath.ConntrackEntry, cutoff time.Time) (wrong []string) {
	return records.AgainstConntrack(list, entries, cutoff)
}
