package join

import (
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
)

// prepareForServer prepares an object o from the simulator for writing to the real API server. It adds the fields that
// real kubelets and controllers report but the simulated ones omit. It changes o in place, and returns o. serverVersion
// is the API server's current version of the object, or nil.
func (n *Nodes) prepareForServer(o, serverVersion object) object {
	switch o := o.(type) {
	case *corev1.Node:
		existing, _ := serverVersion.(*corev1.Node)
		n.prepareNodeForServer(o, existing)
	case *appsv1.Deployment:
		o.Status.Conditions = conditionsOf(o)
	case *appsv1.StatefulSet:
		if s := &o.Status; s.UpdatedReplicas == s.Replicas {
			s.CurrentReplicas = s.Replicas
		}
	case *corev1.Pod:
		if o.Status.Phase != corev1.PodPending && o.Status.StartTime != nil {
			setContainerStatuses(o)
		}
	}
	return o
}

func conditionsOf(d *appsv1.Deployment) []appsv1.DeploymentCondition {
	available := appsv1.DeploymentCondition{Type: appsv1.DeploymentAvailable, Status: corev1.ConditionTrue,
		Reason: "MinimumReplicasAvailable"}
	progressing := appsv1.DeploymentCondition{Type: appsv1.DeploymentProgressing, Status: corev1.ConditionTrue,
		Reason: "NewReplicaSetAvailable"}
	s, want := &d.Status, ptr.Deref(d.Spec.Replicas, 1)
	if s.AvailableReplicas < want {
		available.Status = corev1.ConditionFalse
		available.Reason = "MinimumReplicasUnavailable"
	}
	if s.AvailableReplicas < want || s.UpdatedReplicas < s.Replicas {
		progressing.Reason = "ReplicaSetUpdated"
	}
	return []appsv1.DeploymentCondition{available, progressing}
}

// setContainerStatuses fills in the container statuses and the Initialized condition of a Pod that has started.
func setContainerStatuses(pod *corev1.Pod) {
	ready := false
	initialized := false
	for _, c := range pod.Status.Conditions {
		ready = ready || (c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue)
		initialized = initialized || c.Type == corev1.PodInitialized
	}
	began := ptr.Deref(pod.Status.StartTime, pod.CreationTimestamp)
	if !initialized {
		pod.Status.Conditions = append(pod.Status.Conditions,
			corev1.PodCondition{Type: corev1.PodInitialized, Status: corev1.ConditionTrue, LastTransitionTime: began})
	}
	running := corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: began}}
	status := func(c corev1.Container, state corev1.ContainerState) corev1.ContainerStatus {
		return corev1.ContainerStatus{Name: c.Name, Image: c.Image, Ready: ready, Started: new(state.Running != nil),
			State: state}
	}
	known := pod.Status.ContainerStatuses // the simulated kubelet reports exits and restarts
	pod.Status.ContainerStatuses = nil
	pod.Status.InitContainerStatuses = nil
	for _, c := range pod.Spec.Containers {
		s := status(c, running)
		if i := slices.IndexFunc(known, func(s corev1.ContainerStatus) bool { return s.Name == c.Name }); i >= 0 {
			s = status(c, known[i].State)
			s.RestartCount = known[i].RestartCount
			s.LastTerminationState = known[i].LastTerminationState
		}
		pod.Status.ContainerStatuses = append(pod.Status.ContainerStatuses, s)
	}
	for _, c := range pod.Spec.InitContainers {
		state := running
		if c.RestartPolicy == nil || pod.Status.Phase != corev1.PodRunning {
			state = corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{Reason: "Completed",
				StartedAt: began, FinishedAt: began}}
		}
		pod.Status.InitContainerStatuses = append(pod.Status.InitContainerStatuses, status(c, state))
	}
}
