package kube

import (
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
)

// removeGracefully deletes object o, and gives a Pod time to stop:
//
//   - A running Pod whose containers take time to stop is only marked as terminating, and is returned. Its kubelet
//     removes it later.
//   - A Pod that is already being deleted gracefully is returned unchanged; see Terminates.
//   - Any other object is removed immediately, and the result is nil.
func (c *Cluster) removeGracefully(t *table, o object) *corev1.Pod {
	pod, isPod := o.(*corev1.Pod)
	if isPod && c.Terminates(pod) {
		return pod
	}
	if !isPod || pod.DeletionTimestamp != nil || pod.Status.Phase != corev1.PodRunning || Lingers(pod) == 0 {
		c.remove(t, o)
		return nil
	}
	terminating := *pod
	grace := ptr.Deref(pod.Spec.TerminationGracePeriodSeconds, corev1.DefaultTerminationGracePeriodSeconds)
	terminating.DeletionTimestamp = new(metav1.NewTime(c.now().Add(seconds(grace))))
	terminating.DeletionGracePeriodSeconds = &grace
	c.index.terminating[pod.UID] = true
	c.store(t, pod, &terminating)
	return &terminating
}

// Terminates reports whether the Pod is being deleted gracefully, in which case its kubelet must stop it and call
// RemovePod. If the Cluster mirrors a real cluster, that is true for every Pod with a deletion timestamp. In a
// simulated cluster, a Pod that was only marked by SetPodTerminating does not count, because the caller of that method
// removes the Pod.
func (c *Cluster) Terminates(pod *corev1.Pod) bool {
	return pod.DeletionTimestamp != nil && (c.following != nil || c.index.terminating[pod.UID])
}

// RemovePod deletes a Pod without a grace period.
func (c *Cluster) RemovePod(namespace, name string) error {
	defer c.finishWrite()
	t := c.tables[KindPod]
	pod, ok := t.objects[namespace+"/"+name]
	if !ok {
		return t.info.notFound(name)
	}
	c.remove(t, pod)
	return nil
}

// Exit describes how the processes of a Pod exited.
type Exit struct {
	Code int32
	// Restarts is set if the kubelet will restart the processes. Otherwise the Pod has succeeded or failed.
	Restarts bool
	// Overdue is set if the processes were killed because activeDeadlineSeconds expired.
	Overdue bool
}

// reasonDeadline is the status reason of a Pod or Job that exceeded activeDeadlineSeconds.
const reasonDeadline = "DeadlineExceeded"

// SetPodExited writes the status of a Pod whose processes have exited.
func (c *Cluster) SetPodExited(namespace, name string, exit Exit) error {
	defer c.finishWrite()
	return c.changePodStatus(namespace, name, func(p *corev1.Pod) {
		setPodCondition(p, corev1.ContainersReady, false, c.now())
		setPodCondition(p, corev1.PodReady, false, c.now())
		end := corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{
			ExitCode: exit.Code, Reason: "Completed", FinishedAt: c.now(),
		}}
		phase := corev1.PodSucceeded
		if exit.Code != 0 {
			end.Terminated.Reason = "Error"
			phase = corev1.PodFailed
		}
		if !exit.Restarts {
			p.Status.Phase = phase
		}
		if exit.Overdue {
			p.Status.Reason = reasonDeadline
		}
		count := restartCount(p)
		p.Status.ContainerStatuses = nil
		for _, container := range p.Spec.Containers {
			s := corev1.ContainerStatus{Name: container.Name, Image: container.Image, RestartCount: count, State: end}
			if exit.Restarts {
				s.LastTerminationState = end
				s.State = corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}}
			}
			p.Status.ContainerStatuses = append(p.Status.ContainerStatuses, s)
		}
	})
}

// SetPodRestarted writes the status of a Pod whose processes were started again after SetPodExited.
func (c *Cluster) SetPodRestarted(namespace, name string) error {
	defer c.finishWrite()
	return c.changePodStatus(namespace, name, func(p *corev1.Pod) {
		for i := range p.Status.ContainerStatuses {
			s := &p.Status.ContainerStatuses[i]
			s.RestartCount++
			s.State = corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: c.now()}}
		}
	})
}

func restartCount(pod *corev1.Pod) int32 {
	if len(pod.Status.ContainerStatuses) == 0 {
		return 0
	}
	return pod.Status.ContainerStatuses[0].RestartCount
}

// minReady returns for how long a workload's Pods must be ready before they count as available.
func minReady(w object) time.Duration {
	switch w := w.(type) {
	case *appsv1.Deployment:
		return seconds(int64(w.Spec.MinReadySeconds))
	case *appsv1.ReplicaSet:
		return seconds(int64(w.Spec.MinReadySeconds))
	case *appsv1.StatefulSet:
		return seconds(int64(w.Spec.MinReadySeconds))
	case *appsv1.DaemonSet:
		return seconds(int64(w.Spec.MinReadySeconds))
	}
	return 0
}

// isAvailable reports whether pod has been ready for at least minReady.
func (c *Cluster) isAvailable(pod *corev1.Pod, minReady time.Duration) bool {
	for i := range pod.Status.Conditions {
		if cond := &pod.Status.Conditions[i]; cond.Type == corev1.PodReady {
			return cond.Status == corev1.ConditionTrue &&
				(minReady == 0 || !c.cfg.Now().Before(cond.LastTransitionTime.Add(minReady)))
		}
	}
	return false
}

// AvailableAfter returns the minReadySeconds of the Pod's workload if the Pod is ready but not yet available. It
// returns 0 for any other Pod. The Cluster has no timers, so the kubelet must call Recount after the returned time.
func (c *Cluster) AvailableAfter(pod *corev1.Pod) time.Duration {
	ref := metav1.GetControllerOfNoCopy(pod)
	if ref == nil || !isReady(pod) {
		return 0
	}
	k, ok := c.workloadOf(pod, ref.UID)
	if !ok {
		return 0
	}
	if wait := minReady(c.tables[k.kind].objects[k.key]); !c.isAvailable(pod, wait) {
		return wait
	}
	return 0
}

// PodsOf returns the Pods of a workload, sorted by the length of their names and then by name. For example, web-9 comes
// before web-10.
func (c *Cluster) PodsOf(kind Kind, namespace, name string) []*corev1.Pod {
	t := c.tables[kind]
	if t == nil || t.objects[namespace+"/"+name] == nil {
		return nil
	}
	return c.podsOf(t.objects[namespace+"/"+name])
}

// Recount reruns the controller of the workload that owns the given Pod. The controller then notices if the Pod has
// become available.
func (c *Cluster) Recount(pod *corev1.Pod) {
	defer c.finishWrite()
	for _, ref := range pod.OwnerReferences {
		if k, ok := c.workloadOf(pod, ref.UID); ok {
			c.dirty.workloads[k] = struct{}{}
		}
	}
}
