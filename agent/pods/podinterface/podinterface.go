// Package podinterface says which Pods should have an interface of Towtank, and names the Events about Pods that lack
// one. The agent, towtank check and towtank trace share it.
package podinterface

import (
	"time"

	corev1 "k8s.io/api/core/v1"
)

// Grace is how long a running Pod may lack its interface without an Event. The status of a Pod lags behind when its
// kubelet replaces the sandbox.
const Grace = 20 * time.Second

// The reasons of the Events of a Pod. The agent repeats Missing every minute, and records Resolved when the Pod has an
// interface again.
const (
	Missing  = "NoInterface"
	Resolved = Missing + "Resolved"
)

// Remedy tells the user how a Pod gets an interface.
const Remedy = "another network plugin has started it, or its link was deleted; recreate the Pod"

// IsExpected reports whether the status of the Pod says that it runs on the Pod network. A Pod that is being deleted
// loses its interface before its status changes.
func IsExpected(pod *corev1.Pod) bool {
	isRunning := pod.Status.Phase == corev1.PodRunning && pod.DeletionTimestamp == nil
	return isRunning && !pod.Spec.HostNetwork && pod.Status.PodIP != ""
}
