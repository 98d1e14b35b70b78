package pools

import (
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// podPollInterval is the time between two reads of a Pod whose node is out of service. Such Pods are few and
// short-lived, so polling them costs less than a watch of all Pods.
const podPollInterval = 10 * time.Second

// outOfService finds the containers that are gone because their node is out of service and their Pod was deleted. A
// Pod that still exists keeps its address, because Services and policies read that address from the Pod's status.
type outOfService struct {
	seams Seams
	wake  func()
	nodes map[string]bool
	// containers has an entry for each container on these nodes that has an address from an IPPool.
	containers map[v1beta1.PodOwner]containerState
}

// containerState is what the controller knows about a container on a node that is out of service.
type containerState int

const (
	lookupDue     containerState = iota
	lookupPending                // a read is in flight, or podPollInterval has not passed
	containerGone
)

// isOutOfService reports whether a Node has the taint out-of-service and is not Ready. Kubernetes deletes the Pods of a
// node by force under the same condition. The parameter o may be nil.
func isOutOfService(o runtime.Object) bool {
	node, _ := o.(*corev1.Node)
	isTaint := func(t corev1.Taint) bool { return t.Key == corev1.TaintNodeOutOfService }
	isReady := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	}
	return node != nil && slices.ContainsFunc(node.Spec.Taints, isTaint) &&
		!slices.ContainsFunc(node.Status.Conditions, isReady)
}

// nodeChanged records the event of a Node, and wakes the controller if the node has gone out of service.
func (s *outOfService) nodeChanged(e boundary.ObjectEvent) {
	switch {
	case !isOutOfService(e.Object):
		delete(s.nodes, e.Key)
	case !s.nodes[e.Key]:
		s.nodes[e.Key] = true
		s.wake()
	}
}

// isGone reports whether the API server has confirmed that the container o is gone.
func (s *outOfService) isGone(o *v1beta1.PodOwner) bool { return s.containers[*o] == containerGone }

// update makes s.containers match the statuses of the given pools, and starts the lookups that are due.
func (s *outOfService) update(pools map[string]*v1beta1.IPPool) {
	previous := s.containers
	s.containers = map[v1beta1.PodOwner]containerState{}
	for _, name := range slices.Sorted(maps.Keys(pools)) {
		for _, a := range pools[name].Status.IPAddresses {
			o := a.Owner.Pod
			if o == nil || !s.nodes[o.Node] || s.containers[*o] != lookupDue {
				continue
			}
			s.containers[*o] = previous[*o]
			if previous[*o] == lookupDue {
				s.lookUp(*o)
			}
		}
	}
}

// lookUp asks the API server whether the container o is gone. It also reads the Node, because the watch may have
// missed the node's return.
func (s *outOfService) lookUp(o v1beta1.PodOwner) {
	s.containers[o] = lookupPending
	finish := func(state containerState) {
		s.containers[o] = state
		s.wake()
	}
	retry := func(err error) {
		if err != nil {
			s.seams.Log.Error(err, "Failed to look up a Pod whose node is out of service", "node", o.Node)
		}
		s.seams.Clock.AfterFunc(podPollInterval, boundary.Background, func() { finish(lookupDue) })
	}
	s.seams.Cluster.Get(boundary.KindPod, o.Namespace, o.Name, func(found runtime.Object, err error) {
		pod, _ := found.(*corev1.Pod)
		hasLeft := apierrors.IsNotFound(err) || (err == nil && pod != nil && !mayRunOn(pod, o.Node))
		if !hasLeft {
			retry(err)
			return
		}
		s.seams.Cluster.Get(boundary.KindNode, "", o.Node, func(node runtime.Object, err error) {
			if err != nil || !isOutOfService(node) {
				retry(err)
				return
			}
			finish(containerGone)
		})
	})
}

// mayRunOn reports whether a Pod is bound to the named node and has not finished.
func mayRunOn(pod *corev1.Pod, node string) bool {
	return pod.Spec.NodeName == node && pod.Status.Phase != corev1.PodSucceeded && pod.Status.Phase != corev1.PodFailed
}
