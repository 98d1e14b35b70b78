package node

import (
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
)

var acceptsPodsRule = invariant.NewRule(19, "accepts-pods",
	"While a fault lasts on another node, a healthy node is ready and accepts new Pods.")

// CheckHealthyNodes checks that no healthy node waits for a node with a fault. Call it only after the deadline for
// working around the fault. It skips a node that was taken over from Antrea, which may wait for an administrator.
func (c *Checker) CheckHealthyNodes() {
	for _, n := range c.cluster.HealthyNodes() {
		c.judge.Record(acceptsPodsRule, c.judgeHealthyNode(n))
	}
}

func (c *Checker) judgeHealthyNode(n *sim.Node) invariant.Verdict {
	if c.world.Options().PlainUplinks {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	if n.TakenOver() || c.cluster.MayBackOff(n) || n.Told().Nodes[n.Name()] == nil {
		return invariant.NotJudged(invariant.Unsettled)
	}
	problem := ""
	if reason := n.Unready(); reason != "" {
		problem = "it has no fault, but its agent is not ready: " + reason
	} else if status := n.Status(); status != nil {
		problem = "it has no fault, but CNI STATUS fails: " + status.Msg
	}
	return invariant.Decide(c.healthFailure(n, problem))
}
