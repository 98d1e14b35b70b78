package connection

import (
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

var startRule = invariant.NewRule(7, "pod-start",
	"As soon as CNI ADD returns, the node reaches the Pod, and a Pod without an Egress can send to the outside.")

// PodStarts sends packets to and from each Pod of a generated scenario at the moment when its CNI ADD returns.
type PodStarts struct {
	checker  *Checker
	starting []podStart
	// settledLife holds each node's sim.Node.Life at the time when the node was last seen settled. A node has no entry
	// if it has lost its switch since.
	settledLife map[*sim.Node]int
}

// podStart is a Pod, as namespace/name, whose CNI ADD has not returned yet.
type podStart struct {
	pod  string
	node *sim.Node
}

// NewPodStarts returns a PodStarts that sends its packets through c.
func NewPodStarts(c *Checker) *PodStarts {
	return &PodStarts{checker: c, settledLife: map[*sim.Node]int{}}
}

// BeforeTold must be called before the agent of node n receives the event ev.
func (s *PodStarts) BeforeTold(n *sim.Node, ev any) {
	switch e := ev.(type) {
	case *boundary.CNIRequest:
		start := podStart{e.PodNamespace + "/" + e.PodName, n}
		isStart := s.checker.Thorough && e.Verb == boundary.CNIAdd && e.Ifname == boundary.FirstInterface
		if isStart && !s.checker.world.PodRuns(start.pod) && !slices.Contains(s.starting, start) {
			s.starting = append(s.starting, start)
		}
	case datapath.DisconnectEvent: // The switch may have lost the Pod's flows after the agent's reply.
		s.starting = slices.DeleteFunc(s.starting, func(start podStart) bool { return start.node == n })
		delete(s.settledLife, n)
	}
}

// AfterSettle records which agents have received all objects. Call it after the cluster has settled.
func (s *PodStarts) AfterSettle() {
	for _, n := range s.checker.world.Nodes() {
		if s.checker.cluster.Settled(n) {
			s.settledLife[n] = n.Life()
		}
	}
}

// AtStep checks the Pods whose CNI ADD has just returned.
func (s *PodStarts) AtStep() {
	w := s.checker.world
	s.starting = slices.DeleteFunc(s.starting, func(start podStart) bool {
		pod, err := w.PodSource(start.pod)
		if err != nil || pod.Node != start.node {
			return true
		}
		runs := w.PodRuns(start.pod)
		if runs {
			s.check(pod)
		}
		return runs
	})
}

func (s *PodStarts) check(pod *sim.Source) {
	c := s.checker
	n := pod.Node
	if n.Faulty() || !n.Informed() || !n.Heard() || !c.cluster.Trusted(n) || !c.cluster.Intact(pod) {
		c.judge.Record(startRule, invariant.NotJudged(invariant.Unsettled))
	} else {
		c.trials.Peek(startRule, func(p trials.Prober) { s.sendFirstPackets(p, pod) })
	}
}

func (s *PodStarts) sendFirstPackets(p trials.Prober, pod *sim.Source) {
	c := s.checker
	for _, v6 := range []bool{false, true} {
		if address := pod.Addr(v6); address.IsValid() {
			c.judge.Record(startRule, s.judgeInbound(p, pod.Node, address))
		}
	}
	for _, f := range c.egressFlows([]string{pod.Pod}) {
		if o, ok := p.Send(f); ok {
			a := c.attempt(o)
			c.checkSource(a)
			c.judge.Record(startRule, s.judgeOutbound(a))
		}
	}
}

// judgeInbound checks that node n reaches the given address of its new Pod.
func (s *PodStarts) judgeInbound(p trials.Prober, n *sim.Node, address netip.Addr) invariant.Verdict {
	c := s.checker
	if c.cluster.PodNetwork(address) != n {
		return invariant.NotJudged(invariant.NoExpectation) // The node may have no route to another plugin's address.
	}
	o, ok := p.Send(trials.Ping(c.world.NodeSource(n), address))
	if !ok {
		return invariant.NotJudged(invariant.NotSent)
	}
	return s.decide(c.attempt(o), o.Result.Verdict == sim.OK)
}

// judgeOutbound checks a new Pod's first connection to an external host. If no Egress and no policy can be the cause,
// the Pod's own switch must not drop the connection.
func (s *PodStarts) judgeOutbound(a *Attempt) invariant.Verdict {
	c := s.checker
	pod := a.Flow.From
	mayHaveEgress := c.cluster.Ever(pod.Node, func(v *reference.View) bool {
		l := v.Leaves(pod.Pod, a.Flow.To.Is6())
		return l.Awaited || len(l.IPs) > 0
	})
	switch {
	case mayHaveEgress:
		return invariant.PassBecause("has-an-egress")
	case a.Result.Denied != nil:
		return invariant.PassBecause("denied-by-policy")
	case a.metCapturedHost():
		return invariant.PassBecause("address-of-a-service")
	case s.settledLife[pod.Node] != pod.Node.Life():
		return invariant.NotJudged(invariant.Unsettled)
	}
	_, dropped := a.Journey.End.(packet.NoOutput)
	return s.decide(a, !dropped || !a.stayedOnNode())
}

func (s *PodStarts) decide(a *Attempt, passed bool) invariant.Verdict {
	var failure *invariant.Failure
	if !passed {
		const format = "CNI ADD has returned, but %s is lost\n  path: %s"
		failure = invariant.Failf(a.Flow.From.Node.Name(), format, a, &a.Journey)
	}
	return invariant.Decide(failure)
}
