package check

import (
	"context"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/utils/ptr"
)

const (
	// controllerName is the name of the controller's Deployment and Lease.
	controllerName = "towtank-controller"
	controllerPods = "app.kubernetes.io/name=towtank,app.kubernetes.io/component=controller"
	// minLeaseWatch is how long the Lease must be seen without a renewal before the controller counts as missing.
	minLeaseWatch = 5 * time.Second
)

// controllerChecks returns a Check that passes if a controller renews its Lease within the given time. Watching a
// renewal needs no agreement between the clocks of this machine and of the cluster. A standby takes over from a dead
// leader within about 20 s.
func (c *cluster) controllerChecks(ctx context.Context, f *clusterState, limit time.Duration) []Check {
	if f.noAgent != nil {
		return nil // Towtank is not installed
	}
	namespace := f.agentOrAny("").Namespace
	began := time.Now()
	var firstRenewal *metav1.MicroTime
	leader := ""
	var firstReply, lastReply time.Time // of the replies that had the Lease, or said that there is none
	readErr := errTimeUp
	isRenewed := func(ctx context.Context) (bool, error) {
		lease, err := c.Kube.CoordinationV1().Leases(namespace).Get(ctx, controllerName, metav1.GetOptions{})
		if apierrors.IsForbidden(err) {
			return false, err
		}
		if err != nil && !apierrors.IsNotFound(err) {
			if explained := explainTimeout(ctx, err); !errors.Is(explained, errTimeUp) {
				readErr = explained
			}
			return false, nil
		}
		readErr = nil
		lastReply = time.Now()
		if firstReply.IsZero() {
			firstReply = lastReply
		}
		if err != nil {
			return false, nil
		}
		if firstRenewal == nil {
			firstRenewal = lease.Spec.RenewTime
		}
		leader = ptr.Deref(lease.Spec.HolderIdentity, "")
		return leader != "" && !lease.Spec.RenewTime.Equal(firstRenewal), nil
	}
	result := Check{What: "Controller", OK: true}
	switch err := wait.PollUntilContextTimeout(ctx, 250*time.Millisecond, limit, true, isRenewed); {
	case err == nil:
		result.To = leader + " leads"
	case apierrors.IsForbidden(err):
		result.Untested = true
		result.To = "its Lease was not read: " + err.Error()
	case lastReply.Sub(firstReply) < minLeaseWatch && readErr != nil:
		result.leaveUntested("its Lease was not read: %v", readErr)
	case lastReply.Sub(firstReply) < minLeaseWatch:
		result.leaveUntested("the time was up before it renewed its Lease (see --timeout)")
	default:
		result.OK = false
		result.Why = fmt.Sprintf("no controller has renewed the Lease %s/%s within %.0f s, so new Egresses and "+
			"Services get no address from a pool: %s", namespace, controllerName, time.Since(began).Seconds(),
			c.whyNoController(namespace))
	}
	return []Check{result}
}

// whyNoController explains from the controller's Pods why none of them leads.
func (c *cluster) whyNoController(namespace string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	pods, err := c.Kube.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{LabelSelector: controllerPods})
	if err != nil {
		return "see the Deployment " + controllerName
	}
	if len(pods.Items) == 0 {
		return "the Deployment " + controllerName + " has no Pod"
	}
	pod := &pods.Items[0]
	if why := startFailure(pod); why != "" {
		return fmt.Sprintf("Pod %s: %s", pod.Name, why)
	}
	for _, condition := range pod.Status.Conditions {
		if condition.Type == corev1.PodScheduled && condition.Status == corev1.ConditionFalse {
			return fmt.Sprintf("Pod %s is not scheduled: %s", pod.Name, condition.Message)
		}
	}
	return fmt.Sprintf("Pod %s: %s", pod.Name, whyNotStarted(pod, nil))
}
