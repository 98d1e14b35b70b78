package balancer

import (
	"slices"
	"sort"
	"time"
)

// A balancer checks each node at a fixed interval, but the phase of those checks is unknown. Here n1 begins to fail and
// n2 begins to pass at the same moment, and two results in a row change a node's state:
//
//	                      │◀ interval ▶│◀ interval ▶│
//	n1 answers   ─ pass ──┼───────────── fail ──────────────
//	   healthy   ══════════════════════┅┅┅┅┅┅┅┅┅┅┅┅┅┅             ══ in every phase
//	n2 answers   ─ fail ──┼───────────── pass ──────────────      ┅┅ in some phases
//	   healthy                         ┅┅┅┅┅┅┅┅┅┅┅┅┅┅═══════
//
// Each node has its own phase, and Decide assumes the worst for each. So n1 may get connections until the end of its
// dotted line, and during the dotted lines no node may be healthy.

// Outcome is the result of one health check that a load balancer sends to a node.
type Outcome int

// The outcomes of a health check.
const (
	Pass    Outcome = iota
	Refused         // the connection was reset, or the HTTP status was not 200
	Silent          // the check timed out
)

// Answer says that checks have an outcome from the time At until the next Answer.
type Answer struct {
	At      time.Duration
	Outcome Outcome
}

// Node is the history of one node during a stream of test connections, as a load balancer sees it: when the node was in
// the balancer's list of targets, and how it responded to health checks.
type Node struct {
	// Registered has the periods in which the cloud controller listed the node as a target of the balancer, in order.
	Registered []Span
	// WasRegistered is set if the first of those periods began before the stream. The node then starts as healthy if
	// the first element of Answers is a Pass. A node that is registered later starts as unhealthy.
	WasRegistered bool
	// Answers has the outcomes of the node's health checks, sorted by time. A check before the first element times out.
	Answers []Answer
}

// OutcomeAt returns the outcome of a check that starts at the time t.
func (n Node) OutcomeAt(t time.Duration) Outcome {
	next := sort.Search(len(n.Answers), func(i int) bool { return n.Answers[i].At > t })
	if next == 0 {
		return Silent
	}
	return n.Answers[next-1].Outcome
}

// Target says when a balancer may use one node.
type Target struct {
	// MayBeHealthy has the periods in which the balancer may treat the node as healthy. Whether it does depends on the
	// moments at which its checks start, which are unknown.
	MayBeHealthy Spans
	// MayReceive has the periods in which the node may get connections. They include MayBeHealthy and, for a balancer
	// that fails open, the periods in which the node is registered and all nodes may be unhealthy.
	MayReceive Spans
}

// Decision says where a balancer may send connections.
type Decision struct {
	// Targets has one element for each node, in the order of the nodes.
	Targets []Target
	// NoTarget has the times at which the balancer may drop connections, because it has no node to send them to.
	NoTarget Spans
}

// Decide returns where the balancer may send connections from the time 0 until end, in any phase of its checks.
func (b Balancer) Decide(nodes []Node, end time.Duration) Decision {
	d := Decision{Targets: make([]Target, len(nodes))}
	noneHealthy := Spans{{0, end}}
	noneRegistered := Spans{{0, end}}
	for i, n := range nodes {
		sometimes, always := b.healthyTimes(n)
		d.Targets[i] = Target{MayBeHealthy: sometimes, MayReceive: sometimes}
		noneHealthy = noneHealthy.without(always)
		noneRegistered = noneRegistered.without(union(n.Registered))
	}
	if !b.FailsOpen {
		d.NoTarget = noneHealthy
		return d
	}
	d.NoTarget = noneRegistered
	for i, n := range nodes {
		d.Targets[i].MayReceive = union(d.Targets[i].MayBeHealthy, union(n.Registered).within(noneHealthy))
	}
	return d
}

// healthyTimes returns when the node is healthy in at least one phase of the checks, and when it is in all phases.
func (c Check) healthyTimes(n Node) (sometimes, always Spans) {
	for i, registered := range n.Registered {
		isHealthy := i == 0 && n.WasRegistered && len(n.Answers) > 0 && n.Answers[0].Outcome == Pass
		inAllPhases := union(Spans{registered})
		for _, phase := range c.extremePhases(n.Answers, registered) {
			healthy := c.replay(n, registered, phase, isHealthy)
			sometimes = union(sometimes, healthy)
			inAllPhases = inAllPhases.within(healthy)
		}
		always = union(always, inAllPhases)
	}
	return sometimes, always
}

// extremePhases returns the delays of the first check with which some check starts just before a change of the answers,
// or exactly at a change. Between two such phases the checks have the same outcomes, so the others add nothing.
func (c Check) extremePhases(answers []Answer, registered Span) []time.Duration {
	phases := []time.Duration{0, c.Interval - 1}
	for i, a := range answers {
		if i > 0 && a.Outcome != answers[i-1].Outcome && a.At > registered.From {
			since := a.At - registered.From
			phases = append(phases, since%c.Interval, (since-1)%c.Interval)
		}
	}
	slices.Sort(phases)
	return slices.Compact(phases)
}

// replay runs the checks of one registration in one phase, and returns when the node is healthy.
func (c Check) replay(n Node, registered Span, phase time.Duration, isHealthy bool) (healthy Spans) {
	// since is the time of the last change of isHealthy, and known the time at which the last result was known.
	since := registered.From
	known := registered.From
	contrary := 0 // results in a row that contradict isHealthy
	for start := registered.From + phase; start < registered.To; start += c.Interval {
		outcome := n.OutcomeAt(start)
		known = max(known, start)
		if outcome == Silent {
			known = max(known, start+c.Timeout)
		}
		if (outcome == Pass) == isHealthy {
			contrary = 0
			continue
		}
		contrary++
		if contrary < c.threshold(outcome) {
			continue
		}
		if isHealthy {
			healthy = append(healthy, Span{since, min(known, registered.To)})
		}
		isHealthy = !isHealthy
		since = known
		contrary = 0
	}
	if isHealthy {
		healthy = append(healthy, Span{since, registered.To})
	}
	return union(healthy)
}

// threshold returns the number of results in a row that change a node's state, if the last one has the outcome o.
func (c Check) threshold(o Outcome) int {
	switch {
	case o == Pass:
		return c.Healthy
	case o == Refused && c.FailsFast:
		return 1
	}
	return c.Unhealthy
}
