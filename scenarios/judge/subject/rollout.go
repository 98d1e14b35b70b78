package subject

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/kube"
)

// RestartedAt is the annotation that kubectl rollout restart sets on a Pod template, and so on the new Pods.
const RestartedAt = "kubectl.kubernetes.io/restartedAt"

// UnfinishedRollout reports a Pod of a changed workload that is not ready yet.
func UnfinishedRollout(c *kube.Cluster, isSettled bool) (f Finding) {
	for _, o := range c.List(kube.KindPod) {
		pod := o.(*corev1.Pod)
		owner := metav1.GetControllerOfNoCopy(pod)
		if owner == nil || owner.Kind == string(kube.KindJob) || pod.DeletionTimestamp != nil || IsReady(pod) {
			continue
		}
		state := "not ready"
		if pod.Status.Phase == corev1.PodPending {
			state = "Pending"
		}
		if pod.Annotations[RestartedAt] != "" && pod.Status.Phase == corev1.PodPending && isSettled {
			return RestartStuck.Textf("the rollout is stuck, because Pod %s/%s is Pending", pod.Namespace, pod.Name)
		}
		workload, err := c.Get(kube.Kind(owner.Kind), pod.Namespace, owner.Name)
		if err == nil && workload.(metav1.Object).GetGeneration() > 1 {
			f = RolloutUnfinished.Textf("the rollout has not finished, because Pod %s/%s is %s", pod.Namespace, pod.Name,
				state)
		}
	}
	return f
}

// IsReady reports whether the Pod has the condition Ready.
func IsReady(pod *corev1.Pod) bool {
	return slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}
