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

// pluginStatus converts err, the agent's reply to CNI STATUS, into the CNI plugin's result. If the agent is unavailable
// but the node has Pods, the plugin reports success.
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

// Explain returns the reason that the node's agent gives for a policy drop. r is the result of the dropped probe.
// Explain returns false if no policy has dropped the probe, or if the agent is not running or has no explanation.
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

// Clock returns the time that the node's agent sees, as a duration since the world began. It is World.Now plus the skew
// from World.SetSkew.
func (n *Node) Clock() time.Duration { return n.world.Now() + time.Duration(n.skew) }

// Commands returns how many times World.Exec and World.FillConntrack have been called for the node while it was powered
// on.
func (n *Node) Commands() int { return n.commands }

// Tampered reports whether World.ExecPod has run a command in a Pod with this namespace/name.
func (w *World) Tampered(pod string) bool { return slices.Contains(w.tampered, pod) }
