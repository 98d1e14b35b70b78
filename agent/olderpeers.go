package agent

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/lib/lists"
)

// reportOlderPeers records a warning Event on the Node if ev is a boundary.MembersEvent with an older peer that the
// previous event did not have, and another Event when no older peer is left. It must be called before ev is applied to
// the tables.
func (l *Loop) reportOlderPeers(ev any) {
	members, ok := ev.(boundary.MembersEvent)
	if !ok {
		return
	}
	before := l.env.Membership.Older
	node := boundary.Ref{Kind: boundary.KindNode, Name: l.env.Cfg.NodeName}
	if len(before) > 0 && len(members.Older) == 0 {
		l.env.Cluster.Record(node, corev1.EventTypeNormal, "PeerTooOldResolved", "No agent older than 0.6.0 is left.")
	}
	isNew := func(peer string) bool { return !slices.Contains(before, peer) }
	if !slices.ContainsFunc(members.Older, isNew) {
		return
	}
	message := fmt.Sprintf("The agents of %s are older than 0.6.0, and cannot agree with this agent on the holders of "+
		"Egress and load-balancer IPs. This node takes no address from them. Roll back, and upgrade to 0.8.0 first.",
		lists.Summarize(members.Older))
	l.env.Log.Info(message)
	l.env.Cluster.Record(node, corev1.EventTypeWarning, "PeerTooOld", message)
}
