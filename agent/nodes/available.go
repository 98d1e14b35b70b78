package nodes

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
)

// noRoute is the reason of the condition NetworkUnavailable while a cloud has no route to a node's Pods.
const noRoute = "NoRouteCreated"

// Advance clears the condition NetworkUnavailable of this Node once its network is there. Clouds set it on new Nodes,
// and Calico when it ends; no Pod is scheduled while it is true. Without tunnels the cloud's routes are needed, so that
// is left to the cloud. Each further write waits longer: somebody may set it again and again.
func (n *Nodes) Advance() {
	node := n.env.ThisNode()
	if node == nil || n.clearing {
		return
	}
	i := slices.IndexFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeNetworkUnavailable && c.Status == corev1.ConditionTrue &&
			(c.Reason != noRoute || n.env.Cfg.HasTunnel())
	})
	if i < 0 || !pipeline.Ready(n.env.Tables) || !n.env.IsClean(tables.HostUnit) ||
		!n.env.Store.Realised(tables.HostUnit) || n.env.CutOff() {
		return
	}
	node = node.DeepCopy()
	now := metav1.NewTime(n.env.Clock.Now())
	node.Status.Conditions[i] = corev1.NodeCondition{
		Type: corev1.NodeNetworkUnavailable, Status: corev1.ConditionFalse, Reason: "Towtank",
		Message: "The agent has set up the node's network", LastHeartbeatTime: now, LastTransitionTime: now,
	}
	n.clearing = true
	n.env.Cluster.UpdateStatus(node, func(_ runtime.Object, err error) {
		class := boundary.Background
		if err != nil {
			class = boundary.Work
			n.env.Log.Error(err, "The Node's condition NetworkUnavailable was not cleared")
		}
		n.clearWait = boundary.Backoff(n.clearWait, err)
		n.env.Clock.AfterFunc(n.clearWait, class, func() {
			n.clearing = false
			n.env.Wake()
		})
	})
}
