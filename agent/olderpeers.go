package agent

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/lib/lists"
)

// reportOlderPeers logs a message and records an Event on the Node if ev is a boundary.MembersEvent with an older peer
// that the previous event did not have. It must be called before ev is applied to the tables.
func (l *Loop) reportOlderPeers(ev any) {
	members, ok := ev.(boundary.MembersEvent)
	isNew := func(node string) bool { return !slices.Contains(l.env.Membership.Older, node) }
	if !ok || !slices.ContainsFunc(members.Older, isNew) {
		return
	}
	message := fmt.Sprintf("The agents of %s are older than 0.6.0, and cannot agree with this agent on the holders of "+
		"Egress and load-balancer IPs. This node takes no address from them. Roll back, and upgrade to 0.8.0 first.",
		lists.Summarize(members.Older))
	l.env.Log.Info(message)
	node := boundary.Ref{Kind: boundary.KindNode, Name: l.env.Cfg.NodeName}
	l.env.Cluster.Record(node, corev1.EventTypeWarning, "PeerTooOld", message)
}
