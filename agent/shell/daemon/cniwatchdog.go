package daemon

import (
	"context"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/shell"
)

// cniWatchdog detects a container runtime that looks for CNI plugins in the wrong directory. The Node is Ready in that
// case, and the only symptom that the agent sees is that Pods are pending while no CNI call arrives.
type cniWatchdog struct {
	mu sync.Mutex
	// pluginWorks is set by the first CNI call, or by a Pod that has an address from before the agent started.
	pluginWorks bool
	waitingPods map[string]bool // Pods without an address, by NAMESPACE/NAME
}

// observe is called with each event of the agent's loop. It tracks the pending Pods that have no IP address, until a
// CNI call or a Pod with an address shows that the CNI plugin works.
func (u *cniWatchdog) observe(ev any) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.pluginWorks {
		return
	}
	switch e := ev.(type) {
	case *boundary.CNIRequest:
		u.pluginWorks = true
	case boundary.ObjectEvent:
		if e.Kind != boundary.KindPod {
			return
		}
		delete(u.waitingPods, e.Key)
		switch pod, _ := e.Object.(*corev1.Pod); {
		case pod == nil || pod.Spec.HostNetwork:
		case pod.Status.PodIP != "":
			u.pluginWorks = true
		case pod.Status.Phase == corev1.PodPending:
			if u.waitingPods == nil {
				u.waitingPods = map[string]bool{}
			}
			u.waitingPods[e.Key] = true
		}
	}
}

// report records a Warning Event on the Node about once a minute, while Pods wait for an IP address and the container
// runtime has never called the CNI plugin. It returns when the plugin is known to work, or when ctx ends.
func (u *cniWatchdog) report(ctx context.Context, lacks *shell.Lacks) {
	for sleep(ctx, time.Minute) {
		u.mu.Lock()
		works := u.pluginWorks
		waiting := len(u.waitingPods)
		u.mu.Unlock()
		if works {
			lacks.Pass("CNIPluginNotCalled")
			return
		}
		if waiting > 0 {
			lacks.Say("CNIPluginNotCalled", "Pods are waiting, but the container runtime has not called towtank-cni. "+
				`If their Events say "failed to find plugin", set the chart value cni.binDir to the directory that `+
				"they name. For Debian's containerd, set cni.binDir=/usr/lib/cni.")
		}
	}
}
