// Package balancer models how a cloud's load balancer chooses the nodes to which it sends connections. It sends no
// packets: package lbstream collects what the nodes answer, and [Balancer.Decide] computes the targets from that.
//
//	"aws-nlb,unhealthy=3" ──ParseSpec──▶ Spec ──For(Service)──▶ Balancer ──Decide(answers of the nodes)──▶ Decision
package balancer

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// Check is the health check that a balancer sends to each node.
type Check struct {
	// Port is the port of the node that gets the check. NodePort stands for the node port that gets the traffic.
	Port uint16
	// HTTP is set if the check is GET /healthz, and passes only with the status 200. Otherwise it only connects.
	HTTP bool
	// Interval is the time between the starts of two checks, and Timeout is how long a check waits for an answer.
	Interval, Timeout time.Duration
	// Unhealthy is the number of failures in a row that remove a node. Healthy is the number of passes that accept it.
	Unhealthy, Healthy int
	// FailsFast is set if one refusal removes a node, so that Unhealthy counts only timeouts.
	FailsFast bool
}

// The values of Check.Port that have a meaning of their own.
const (
	NodePort = 0
	// ProxyPort is the health port of kube-proxy, or of the agent that replaces it.
	ProxyPort = 10256
)

// Balancer is the load balancer of one Service.
type Balancer struct {
	// Name is the name of its preset.
	Name string
	Check
	// FailsOpen is set if the balancer sends to all nodes when none is healthy. Otherwise it then drops connections.
	FailsOpen bool
	// CheckAnnotation is the key of the Service's annotation that has changed the port or the protocol of the check, or
	// "" if both are the provider's defaults.
	CheckAnnotation string
	// removesLeaving is set if its controller also removes the nodes that are not ready, or that an autoscaler removes.
	removesLeaving bool
}

// removalTaints mark the Nodes that the cluster autoscaler and Karpenter are about to remove.
var removalTaints = []string{"ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted"}

// Registers reports whether the balancer's controller lists the node as a target. A cordon makes no difference.
func (b Balancer) Registers(node *corev1.Node) bool {
	if _, isExcluded := node.Labels[corev1.LabelNodeExcludeBalancers]; isExcluded {
		return false
	}
	if !b.removesLeaving {
		return true
	}
	isRemoval := func(t corev1.Taint) bool { return slices.Contains(removalTaints, t.Key) }
	isReady := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	}
	return slices.ContainsFunc(node.Status.Conditions, isReady) && !slices.ContainsFunc(node.Spec.Taints, isRemoval)
}

// Notice returns the longest time for which a node still gets connections after its checks begin to have the given
// outcome, which is Refused or Silent.
func (c Check) Notice(o Outcome) time.Duration {
	switch {
	case o == Silent:
		return time.Duration(c.Unhealthy)*c.Interval + c.Timeout
	case c.FailsFast:
		return c.Interval
	}
	return time.Duration(c.Unhealthy) * c.Interval
}

// Acceptance returns the longest time that a node must pass its checks before it gets connections.
func (c Check) Acceptance() time.Duration { return time.Duration(c.Healthy) * c.Interval }

// Minimums are the settings of a workload with which a rollout behind a balancer loses no connection, in seconds.
type Minimums struct {
	// PreStop is how long a deleted Pod must keep serving.
	PreStop int `json:"preStopSeconds"`
	// GracePeriod is the minimum terminationGracePeriodSeconds. It leaves the server time to stop after PreStop.
	GracePeriod int `json:"terminationGracePeriodSeconds"`
	// MinReady is the minimum minReadySeconds, which keeps an old Pod until the balancer treats the new Pod's node
	// as healthy. It is 0 if the balancer accepts a node sooner than it can remove one. A drain ignores
	// minReadySeconds, so it needs a pause of this length instead.
	MinReady int `json:"minReadySeconds"`
}

// margin is the time that a real cluster may need until a node's health port reflects a change of a Pod.
const margin = 5 * time.Second

// Minimums returns what a workload needs behind a Service with externalTrafficPolicy Local.
func (c Check) Minimums() Minimums {
	seconds := func(d time.Duration) int { return int((max(d, 0) + time.Second - 1) / time.Second) }
	notice := c.Notice(Refused)
	earliestRemoval := notice - c.Interval
	return Minimums{
		PreStop:     seconds(notice + margin),
		GracePeriod: seconds(notice + 2*margin),
		MinReady:    seconds(c.Acceptance() + margin - earliestRemoval),
	}
}
