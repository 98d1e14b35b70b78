package join

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

type object interface {
	runtime.Object
	metav1.Object
}

// objectID identifies an object by its kind and its key, which is "namespace/name", or "name" if it is cluster-scoped.
type objectID struct {
	kind kube.Kind
	key  string
}

func idOf(kind kube.Kind, o metav1.Object) objectID {
	return objectID{kind, kube.Key(kind, o.GetNamespace(), o.GetName())}
}

// objectPair links an object in the real API server with its copy in the simulator. The copy equals the real object
// plus the simulator's changes that are not written yet, so the difference between the two is the patch to push.
type objectPair struct {
	real    object    // the last known version in the API server; nil if there is none
	copyUID types.UID // the copy's UID, which differs from real's if the simulator created the object
	// creator is the side that created real. Leave deletes the objects that the simulator created.
	creator      actor
	state        syncState
	queuedEvents []watchEvent // watch events that arrived during a write
	deletedUID   types.UID    // a real object that the simulator deleted; its watch events are ignored
	lastErr      error        // of the last write
}

// watchEvent is a new version of an object in the real API server or, if deleted is set, its final version.
type watchEvent struct {
	object
	deleted bool
}

// pair returns the objectPair that links the real and the simulated version of the given object. It creates the pair if
// necessary.
func (n *Nodes) pair(id objectID) *objectPair {
	if n.pairs[id] == nil {
		n.pairs[id] = &objectPair{}
	}
	return n.pairs[id]
}

// local returns the simulator's copy of the given API object, or nil if there is none.
func (n *Nodes) local(id objectID) object {
	namespace, objectName, namespaced := strings.Cut(id.key, "/")
	if !namespaced {
		namespace = ""
		objectName = id.key
	}
	o, _ := n.world.Kube.Get(id.kind, namespace, objectName)
	found, _ := o.(object)
	return found
}

// observeSimulator subscribes to the changes in the simulated API server (sim/kube), so that the simulator's own writes
// are queued for the real API server. The subscription also notes Services that need a load balancer address, and Pods
// whose command must run or whose Secrets and ConfigMaps must be checked.
//
// Finally, observeSimulator queues the simulated Nodes for their first write.
func (n *Nodes) observeSimulator() {
	n.mu.Lock()
	defer n.mu.Unlock()
	kinds := n.kinds()
	if n.cluster == sharedCluster {
		isPluginKind := func(k kube.Kind) bool { return slices.Contains(pluginKinds, k) }
		kinds = slices.DeleteFunc(slices.Clone(kinds), isPluginKind)
	}
	n.world.Kube.AddObserver(func(e kube.Event) {
		if n.writer == simulator && slices.Contains(kinds, e.Kind) {
			n.enqueuePush(objectID{e.Kind, e.Key})
		}
		if service, is := e.Object.(*corev1.Service); is && n.options.LoadBalancers && needsAddress(service) {
			n.unassigned++
		}
		if pod, is := e.Object.(*corev1.Pod); is && pod.Status.Phase == corev1.PodRunning {
			if runsOnce(pod) {
				n.pendingCommands[e.Key] = true
			} else if strings.Contains(pod.Annotations["helm.sh/hook"], "test") {
				n.warn("Test Pod %s tests nothing: its command is not simulated.", e.Key)
			}
		}
		if pod, is := e.Object.(*corev1.Pod); is {
			n.trackReferences(e, pod)
		}
		select {
		case n.wake <- struct{}{}:
		default:
		}
		n.notifyChanged()
	})
	for _, node := range n.options.Nodes {
		n.enqueuePush(objectID{kube.KindNode, node})
		n.pair(objectID{kube.KindNode, node}).creator = simulator // even if a killed simulator left the Node behind
	}
}

// notifyChanged closes the channel that Manifests has returned, if any, to tell its receivers that the cluster has
// changed.
func (n *Nodes) notifyChanged() {
	if n.changed != nil {
		close(n.changed)
		n.changed = nil
	}
}

// enqueuePush records that the simulator has changed its copy of the API object with the given id. It queues the object
// to be written to the real API server.
func (n *Nodes) enqueuePush(id objectID) {
	p := n.pair(id)
	p.state = p.state.afterChange()
	n.writeCount++
	n.pushQueue.Add(id)
}

// shouldMirror reports whether an object of the real API server should be copied into the simulator. It returns false
// only for real Nodes and for the Pods bound to them.
func (n *Nodes) shouldMirror(o object) bool {
	switch o := o.(type) {
	case *corev1.Node:
		return n.world.Node(o.Name) != nil
	case *corev1.Pod:
		return o.Spec.NodeName == "" || n.world.Node(o.Spec.NodeName) != nil
	}
	return true
}

// shouldSchedule reports whether the simulator's scheduler should place pod. The real API server must have admitted the
// Pod, and the Pod must use the default scheduler. In a cluster with real workloads, it must also tolerate the taint of
// the simulated Nodes.
func (n *Nodes) shouldSchedule(pod *corev1.Pod) bool {
	p := n.pairs[idOf(kube.KindPod, pod)]
	if p == nil || p.real == nil || p.copyUID != pod.UID || pod.Spec.SchedulerName != corev1.DefaultSchedulerName {
		return false
	}
	return !n.requiresToleration() || slices.ContainsFunc(pod.Spec.Tolerations, func(t corev1.Toleration) bool {
		return t.Key == simulatedLabel
	})
}

// handleWatchEvent applies a watch event from the real API server to the simulator's copy of the object with the given
// id. It ignores outdated events. While that object is being written to the API server, it queues the event instead.
func (n *Nodes) handleWatchEvent(id objectID, event watchEvent) {
	p := n.pair(id)
	defer n.dropIfUnused(id)
	same := p.real != nil && p.real.GetUID() == event.GetUID()
	switch local := n.local(id); {
	case p.state.inFlight():
		p.queuedEvents = append(p.queuedEvents, event)
	case event.GetUID() == p.deletedUID:
		if event.deleted {
			p.deletedUID = ""
		}
	case event.deleted && same:
		p.real = nil
		if local != nil && local.GetUID() == p.copyUID {
			p.state = inSync
			n.storeLocal(id, nil)
		}
	case event.deleted, p.real != nil && boundary.VersionOf(event) <= boundary.VersionOf(p.real):
	case same && (local == nil || local.GetUID() != p.copyUID):
		p.real = event.object // the simulator has deleted its copy
	case same:
		n.mergeFromServer(id, p.real, event.object)
	case p.real == nil && local != nil && !id.kind.Namespaced():
		p.copyUID = local.GetUID() // the object exists on both sides from the start
		n.mergeFromServer(id, local, event.object)
	default:
		p.copyUID = event.GetUID()
		p.state = inSync
		p.creator = apiServer
		n.mergeFromServer(id, nil, event.object)
	}
}

// mergeFromServer updates the simulator's copy of an object to serverVersion, the latest version in the real API
// server. It also stores serverVersion in the object's objectPair.
//
// If the copy has changes that are not written to the API server yet, mergeFromServer reapplies them on top of
// serverVersion. It finds these changes by comparing the copy with baseVersion.
func (n *Nodes) mergeFromServer(id objectID, baseVersion, serverVersion object) {
	p := n.pair(id)
	merged := serverVersion.DeepCopyObject().(object)
	p.real = serverVersion
	if p.state == unwritten {
		var err error
		if merged, err = rebase(id.kind, baseVersion, n.local(id), serverVersion); err != nil {
			n.warn("%s %s: %v", id.kind, id.key, err)
			return
		}
	}
	if pod, is := serverVersion.(*corev1.Pod); is && pod.Spec.NodeName != "" &&
		pod.Spec.NodeName != merged.(*corev1.Pod).Spec.NodeName { // another scheduler bound it first
		merged = pod.DeepCopy()
		p.state = inSync
		n.storeLocal(id, nil)
		n.world.Kube.Sync()
	}
	merged.SetUID(p.copyUID)
	if local := n.local(id); local != nil && local.GetUID() == p.copyUID && merged.GetDeletionTimestamp() == nil {
		// Keep the local deletion: the API server's version that shows it has not arrived yet.
		merged.SetDeletionTimestamp(local.GetDeletionTimestamp())
		merged.SetDeletionGracePeriodSeconds(local.GetDeletionGracePeriodSeconds())
	}
	switch o := merged.(type) {
	case *corev1.Node:
		n.setSimulatedAddresses(o)
		// Admission adds this taint to each new Node. Remove it, as the controller manager would.
		if slices.ContainsFunc(o.Spec.Taints, isNotReadyTaint) && n.world.Node(o.Name).Online() {
			o.Spec.Taints = slices.DeleteFunc(o.Spec.Taints, isNotReadyTaint)
			n.enqueuePush(id)
		}
	case *discoveryv1.EndpointSlice:
		if id == apiSlice {
			n.setAPIServerEndpoint(o)
		}
	}
	n.storeLocal(id, merged)
	if pod, is := merged.(*corev1.Pod); is && len(pod.Spec.ReadinessGates) > 0 && pod.Spec.NodeName != "" &&
		hasCondition(pod, corev1.ContainersReady) && n.world.Node(pod.Spec.NodeName).Online() {
		// a readiness gate may have changed; the Pod exists
		_ = n.world.Kube.SetPodReady(pod.Namespace, pod.Name, true)
	}
	if pod, is := merged.(*corev1.Pod); is && pod.DeletionTimestamp != nil && kube.Lingers(pod) == 0 {
		n.world.Kube.Put(id.kind, id.key, nil) // its containers stop at once, which frees the name for a replacement
	}
}

func isNotReadyTaint(t corev1.Taint) bool { return t.Key == corev1.TaintNodeNotReady }

// storeLocal stores the object o in the simulator under the given id. If o is nil, it deletes the simulator's object
// with that id. The change is not written back to the real API server.
func (n *Nodes) storeLocal(id objectID, o object) {
	n.writer = apiServer
	defer func() { n.writer = simulator }()
	n.world.Kube.Put(id.kind, id.key, o)
}

// dropIfUnused deletes n.pairs[id] if the object with that id no longer exists in the real API server. It keeps the
// entry while a write is pending, or while the watch event for the simulator's own deletion of the object has not
// arrived.
func (n *Nodes) dropIfUnused(id objectID) {
	if p := n.pairs[id]; p.real == nil && p.state == inSync && p.deletedUID == "" {
		delete(n.pairs, id)
	}
}
