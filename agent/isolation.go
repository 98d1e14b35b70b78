package agent

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
)

// reportIsolation logs a message and records an Event on the Node if ev is a boundary.MembersEvent that begins or ends
// this node's isolation. It does not report the end if the event omits this node from Alive. It must be called before
// ev is applied to the tables.
//
// An isolated node can rarely reach the API server, and the recorder gives up after about two minutes. The Event at the
// end may therefore be the only one that arrives.
func (l *Loop) reportIsolation(ev any) {
	members, ok := ev.(boundary.MembersEvent)
	if !ok || members.Isolated == l.env.Membership.Isolated {
		return
	}
	node := boundary.Ref{Kind: boundary.KindNode, Name: l.env.Cfg.NodeName}
	switch {
	case members.Isolated:
		const message = "The node has lost contact with other nodes, and reaches no router or external API server. " +
			"It keeps its Egress and load-balancer IPs, but takes over no others."
		l.env.Log.Info(message)
		l.env.Cluster.Record(node, corev1.EventTypeWarning, "NodeIsolated", message)
	case slices.Contains(members.Alive, node.Name): // the event from Leaving does not mean that the network is back
		const message = "The node was isolated from the network, and can take over Egress and load-balancer IPs again."
		l.env.Log.Info(message)
		l.env.Cluster.Record(node, corev1.EventTypeNormal, "NodeReconnected", message)
	}
}
