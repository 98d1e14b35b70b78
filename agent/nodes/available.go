package nodes

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/status"
	"towtank/agent/unit"
)

// reasonNoRoute is the reason of the Node condition NetworkUnavailable while the cloud has no route to the node's Pods.
const reasonNoRoute = "NoRouteCreated"

// clearUnavailable registers a status writer that sets this Node's condition NetworkUnavailable to False once the
// node's network is set up. Cloud providers set the condition on new Nodes, and Calico sets it on shutdown. No Pod is
// scheduled while it is true.
//
// Without tunnels, Pods need the cloud's routes. A condition with the reason NoRouteCreated is then left for the cloud
// to clear.
func clearUnavailable(env *concern.Env, own *reads.Table[string, *corev1.Node]) {
	s := env.State
	want := func(node *corev1.Node) (*corev1.Node, func()) {
		i := slices.IndexFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeNetworkUnavailable && c.Status == corev1.ConditionTrue &&
				(c.Reason != reasonNoRoute || env.Cfg.HasTunnel())
		})
		if i < 0 || !s.View.Synced(state.Restored, state.OwnPorts) || !concern.Settled(env, unit.HostUnit) ||
			s.View.CutOff() {
			return nil, nil
		}
		node = node.DeepCopy()
		now := metav1.NewTime(env.Clock.Now())
		node.Status.Conditions[i] = corev1.NodeCondition{
			Type: corev1.NodeNetworkUnavailable, Status: corev1.ConditionFalse, Reason: "Towtank",
			Message: "The agent has set up the node's network", LastHeartbeatTime: now, LastTransitionTime: now,
		}
		return node, nil
	}
	status.NewWriter(env, status.Statuses[*corev1.Node]{Kind: boundary.KindNode, Objects: own, Want: want, Pause: true})
}
