package connection

import (
	"cmp"
	"maps"
	"slices"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/sim"
	"towtank/sim/journey"
)

// This file detects the causes of the exemption typed-command. An object is typed if a command of the scenario has
// created, changed or removed it.

// TypedCommandLoss is a lost connection that the exemption typed-command has excused.
type TypedCommandLoss struct {
	// Node is the node on which the connection was lost, in the node itself or in one of its Pods.
	Node string
	// Connection names the client and the dialled address, as in "default/a -> 172.18.0.101:8080".
	Connection string
}

// typedCommandLosses holds the first excused loss on each node, by the node's name.
type typedCommandLosses map[string]TypedCommandLoss

// TypedCommandLosses returns the first loss on each node that the exemption typed-command has excused, sorted by node.
func (c *Checker) TypedCommandLosses() []TypedCommandLoss {
	return slices.SortedFunc(maps.Values(c.typedLosses), func(a, b TypedCommandLoss) int {
		return cmp.Compare(a.Node, b.Node)
	})
}

// withTypedCommands returns the given excuses, followed by those for losses that commands have caused. These come last,
// so that TypedCommandLosses lists no loss that has another accepted cause.
func withTypedCommands(excuses ...invariant.Excuse[*Attempt]) []invariant.Excuse[*Attempt] {
	return append(slices.Clone(excuses), excuse(policy.TypedCommand, (*Attempt).excuseAsTyped))
}

// excuseAsTyped reports whether the exemption typed-command accepts the loss of the connection, and records it if so.
func (a *Attempt) excuseAsTyped() bool {
	if !a.failed() {
		return false
	}
	node := a.endedAtTypedCommand()
	if node == "" {
		return false
	}
	if _, known := a.typedLosses[node]; !known {
		connection := a.Flow.From.Name + " -> " + a.way.Dialled.String()
		a.typedLosses[node] = TypedCommandLoss{Node: node, Connection: connection}
	}
	return true
}

// endedAtTypedCommand returns the name of the node on which a typed rule, route, flow or link has ended the connection,
// or "" if none has. Commands on a node itself count only in handwritten scenarios, because generated scenarios run
// none that could break a connection.
func (a *Attempt) endedAtTypedCommand() string {
	countsOnNode := !a.thorough && !a.endedAtReversePathFilter()
	for _, drop := range []journey.Drop{a.Journey.Drop, a.Journey.Diversion} {
		if drop.Typed && (drop.InPod || countsOnNode) {
			return drop.Node
		}
	}
	for _, pod := range []*sim.Source{a.Flow.From, a.cluster.SourceAt(a.destination().Addr())} {
		if pod != nil && a.endedAtTypedPod(pod) {
			return pod.Node.Name()
		}
	}
	awaited := a.Journey.AwaitedNeighbour()
	if !countsOnNode || !awaited.IsValid() {
		return ""
	}
	for _, n := range a.cluster.World.Nodes() {
		host := n.Netns()
		if host.HasTypedOutage(awaited) || (n.Name() == a.Journey.At() && host.HasTypedNextHop(awaited)) {
			return n.Name()
		}
	}
	return ""
}

// endedAtTypedPod reports whether a command in the given Pod, which is the client or the server, has disconnected the
// Pod's interface, or has routed the last packet to a neighbour that does not answer.
func (a *Attempt) endedAtTypedPod(pod *sim.Source) bool {
	if pod.NS == nil || !a.cluster.World.Tampered(pod.Pod) {
		return false
	}
	own := pod.Addr(a.Flow.To.Is6())
	if pod.NS.HasTypedOutage(own) || pod.NS.HasTypedMAC(own) {
		return true
	}
	awaited := a.Journey.AwaitedNeighbour()
	return awaited.IsValid() && a.Journey.At() == pod.Node.Name() && pod.NS.HasTypedNextHop(awaited)
}
