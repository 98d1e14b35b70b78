package check

import (
	"cmp"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// startFailure describes why a container of the Pod keeps failing. It returns "" if none does.
func startFailure(pod *corev1.Pod) string {
	for _, c := range pod.Status.InitContainerStatuses {
		if why := lastError(c); why != "" {
			return why
		}
		if waiting := c.State.Waiting; waiting != nil && waiting.Message != "" { // for example, the image is missing
			return fmt.Sprintf("%s: %s", waiting.Reason, waiting.Message)
		}
	}
	for _, c := range pod.Status.ContainerStatuses {
		if why := lastError(c); why != "" && c.State.Running == nil {
			return why
		}
	}
	return ""
}

// lastError returns the error with which the container has last exited, or "". The chart makes the end of the
// container's log its termination message, whose last line is the error.
func lastError(c corev1.ContainerStatus) string {
	last := cmp.Or(c.State.Terminated, c.LastTerminationState.Terminated)
	if last == nil || last.ExitCode == 0 {
		return ""
	}
	lines := strings.Split(strings.TrimSpace(last.Message), "\n")
	why := cmp.Or(lines[len(lines)-1], "see its log")
	if last.Reason == "OOMKilled" { // the log says nothing about it
		why = last.Reason
	}
	return fmt.Sprintf("its container %s failed: %s", c.Name, why)
}
