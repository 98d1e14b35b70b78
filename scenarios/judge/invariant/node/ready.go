package node

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
)

// This file checks invariants 9 and 10: a node's readiness and CNI STATUS are truthful. They also apply to nodes that
// are not quiet.

const (
	// readyTrials is the number of Pods, and of Service addresses, that are tested on a node that reports ready.
	readyTrials = 2
	// statusGracePeriod is how long CNI STATUS keeps succeeding on a node with Pods after Open vSwitch has gone down
	// (docs/reference/agent.md).
	statusGracePeriod = 10 * time.Second
)

// forwardingKinds are the kinds whose watches must have synced before an agent can forward correctly.
var forwardingKinds = []string{boundary.KindService, boundary.KindEndpointSlice, boundary.KindNode, boundary.KindPod}

// health is the state that the checker keeps to judge the readiness and CNI STATUS of a node's agent. It is reset when
// the agent restarts.
type health struct {
	life          int
	unsyncedKinds []string // the forwardingKinds that have not synced
	// changePending is set while the agent may be processing a change of a Service, EndpointSlice, Node or IPPool that
	// arrived after the initial list.
	changePending bool
	// ready and statusOK are the last results of /readyz and CNI STATUS. wasReady is set once the agent has been ready.
	ready, statusOK, wasReady bool
	downSince                 time.Duration // when the agent learned that Open vSwitch is down, by the node's clock
	effectsAtLastTrial        int           // the node's number of effects at the last tryForwarding
}

func (c *Checker) healthOf(n *sim.Node) *health {
	h := &c.recordOf(n).health
	if h.life != n.Life() {
		*h = health{life: n.Life(), unsyncedKinds: slices.Clone(forwardingKinds)}
	}
	return h
}

// recordHealthEvent records how the event ev affects the expected readiness and CNI STATUS of node n. The node's agent
// is about to receive the event.
func (c *Checker) recordHealthEvent(n *sim.Node, ev any) {
	if c.world.Node(n.Name()) != n {
		return // n is the machine of the pool controller, which may share its name with a node
	}
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		h := c.healthOf(n)
		h.unsyncedKinds = slices.DeleteFunc(h.unsyncedKinds, func(kind string) bool { return kind == e.Kind })
	case boundary.ObjectEvent:
		switch h := c.healthOf(n); {
		case e.Kind == boundary.KindIPPool:
			h.changePending = h.changePending || h.wasReady
		case e.Kind != boundary.KindPod && slices.Contains(forwardingKinds, e.Kind):
			h.changePending = h.changePending || !slices.Contains(h.unsyncedKinds, e.Kind)
		}
	case datapath.DisconnectEvent:
		if !n.Told().SwitchDown {
			c.healthOf(n).downSince = n.Clock()
		}
		c.healthOf(n).ready = false // forces a new check when the agent reports ready again
	}
}

// BeforeEffect must be called before each write by the agent of node n. If the agent has become ready since the last
// check, BeforeEffect checks the agent's health. A check after the write could miss that the agent became ready too
// early.
func (c *Checker) BeforeEffect(n *sim.Node) {
	c.noteKubeProxy(n)
	if c.world.AfterEffect != nil && c.world.Node(n.Name()) == n && !c.healthOf(n).ready && n.Unready() == "" {
		c.CheckHealth(n, false)
	}
}

// CheckHealth checks that the agent of node n reports its readiness and its CNI STATUS correctly. justSettled must be
// true if the cluster has just settled; both are then checked. At other times, readiness is checked only if the agent
// has just become ready, and CNI STATUS only if it has changed from success to failure or back.
func (c *Checker) CheckHealth(n *sim.Node, justSettled bool) {
	if n.Life() > 0 && n.Up() {
		c.checkBootedNode(n, justSettled)
	}
}

func (c *Checker) checkBootedNode(n *sim.Node, justSettled bool) {
	h := c.healthOf(n)
	unready := n.Unready()
	status := n.Status()
	turnedReady := unready == "" && !h.ready
	statusChanged := h.statusOK != (status == nil)
	h.ready = unready == ""
	h.statusOK = status == nil
	h.wasReady = h.wasReady || unready == ""
	h.changePending = h.changePending && !n.Idle()
	if justSettled || turnedReady {
		c.judge.Record(readyRule, c.judgeReadiness(n, unready, justSettled, turnedReady))
	}
	if justSettled || statusChanged {
		c.judge.Record(statusRule, c.JudgeStatus(n, status))
	}
}

// healthFailure returns a failure on node n with problem as its description, or nil if problem is empty. To avoid
// duplicates, only the first such failure for each rule and node is reported in each run of the agent.
func (c *Checker) healthFailure(n *sim.Node, problem string) *invariant.Failure {
	if problem == "" {
		return nil
	}
	return &invariant.Failure{Node: n.Name(), Detail: problem, Cause: fmt.Sprint("life ", n.Life())}
}

// judgeReadiness checks that /readyz on node n is truthful. unreadyReason is the agent's reason for not being ready, or
// "" if the agent is ready. justSettled is true if the cluster has just settled. turnedReady is true if the agent has
// just become ready.
func (c *Checker) judgeReadiness(n *sim.Node, unreadyReason string, justSettled, turnedReady bool) invariant.Verdict {
	h := c.healthOf(n)
	quiet := n.Unquiet() == "" && n.Idle()
	why := ""
	switch {
	case unreadyReason != "" && (quiet || (justSettled && c.hasReceivedAll(n))) && !c.world.Options().PlainUplinks:
		why = "the agent has nothing left to do, and says that it is not ready: " + unreadyReason
	case unreadyReason != "":
		return invariant.NotJudged(invariant.Unsettled)
	case len(h.unsyncedKinds) > 0:
		why = "the agent says that it is ready, and has not received its list of kind " + h.unsyncedKinds[0]
	case n.Told().SwitchDown:
		why = "the agent says that it is ready, and has heard that Open vSwitch is down"
	case !n.Informed():
		return invariant.NotJudged(invariant.Unsettled)
	case !c.cluster.Trusted(n):
		if quiet && c.reachesItsPods(n) {
			c.cluster.Trust(n)
		}
		return invariant.NotJudged(invariant.TypedCommand)
	case !quiet || turnedReady || h.effectsAtLastTrial != n.Effects():
		h.effectsAtLastTrial = n.Effects()
		why = c.tryForwarding(n)
	}
	return invariant.Decide(c.healthFailure(n, why))
}

// hasReceivedAll reports whether node n has no fault and has received everything that its agent needs to become ready.
// Unlike sim.Node.Idle, it does not rely on the agent's own state. It returns false while the switch still has state
// that Antrea has installed, because the agent may then wait for an administrator.
func (c *Checker) hasReceivedAll(n *sim.Node) bool {
	ofAntrea := func(o datapath.Object) bool { return o.Kind() == datapath.KindRound }
	return n.Unquiet() == "" && len(c.healthOf(n).unsyncedKinds) == 0 && n.CaughtUp() && n.Informed() &&
		c.cluster.Trusted(n) && c.cluster.MembersSettled() && !slices.ContainsFunc(n.Switch().Dump(), ofAntrea)
}

// intactPodsOf returns the running Pods of node n in which the scenario has run no command, and whose Pod objects the
// node has received.
func (c *Checker) intactPodsOf(n *sim.Node) []*sim.Source {
	return slices.DeleteFunc(slices.Clone(c.cluster.Running()),
		func(p *sim.Source) bool { return p.Node != n || !c.cluster.Intact(p) })
}

// ping sends an echo request to the given Pod from the Pod's own node. No policy can deny such a request. If the Pod's
// address is from another IPAM plugin, the node may have no route to it, so ping sends nothing and returns false.
func (c *Checker) ping(p trials.Prober, pod *sim.Source) (trials.Observation, bool) {
	to := cmp.Or(pod.Addr(false), pod.Addr(true))
	if c.cluster.PodNetwork(to) == nil {
		return trials.Observation{}, false
	}
	return p.Send(trials.Ping(c.world.NodeSource(pod.Node), to))
}

// reachesItsPods reports whether node n can ping a random sample of its Pods, or has no Pods. It always returns false
// if the simulator uses a real Open vSwitch, because test connections cannot be sent then.
func (c *Checker) reachesItsPods(n *sim.Node) bool {
	pods := c.intactPodsOf(n)
	reached := c.world.CanPeek()
	if len(pods) == 0 {
		return reached
	}
	c.trials.Peek(readyRule, func(p trials.Prober) {
		for range readyTrials {
			o, sent := c.ping(p, pods[c.trials.Draw(len(pods))])
			reached = reached && (!sent || o.Result.Verdict == sim.OK)
		}
	})
	return reached
}

// tryForwarding tests a node that reports ready. It pings a sample of the node's Pods, and may also connect from these
// Pods to ClusterIPs. It describes a ping that is lost, or returns "".
func (c *Checker) tryForwarding(n *sim.Node) (problem string) {
	pods := c.intactPodsOf(n)
	if len(pods) == 0 {
		return ""
	}
	var targets []trials.Target
	if !c.cluster.Settled(n) && !c.healthOf(n).changePending { // on a settled node, invariant 5 tests Services
		targets = slices.DeleteFunc(c.trials.Targets(), func(t trials.Target) bool { return !t.Inner })
	}
	c.trials.Peek(readyRule, func(p trials.Prober) {
		for range readyTrials {
			pod := pods[c.trials.Draw(len(pods))]
			if o, sent := c.ping(p, pod); sent && o.Result.Verdict != sim.OK {
				problem = fmt.Sprintf("%sthe node does not reach its Pod %s (%s)", readyPrefix, pod.Pod, &o.Journey)
				return
			}
			if len(targets) > 0 {
				c.tryClusterIP(p, pod, targets[c.trials.Draw(len(targets))])
			}
		}
	})
	return problem
}

const readyPrefix = "the agent says that it is ready, but "

// tryClusterIP connects from a Pod to the target t, if the Pod's node must already serve t.
func (c *Checker) tryClusterIP(p trials.Prober, pod *sim.Source, t trials.Target) {
	verdict := invariant.NotJudged(invariant.Unsettled)
	if serves(pod.Node, t) {
		verdict = c.connections.TryClusterIP(forwardingCheck, p, pod, t, readyPrefix)
	}
	c.judge.Record(readyRule, verdict)
}

// serves reports whether node n has received a Service with the ClusterIP of the target t, and so must handle it.
func serves(n *sim.Node, t trials.Target) bool {
	for _, svc := range n.Told().Services {
		if slices.Contains(svc.Spec.ClusterIPs, t.At.Addr().String()) {
			return true
		}
	}
	return false
}

// JudgeStatus checks status, the result of CNI STATUS on node n, against the table in docs/reference/agent.md. A nil
// status means success.
func (c *Checker) JudgeStatus(n *sim.Node, status *boundary.CNIError) invariant.Verdict {
	h := c.healthOf(n)
	down := n.AgentRuns() && n.Told().SwitchDown
	overdue := down && n.Clock()-h.downSince >= statusGracePeriod
	hasPods := len(c.intactPodsOf(n)) > 0
	problem := ""
	switch {
	case status != nil && h.ready:
		problem = "CNI STATUS fails, though the agent says that it is ready: " + status.Msg
	case status != nil && n.AgentRuns() && n.Heard():
		problem = "CNI STATUS fails, though /livez succeeds: " + status.Msg
	case hasPods && !c.cluster.Trusted(n):
		// The ports of its Pods may have been removed by hand, or be Antrea's.
		return invariant.NotJudged(invariant.TypedCommand)
	case hasPods && status != nil && !overdue:
		problem = "CNI STATUS fails on a node with Pods, which would be evicted: " + status.Msg
	case hasPods && status == nil && overdue && h.wasReady:
		problem = fmt.Sprintf("CNI STATUS succeeds, though Open vSwitch has been down for %s", statusGracePeriod)
	case hasPods || status != nil:
	case n.HasPodPorts(): // While the first Pod starts or the last one stops, either row of the table may apply.
		return invariant.NotJudged(invariant.Unsettled)
	case !n.AgentRuns():
		problem = "CNI STATUS succeeds on a node without Pods, though the agent is down"
	case down:
		problem = "CNI STATUS succeeds on a node without Pods, though Open vSwitch is down"
	case slices.Contains(h.unsyncedKinds, boundary.KindPod):
		problem = "CNI STATUS succeeds on a node without Pods, though the agent has not received its list of Pods"
	case !n.Idle() && n.Informed() && c.cluster.Trusted(n) && !slices.ContainsFunc(n.Switch().Dump(), isFlow):
		problem = "CNI STATUS succeeds on a node without Pods, though its switch has no flows"
	}
	return invariant.Decide(c.healthFailure(n, problem))
}

func isFlow(o datapath.Object) bool { return o.Kind() == datapath.KindFlow }
