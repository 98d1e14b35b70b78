package addresses

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

// shutdownDeadline is how long a holder that has announced its shutdown may keep an address in a healthy cluster.
const shutdownDeadline = 5 * time.Second

// CheckShutdowns checks that a node has given up its addresses once it has been shutting down for shutdownDeadline.
// Such a node is gone within seconds, so the check cannot wait until the cluster has settled.
func (l *Liveness) CheckShutdowns() {
	if !l.isShutdownOverdue() {
		return
	}
	c := l.cluster
	s := snapshot{cluster: c, judge: l.judge, lag: l.Lag(), view: c.View(l.world.Nodes()[0]), holders: Holders(c)}
	s.places = s.view.Schedule()
	s.checkCordoned()
}

// isShutdownOverdue reports whether a Node is shutting down, and nothing else has happened that could delay a move.
func (l *Liveness) isShutdownOverdue() bool {
	c := l.cluster
	if l.placementUnchangedFor() < shutdownDeadline {
		return false
	}
	isLeaving := func(o runtime.Object) bool { return isShuttingDown(o.(*corev1.Node)) }
	if !slices.ContainsFunc(invariant.List(c, kube.KindNode), isLeaving) {
		return false
	}
	hadNoFault := c.FaultsUnchangedFor() >= l.world.Now()-time.Second
	isUnquiet := func(n *sim.Node) bool { return n.Unquiet() != "" }
	return (hadNoFault || c.MembersSettled()) && !slices.ContainsFunc(l.world.Nodes(), isUnquiet)
}
