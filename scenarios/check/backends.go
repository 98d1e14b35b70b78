package check

import (
	"net/netip"
	"slices"
	"time"

	"towtank/datapath"
	"towtank/internal/invariant"
	"towtank/internal/invariant/addresses"
	"towtank/internal/invariant/connection"
	"towtank/internal/invariant/frames"
	"towtank/internal/invariant/node"
	"towtank/internal/invariant/records"
	"towtank/internal/invariant/trials"
	record "towtank/internal/plugin/seen"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file has what a backend other than the simulator needs to check invariants.

type (
	// Cluster is what the invariants that hold on every backend need to know of a cluster.
	Cluster = invariant.Cluster
	// NodeState says whether a node had the time to do what it was told.
	NodeState = invariant.NodeState
	// Ender is what a backend does at the end of a file.
	Ender = node.Ender
	// Target is an address and port of a Service, or one that no Service has.
	Target = trials.Target
	// Host is a node and the addresses by which the others reach it.
	Host = trials.Host
	// Caller is who dials an address of a Service.
	Caller = connection.Caller
)

// Common checks what holds on every backend.
type Common struct {
	Cluster
}

// AfterSettle checks the holders of addresses, and the statuses that name them.
func (c *Common) AfterSettle() []Result {
	j := &invariant.Judge{}
	addresses.Check(c.Cluster, j)
	return j.Take()
}

// Quiet reports whether every node is quiet, and knows who is alive.
func (c *Common) Quiet() bool { return invariant.Quiet(c.Cluster) }

// Orphaned says why a unit of an agent belongs to nothing that exists in Kubernetes, "" if it does. pod is that of a
// sandbox, "" if the agent knows none.
func (c *Common) Orphaned(u, pod string) string {
	return node.Owners{Cluster: c.Cluster}.Orphaned(u, pod)
}

// Targets lists what can be dialled: every port of every Service on each of its addresses, on each address also a port
// that no Service has, and in each Service network an address that no Service has.
func (c *Common) Targets(nodes []Host, cidrs []netip.Prefix) []Target {
	return trials.Targets(c.Cluster, nodes, cidrs)
}

// End ends a file (invariant 6): faults end, everything is deleted, and nothing may be left, unless keep is set.
func (c *Common) End(e Ender, keep bool) []Result { return node.End(c.Cluster, e, keep) }

// Dial is a new connection to an address of a Service (invariant 5), and what is known of who may answer.
type Dial struct {
	From   string
	At     netip.AddrPort
	Proto  uint8
	Client reference.Client
	View   *reference.View // of the node that decides
	Answer *reference.Answer
	// Lossy is set if packets may be lost on the way: silence says nothing then.
	Lossy bool
	// Itself is set if who answers may have the address that was dialled.
	Itself bool
	// Refuses and Silent report whether an endpoint need not answer: nobody listens there, or its machine is away.
	Refuses, Silent func(endpoint netip.AddrPort) bool
}

// Judge compares what the connection experienced with the reference model, nil if it is as it should be.
func (d *Dial) Judge(r sim.Result) *Result {
	strict := connection.Dial{From: d.From, At: d.At, Proto: d.Proto, Client: d.Client, View: d.View, Answer: d.Answer,
		Itself: d.Itself}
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

// Unroutable reports whether an address exists only between a bridge and its host.
func Unroutable(a netip.Addr) bool { return invariant.Unroutable(a) }

// BadSource says what is wrong with the source address of a frame that a node sends to the others (invariant 4), "" if
// nothing is. It knows the frame alone. has reports whether the node sends tunnel packets from an address; isTransport
// whether any node does, as a node passes on what was sent to an address that it had.
func BadSource(p *packet.Packet, has, isTransport func(netip.Addr) bool) string {
	return frames.BadSource(p, has, isTransport)
}

// BadFrames are the sorts of frames that were seen and must not be.
type BadFrames map[badFrame]bool

type badFrame struct {
	id          int
	node, cause string
}

// Note returns the failure, once for each sort; nothing if why is "".
func (b BadFrames) Note(node, why string, p *packet.Packet) []Result {
	return b.once(frames.SourceRule, frames.SourceFailure(node, why, p))
}

// Unencrypted returns a failure of invariant 14, once for each node and reason.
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

// Dangling returns the flows and groups of a switch that name a group, meter or port which it does not have.
func Dangling(objs []datapath.Object, ports map[uint32]bool) []string {
	return node.Dangling(objs, ports)
}

// Changes says what is in one of two lists only.
func Changes(before, now []string) (out []string) { return node.Changes(before, now) }

// AgainstConntrack compares a node's records with the entries of the zones in which its switch translates Services.
// Each entry needs exactly one record, and each record of a delivered connection that is newer than a time needs an
// entry. The dialled addresses are not compared where the host has replaced them before the switch.
func AgainstConntrack(list []record.Record, entries []datapath.ConntrackEntry, newer time.Time) (wrong []string) {
	return records.AgainstConntrack(list, entries, newer)
}
