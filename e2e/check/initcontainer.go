package check

import (
	"cmp"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// initFailure describes why an init container keeps the Pod from starting. It returns "" if none does. The chart
// makes the end of the container's log its termination message, whose last line is the error.
func initFailure(pod *corev1.Pod) string {
	for _, c := range pod.Status.InitContainerStatuses {
		if last := cmp.Or(c.State.Terminated, c.LastTerminationState.Terminated); last != nil && last.ExitCode != 0 {
			lines := strings.Split(strings.TrimSpace(last.Message), "\n")
			return fmt.Sprintf("its container %s failed: %s", c.Name, cmp.Or(lines[len(lines)-1], "see its log"))
		}
		if waiting := c.State.Waiting; waiting != nil && waiting.Message != "" { // for example, the image is missing
			return fmt.Sprintf("%s: %s", waiting.Reason, waiting.Message)
		}
	}
	return ""
}
