package kubelet

import (
	"maps"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// NodeGone forgets the sandboxes of a node that is down permanently. They get no CNI DEL.
func (k *Kubelet[N]) NodeGone(node string) { k.LoseSandboxes(node) }

// LoseSandboxes forgets the sandboxes of a node that is down, so that NodeUp sends no CNI DEL for them. A real runtime
// does that if it keeps its state in a directory that a reboot empties.
func (k *Kubelet[N]) LoseSandboxes(node string) {
	maps.DeleteFunc(k.sandboxesByID, func(_ string, s *Sandbox[N]) bool { return s.Node == node })
}

// NodeMoved updates the IPs of a node's hostNetwork Pods after the node's addresses have changed.
func (k *Kubelet[N]) NodeMoved(node string) {
	for _, key := range k.keys() {
		if r, object := k.pods[key], k.Pod(key); r.node == node && r.hostNet && object != nil {
			ips := k.shell.Addresses(node)
			// An error means that the Pod was deleted meanwhile.
			k.shell.API(func(c *kube.Cluster) { _ = c.SetPodIPs(object.Namespace, object.Name, ips) })
		}
	}
}

// Resync writes the IPs and readiness of Pods to the API again, after the API server was restored from a backup. It
// restarts a terminating Pod whose deletion the restore has undone, and skips Pods whose node is down. The caller must
// call Look for the Pods that the restore has created or deleted.
func (k *Kubelet[N]) Resync() {
	for _, key := range k.keys() {
		r, object := k.pods[key], k.Pod(key)
		if _, up, _ := k.shell.Node(r.node); !up || object == nil || object.UID != r.uid {
			continue
		}
		ready := !r.options.NotReady && (r.ports == nil || r.ports.gap == nil) && kube.LifeOf(object).NeverReady == ""
		switch s := k.SandboxOf(key); {
		case r.processes.terminating && object.DeletionTimestamp == nil:
			k.stop(r) // its containers are stopping, so it needs new ones
			k.Look(key)
		case r.hostNet:
			k.reportStatus(key, k.shell.Addresses(r.node), ready)
		case s != nil && s.Runs():
			k.reportStatus(key, s.Addresses(), ready)
		case object.Status.Phase == corev1.PodRunning:
			k.reportStatus(key, nil, false)
		}
	}
}
