package subject

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/kube"
)

// RestartedAt is the annotation that kubectl rollout restart sets on a Pod template, and so on the new Pods.
const RestartedAt = "kubectl.kubernetes.io/restartedAt"

// StuckRollout reports a Pending Pod of a workload that has changed. Unless the cluster has settled, only a Pod without
// a node counts, because the others may just be starting.
func StuckRollout(c *kube.Cluster, isSettled bool) (f Finding) {
	for _, o := range c.List(kube.KindPod) {
		pod := o.(*corev1.Pod)
		owner := metav1.GetControllerOfNoCopy(pod)
		if pod.Status.Phase != corev1.PodPending || owner == nil || (!isSettled && pod.Spec.NodeName != "") {
			continue
		}
		const text = "the rollout is stuck, because Pod %s/%s is Pending"
		if pod.Annotations[RestartedAt] != "" && isSettled {
			return RestartStuck.Textf(text, pod.Namespace, pod.Name)
		}
		workload, err := c.Get(kube.Kind(owner.Kind), pod.Namespace, owner.Name)
		if err == nil && workload.(metav1.Object).GetGeneration() > 1 {
			f = RolloutStuck.Textf(text, pod.Namespace, pod.Name)
		}
	}
	return f
}
