package join

import (
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"towtank/sim/kube"
)

type object interface {
	runtime.Object
	metav1.Object
}

type objectID struct {
	kind kube.Kind
	key  string
}

func idOf(kind kube.Kind, o metav1.Object) objectID {
	return objectID{kind, kube.Key(kind, o.GetNamespace(), o.GetName())}
}

// objectPair is an object of the API server and the tank's copy. The copy is the real one with those changes of the tank that
// are not written yet: their difference is what is to be pushed.
type objectPair struct {
	real    object    // as the API server had it last; nil: it has none
	copyUID types.UID // of the tank's object that stands for real. One that the tank has made keeps its own.
	// creator has created real. Leave deletes what the simulator has created.
	creator      actor
	state        syncState
	queuedEvents []watchEvent // watch events that arrived during a write
	deletedUID   types.UID    // by the tank: news of it are old
	lastErr      error        // of the last write
}

// watchEvent is a version of an object of the API server, or its last.
type watchEvent struct {
	object
	deleted bool
}

func parseVersion(version string) uint64 {
	n, _ := strconv.ParseUint(version, 10, 64)
	return n
}

func versionOf(o metav1.Object) uint64 { return parseVersion(o.GetResourceVersion()) }

func (n *Nodes) pair(id objectID) *objectPair {
	if n.pairs[id] == nil {
		n.pairs[id] = &objectPair{}
	}
	return n.pairs[id]
}

// local returns the tank's object, nil if it has none.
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

// observeSimulator has all pushed that the tank writes from now on, and its Nodes.
func (n *Nodes) observeSimulator() {
	n.mu.Lock()
	defer n.mu.Unlock()
	kinds := n.kinds()
	if n.cluster == sharedCluster {
		kinds = slices.DeleteFunc(slices.Clone(kinds), func(k kube.Kind) bool { return slices.Contains(pluginKinds, k) })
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
		n.pair(objectID{kube.KindNode, node}).creator = simulator // also if a tank that was killed has left it
	}
}

// notifyChanged wakes the callers of Manifests that wait for a change.
func (n *Nodes) notifyChanged() {
	if n.changed != nil {
		close(n.changed)
		n.changed = nil
	}
}

func (n *Nodes) enqueuePush(id objectID) {
	p := n.pair(id)
	p.state = p.state.afterChange()
	n.writeCount++
	n.pushQueue.Add(id)
}

// shouldMirror reports whether an object is any of the tank's business.
func (n *Nodes) shouldMirror(o object) bool {
	switch o := o.(type) {
	case *corev1.Node:
		return n.world.Node(o.Name) != nil
	case *corev1.Pod:
		return o.Spec.NodeName == "" || n.world.Node(o.Spec.NodeName) != nil
	}
	return true
}

// shouldSchedule reports whether the tank's scheduler places a Pod: none that the API server has not admitted.
func (n *Nodes) shouldSchedule(pod *corev1.Pod) bool {
	p := n.pairs[idOf(kube.KindPod, pod)]
	if p == nil || p.real == nil || p.copyUID != pod.UID || pod.Spec.SchedulerName != corev1.DefaultSchedulerName {
		return false
	}
	return !n.requiresToleration() || slices.ContainsFunc(pod.Spec.Tolerations, func(t corev1.Toleration) bool {
		return t.Key == simulatedLabel
	})
}

// handleWatchEvent takes what a watch has brought.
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
	case event.deleted, p.real != nil && versionOf(event) <= versionOf(p.real):
	case same && (local == nil || local.GetUID() != p.copyUID):
		p.real = event.object // the tank has deleted it
	case same:
		n.mergeFromServer(id, p.real, event.object)
	case p.real == nil && local != nil && !id.kind.Namespaced():
		p.copyUID = local.GetUID() // both have had it from the start
		n.mergeFromServer(id, local, event.object)
	default:
		p.copyUID = event.GetUID()
		p.state = inSync
		p.creator = apiServer
		n.mergeFromServer(id, nil, event.object)
	}
}

// mergeFromServer makes an object the real one of its pair. What the tank's differs in from base stays in the copy.
func (n *Nodes) mergeFromServer(id objectID, base, real object) {
	p := n.pair(id)
	merged := real.DeepCopyObject().(object)
	p.real = real
	if p.state == unwritten {
		var err error
		if merged, err = rebase(id.kind, base, n.local(id), real); err != nil {
			n.warn("%s %s: %v", id.kind, id.key, err)
			return
		}
	}
	if pod, is := real.(*corev1.Pod); is && pod.Spec.NodeName != "" &&
		pod.Spec.NodeName != merged.(*corev1.Pod).Spec.NodeName { // another scheduler was first
		merged = pod.DeepCopy()
		p.state = inSync
		n.storeLocal(id, nil)
		n.world.Kube.Sync()
	}
	merged.SetUID(p.copyUID)
	if local := n.local(id); local != nil && local.GetUID() == p.copyUID && merged.GetDeletionTimestamp() == nil {
		// The API server's version with the deletion is still to come.
		merged.SetDeletionTimestamp(local.GetDeletionTimestamp())
		merged.SetDeletionGracePeriodSeconds(local.GetDeletionGracePeriodSeconds())
	}
	switch o := merged.(type) {
	case *corev1.Node:
		n.setSimulatedAddresses(o)
		// Admission gives this taint to each new Node, and the controller manager would take it away.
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
		_ = n.world.Kube.SetPodReady(pod.Namespace, pod.Name, true) // a gate may have changed; the Pod was just stored
	}
	if pod, is := merged.(*corev1.Pod); is && pod.DeletionTimestamp != nil && kube.Lingers(pod) == 0 {
		n.world.Kube.Put(id.kind, id.key, nil) // its containers end at once, so its successor can have its name
	}
}

func isNotReadyTaint(t corev1.Taint) bool { return t.Key == corev1.TaintNodeNotReady }

func (n *Nodes) storeLocal(id objectID, o object) {
	n.writer = apiServer
	defer func() { n.writer = simulator }()
	n.world.Kube.Put(id.kind, id.key, o)
}

// dropIfUnused forgets a pair of which nothing is left.
func (n *Nodes) dropIfUnused(id objectID) {
	if p := n.pairs[id]; p.real == nil && p.state == inSync && p.deletedUID == "" {
		delete(n.pairs, id)
	}
}
