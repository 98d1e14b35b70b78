package lbstream

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/outage"
	"towtank/scenarios/runner/balancer"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// Cause says why a balancer's clients lost connections.
type Cause int

// The causes of a Loss.
const (
	// PassesCheck means that a node lost connections, although it passed the health check.
	PassesCheck Cause = iota
	// PodStopped means that a node's last Pod stopped before the balancer removed the node.
	PodStopped
	// NodeFailed means that a node failed its connections and its health check at once, for another reason.
	NodeFailed
	// NotAccepted means that the balancer may have removed the old nodes before it accepted a new one.
	NotAccepted
	// PortsClosed means that the balancer may have removed all nodes, because their health ports were closed.
	PortsClosed
	// NoneHealthy means that no node was registered, or that none passed the health check.
	NoneHealthy
	// WrongCheck means that an annotation has changed the health check, which then does not show where the Pods are.
	WrongCheck
	// SharedNode means that a Pod served long enough, but that another Pod kept its node a target for longer.
	SharedNode
)

// Loss is a time during which connections may have been lost for one cause. Its Why states the cause.
type Loss struct {
	outage.Gap
	Cause Cause
	// Node is the node that lost the connections, or "" if the balancer had no healthy node.
	Node string
	// Pod is the deleted Pod that has caused the loss. For the causes PodStopped and NotAccepted, it is set only if a
	// setting of its workload is below balancer.Minimums. For SharedNode, it is always set. Stop describes how the
	// Pod's container stops, for PodStopped.
	Pod  *corev1.Pod
	Stop kube.Stop
	// Annotation is the key of the Service's annotation that may have caused the loss, or "".
	Annotation string
	// Remedy is a sentence without its full stop, which names the field to change. It may be empty.
	Remedy string
}

// String returns the cause and the remedy, without a final full stop.
func (l Loss) String() string {
	if l.Remedy == "" {
		return l.Why
	}
	return l.Why + ". " + l.Remedy
}

// StopField returns the field of the Pod's spec that made the Pod stop too soon, for the cause PodStopped.
func (l Loss) StopField() string { return (&kubelet.Gap{Kind: kubelet.Stopped, Stop: l.Stop}).Field() }

// propagationTime is how long a node may need until its health port reflects the end of a Pod.
const propagationTime = 2 * time.Second

// explainLoss explains a gap in the connections to the node with the index i.
func (e *evaluation) explainLoss(i int, gap outage.Gap) Loss {
	if !e.Targets[i].MayBeHealthy.Contains(gap.From) {
		loss := e.explainNoneHealthy(gap)
		loss.Why += ". Without a healthy node, it sends to all nodes"
		return loss
	}
	b := e.stream.cfg.Balancer
	loss := Loss{Gap: gap, Node: e.stream.nodes[i].name}
	outcome := e.failureAround(i, gap)
	stillSends := fmt.Sprintf("but %s sends to %s for up to %s", b.Name, loss.Node, b.Notice(outcome))
	deleted := e.lastDeletion(loss.Node, gap.From)
	isLocal := e.stream.cfg.Service.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
	switch {
	case outcome == balancer.Pass:
		loss.Cause = PassesCheck
		loss.Why = fmt.Sprintf("%s passed the health check of %s, but lost connections", loss.Node, b.Name)
		if gap.First.Gap != nil {
			loss.Why = gap.First.Gap.String()
		} else if isLocal && b.CheckAnnotation != "" && b.Port != balancer.NodePort {
			loss.blameAnnotation(b, "With Local, only an HTTP check of the healthCheckNodePort fails on a node without a Pod")
		}
	case deleted != nil && isLocal && b.Port == balancer.NodePort:
		loss.Cause = WrongCheck
		loss.Why = fmt.Sprintf("%s checks the traffic port, so it notices the end of the Pod on %s only when "+
			"connections fail, and sends to that node for up to %s more", b.Name, loss.Node, b.Notice(outcome))
		loss.blameAnnotation(b, "No preStop hook prevents that")
	case deleted != nil && isLocal && (outcome == balancer.Refused || !b.HTTP):
		e.explainStop(&loss, *deleted, stillSends)
	case outcome == balancer.Silent:
		loss.Cause = NodeFailed
		loss.Why = fmt.Sprintf("%s stopped answering, %s", loss.Node, stillSends)
		loss.Remedy = "Before a node stops, give it the label " + corev1.LabelNodeExcludeBalancers
	default:
		loss.Cause = NodeFailed
		loss.Why = fmt.Sprintf("%s stopped serving when its health check began to fail, %s", loss.Node, stillSends)
	}
	return loss
}

// blameAnnotation advises removing the annotation that has changed the check of b. why is a sentence without its full
// stop.
func (l *Loss) blameAnnotation(b balancer.Balancer, why string) {
	l.Annotation = b.CheckAnnotation
	l.Remedy = fmt.Sprintf("%s. Remove the Service's annotation %s", why, b.CheckAnnotation)
}

// explainStop completes a loss on a node that failed its health check after the deletion last.
func (e *evaluation) explainStop(loss *Loss, last deletion, stillSends string) {
	m := e.stream.cfg.Balancer.Minimums()
	own := last
	for _, d := range e.stream.deletions {
		isNamed := loss.First.Gap != nil && loss.First.Gap.Pod == d.pod.Namespace+"/"+d.pod.Name
		if isNamed && d.at <= loss.From {
			own = d
		}
	}
	served := (loss.From - own.at).Truncate(time.Second)
	loss.Cause = PodStopped
	loss.Stop = stopOf(own.pod, loss.First)
	loss.Why = fmt.Sprintf("the Pod on %s stopped after %s, %s", loss.Node, served, stillSends)
	switch {
	case loss.Stop.After < time.Duration(m.PreStop)*time.Second:
		loss.Pod = own.pod
		loss.Remedy = stopRemedy(*loss, m)
	case own.pod.UID != last.pod.UID:
		loss.Cause = SharedNode
		loss.Why += fmt.Sprintf(" after the deletion of its last Pod, which came %s later",
			(last.at - own.at).Truncate(time.Second))
		loss.Pod = own.pod
		loss.Remedy = SpreadAdvice
	}
}

// failureAround returns how the node with the index i failed its health check when the gap began, or just afterwards.
// It returns Pass if the node did not fail.
func (e *evaluation) failureAround(i int, gap outage.Gap) balancer.Outcome {
	view := e.views[i]
	outcome := view.OutcomeAt(gap.From)
	latest := min(gap.From+propagationTime, gap.To) + e.stream.checkEvery()
	for _, a := range view.Answers {
		if outcome == balancer.Pass && a.At > gap.From && a.At <= latest {
			outcome = a.Outcome
		}
	}
	return outcome
}

// memory returns for how long an event on a node can affect the state of the balancer.
func (e *evaluation) memory() time.Duration {
	b := e.stream.cfg.Balancer
	return max(b.Notice(balancer.Silent), b.Acceptance()) + propagationTime
}

// lastDeletion returns the last deletion of a Pod of the node that can have caused a loss at the time t, or nil. An
// empty name stands for any node.
func (e *evaluation) lastDeletion(node string, t time.Duration) *deletion {
	for _, d := range slices.Backward(e.stream.deletions) {
		if d.at <= t && d.at >= t-e.memory() && (node == "" || d.pod.Spec.NodeName == node) {
			return &d
		}
	}
	return nil
}

// stopOf returns the container of a deleted Pod whose end has caused the loss. Only the simulator names that container,
// so stopOf otherwise returns the container that stops first.
func stopOf(pod *corev1.Pod, lost sim.Result) kube.Stop {
	if lost.Gap != nil && lost.Gap.Kind == kubelet.Stopped {
		return lost.Gap.Stop
	}
	return slices.MinFunc(kube.StopsOf(pod), func(a, b kube.Stop) int { return cmp.Compare(a.After, b.After) })
}

func stopRemedy(loss Loss, m balancer.Minimums) string {
	if loss.Stop.Killed {
		return fmt.Sprintf("Set spec.terminationGracePeriodSeconds of the Pod to at least %d", m.GracePeriod)
	}
	return fmt.Sprintf("Let spec.%s of the Pod sleep for at least %d seconds, within its grace period",
		loss.StopField(), m.PreStop)
}

// explainNoneHealthy explains a gap that began while the balancer may have had no healthy node.
func (e *evaluation) explainNoneHealthy(gap outage.Gap) Loss {
	b := e.stream.cfg.Balancer
	// These name a node that is registered, one that also passes its checks, and one whose port was closed lately.
	var registered, passing, closed string
	var excluded []string // the nodes that pass their checks, but have the label
	for i, n := range e.stream.nodes {
		if !balancer.Spans(e.views[i].Registered).Contains(gap.From) {
			if e.stream.wasExcluded[n.name] && e.views[i].OutcomeAt(gap.From) == balancer.Pass {
				excluded = append(excluded, n.name)
			}
			continue
		}
		registered = n.name
		if e.views[i].OutcomeAt(gap.From) == balancer.Pass {
			passing = cmp.Or(passing, n.name)
		}
		if slices.ContainsFunc(n.checks, func(s Sample) bool {
			return s.Verdict == sim.Reject && s.At <= gap.From+e.stream.checkEvery() && s.At >= gap.From-e.memory()
		}) {
			closed = cmp.Or(closed, n.name)
		}
	}
	loss := Loss{Gap: gap, Cause: NoneHealthy}
	switch {
	case registered == "":
		loss.Why = b.Name + " has no node, because all are excluded from it"
	case passing == "" && len(excluded) > 0:
		loss.Why = fmt.Sprintf("the only nodes that pass the health check of %s have the label %s: %s",
			b.Name, corev1.LabelNodeExcludeBalancers, strings.Join(excluded, ", "))
		loss.Remedy = "Move a Pod to another node before you exclude these nodes"
	case closed != "" && b.ChecksOtherPort(e.stream.cfg.Service):
		loss.Cause = WrongCheck
		loss.Why = fmt.Sprintf("%s checks port %d of the nodes, but nothing listens there on %s", b.Name, b.Port, closed)
		loss.blameAnnotation(b, "The check goes to the node, and not to a Pod")
	case closed != "":
		loss.Cause = PortsClosed
		loss.Why = fmt.Sprintf("the health port of %s was closed, as it is while no agent runs, so %s may have "+
			"removed all nodes although they forward", closed, b.Name)
		if passing != "" {
			pause := b.Acceptance() + propagationTime
			loss.Remedy = fmt.Sprintf("Wait at least %s between two agents (minReadySeconds of the chart)", pause)
		}
	case passing != "":
		loss.Cause = NotAccepted
		loss.Why = fmt.Sprintf("%s needs up to %s to accept %s, and may have removed the other nodes before that",
			b.Name, b.Acceptance(), passing)
		minReady := b.Minimums().MinReady
		switch deleted := e.lastDeletion("", gap.From); {
		case deleted == nil || minReady == 0:
		case deleted.minReady < minReady:
			loss.Pod = deleted.pod
			loss.Remedy = fmt.Sprintf("Set spec.minReadySeconds of the workload to at least %d. %s", minReady,
				DrainAdvice(minReady))
		default:
			loss.Remedy = DrainAdvice(minReady)
		}
	default:
		loss.Why = "no node passed the health check of " + b.Name
	}
	return loss
}

// SpreadAdvice is the remedy for the cause SharedNode. It has no final full stop.
const SpreadAdvice = "Keep the Pods on different nodes, for example with a required podAntiAffinity"

// DrainAdvice says how to drain nodes behind a balancer that needs the given pause. It has no final full stop.
func DrainAdvice(pauseSeconds int) string {
	return fmt.Sprintf("A drain ignores minReadySeconds, so keep the Pods on different nodes, and drain the next node "+
		"only when the new Pods have been ready for %d seconds", pauseSeconds)
}
