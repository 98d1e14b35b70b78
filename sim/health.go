package sim

import (
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/sim/ovs"
)

// This file queries an agent's health and diagnostics. The queries do not affect the run.

// Unready returns the reason with which /readyz of the node's agent fails, or "" if it succeeds.
func (n *Node) Unready() string {
	if !n.AgentRuns() || n.agent.loop == nil {
		return "the agent does not run"
	}
	return loopOf(n.agent).Unready()
}

// Status returns the error with which CNI STATUS would fail now, or nil.
func (n *Node) Status() *boundary.CNIError {
	err := &boundary.CNIError{Code: boundary.CNITryAgainLater, Msg: "the agent does not answer"}
	if n.AgentRuns() && n.agent.loop != nil {
		reply := func(r boundary.CNIReply) { err = r.Err }
		loopOf(n.agent).Handle(&boundary.CNIRequest{Verb: boundary.CNIStatus, Reply: reply})
	}
	return n.pluginStatus(err)
}

// pluginStatus converts the agent's reply to STATUS into the CNI plugin's result. The plugin ignores an unavailable
// agent if the node has Pods.
func (n *Node) pluginStatus(err *boundary.CNIError) *boundary.CNIError {
	unavailable := err != nil && (err.Code == boundary.CNITryAgainLater || err.Code == boundary.CNIPluginNotAvailable)
	if unavailable && n.HasPodPorts() {
		return nil
	}
	return err
}

// HasPodPorts reports whether the node's bridge has a port that an agent has added for a container.
func (n *Node) HasPodPorts() bool {
	return slices.ContainsFunc(n.sw.Ports(), func(p *ovs.PortState) bool {
		return p.Port != nil && p.Port.ExternalID("towtank-container-id") != ""
	})
}

// Explanation is an agent's explanation of a connection that its policies dropped, as GET /drops returns it.
type Explanation struct {
	FromPod, ToPod string
	Policies       []string // each with its kind: "NetworkPolicy shop/db"
	Why            string
	Name           string // the domain name for which the client has received the address
}

// Explain asks the node's agent why it has dropped a probe. It returns false if the agent gives no explanation.
func (n *Node) Explain(r Result) (Explanation, bool) {
	if r.report == nil || !n.AgentRuns() || n.agent.loop == nil {
		return Explanation{}, false
	}
	drop, _ := pipeline.Denied(r.report)
	reason, ok := loopOf(n.agent).ExplainDrop(drop)
	return Explanation{FromPod: reason.From, ToPod: reason.To, Policies: reason.Policies, Why: reason.Why,
		Name: reason.Name}, ok
}

// Informed reports whether the node's agent has received all pending events from its switch and its kernel.
func (n *Node) Informed() bool { return n.agent != nil && n.agent.pendingEvents == 0 }

// Clock returns the time of the node's own clock, counted from the beginning of the world.
func (n *Node) Clock() time.Duration { return n.world.Now() + time.Duration(n.skew) }

// Commands returns the number of calls of World.Exec and World.FillConntrack for the node.
func (n *Node) Commands() int { return n.commands }

// Tampered reports whether World.ExecPod has run a command in a Pod with this namespace/name.
func (w *World) Tampered(pod string) bool { return slices.Contains(w.tampered, pod) }
