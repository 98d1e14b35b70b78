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

type name struct {
	kind kube.Kind
	key  string
}

func nameOf(kind kube.Kind, o metav1.Object) name {
	return name{kind, kube.Key(kind, o.GetNamespace(), o.GetName())}
}

// pair is an object of the API server and the tank's copy. The copy is the real one with those changes of the tank that
// are not written yet: their difference is what is to be pushed.
type pair struct {
	real object    // as the API server had it last; nil: it has none
	copy types.UID // of the tank's object that stands for real. One that the tank has made keeps its own.
	// creator has created real. Leave deletes what the simulator has created.
	creator party
	state   state
	waiting []news    // watch events that arrived during a write
	deleted types.UID // by the tank: news of it are old
	failure error     // of the last write
}

// news is a version of an object of the API server, or its last.
type news struct {
	object
	gone bool
}

func number(version string) uint64 {
	n, _ := strconv.ParseUint(version, 10, 64)
	return n
}

func versionOf(o metav1.Object) uint64 { return number(o.GetResourceVersion()) }

func (n *Nodes) pair(at name) *pair {
	if n.pairs[at] == nil {
		n.pairs[at] = &pair{}
	}
	return n.pairs[at]
}

// local returns the tank's object, nil if it has none.
func (n *Nodes) local(at name) object {
	namespace, objectName, namespaced := strings.Cut(at.key, "/")
	if !namespaced {
		namespace = ""
		objectName = at.key
	}
	o, _ := n.world.Kube.Get(at.kind, namespace, objectName)
	found, _ := o.(object)
	return found
}

// own has all pushed that the tank writes from now on, and its Nodes.
func (n *Nodes) own() {
	n.mu.Lock()
	defer n.mu.Unlock()
	kinds := n.kinds()
	if n.cluster == shared {
		kinds = slices.DeleteFunc(slices.Clone(kinds), func(k kube.Kind) bool { return slices.Contains(ofPlugin, k) })
	}
	n.world.Kube.AddObserver(func(e kube.Event) {
		if n.writer == simulator && slices.Contains(kinds, e.Kind) {
			n.written(name{e.Kind, e.Key})
		}
		if service, is := e.Object.(*corev1.Service); is && n.o.LoadBalancers && needsAddress(service) {
			n.unassigned++
		}
		if pod, is := e.Object.(*corev1.Pod); is && pod.Status.Phase == corev1.PodRunning {
			if runsOnce(pod) {
				n.started[e.Key] = true
			} else if strings.Contains(pod.Annotations["helm.sh/hook"], "test") {
				n.warn("Test Pod %s tests nothing: its command is not simulated.", e.Key)
			}
		}
		if pod, is := e.Object.(*corev1.Pod); is {
			n.noteReferences(e, pod)
		}
		select {
		case n.wake <- struct{}{}:
		default:
		}
		n.announce()
	})
	for _, node := range n.o.Nodes {
		n.written(name{kube.KindNode, node})
		n.pair(name{kube.KindNode, node}).creator = simulator // also if a tank that was killed has left it
	}
}

// announce wakes the callers of Manifests that wait for a change.
func (n *Nodes) announce() {
	if n.changed != nil {
		close(n.changed)
		n.changed = nil
	}
}

func (n *Nodes) written(at name) {
	p := n.pair(at)
	p.state = p.state.changed()
	n.writes++
	n.pushes.Add(at)
}

// takes reports whether an object is any of the tank's business.
func (n *Nodes) takes(o object) bool {
	switch o := o.(type) {
	case *corev1.Node:
		return n.world.Node(o.Name) != nil
	case *corev1.Pod:
		return o.Spec.NodeName == "" || n.world.Node(o.Spec.NodeName) != nil
	}
	return true
}

// schedules reports whether the tank's scheduler places a Pod: none that the API server has not admitted.
func (n *Nodes) schedules(pod *corev1.Pod) bool {
	p := n.pairs[nameOf(kube.KindPod, pod)]
	if p == nil || p.real == nil || p.copy != pod.UID || pod.Spec.SchedulerName != corev1.DefaultSchedulerName {
		return false
	}
	return !n.guest() || slices.ContainsFunc(pod.Spec.Tolerations, func(t corev1.Toleration) bool {
		return t.Key == simulatedLabel
	})
}

// heard takes what a watch has brought.
func (n *Nodes) heard(at name, x news) {
	p := n.pair(at)
	defer n.tidy(at)
	same := p.real != nil && p.real.GetUID() == x.GetUID()
	switch local := n.local(at); {
	case p.state.inFlight():
		p.waiting = append(p.waiting, x)
	case x.GetUID() == p.deleted:
		if x.gone {
			p.deleted = ""
		}
	case x.gone && same:
		p.real = nil
		if local != nil && local.GetUID() == p.copy {
			p.state = inSync
			n.put(at, nil)
		}
	case x.gone, p.real != nil && versionOf(x) <= versionOf(p.real):
	case same && (local == nil || local.GetUID() != p.copy):
		p.real = x.object // the tank has deleted it
	case same:
		n.take(at, p.real, x.object)
	case p.real == nil && local != nil && !at.kind.Namespaced():
		p.copy = local.GetUID() // both have had it from the start
		n.take(at, local, x.object)
	default:
		p.copy = x.GetUID()
		p.state = inSync
		p.creator = apiServer
		n.take(at, nil, x.object)
	}
}

// take makes an object the real one of its pair. What the tank's differs in from base stays in the copy.
func (n *Nodes) take(at name, base, real object) {
	p := n.pair(at)
	merged := real.DeepCopyObject().(object)
	p.real = real
	if p.state == unwritten {
		var err error
		if merged, err = rebase(at.kind, base, n.local(at), real); err != nil {
			n.warn("%s %s: %v", at.kind, at.key, err)
			return
		}
	}
	if pod, is := real.(*corev1.Pod); is && pod.Spec.NodeName != "" &&
		pod.Spec.NodeName != merged.(*corev1.Pod).Spec.NodeName { // another scheduler was first
		merged = pod.DeepCopy()
		p.state = inSync
		n.put(at, nil)
		n.world.Kube.Sync()
	}
	merged.SetUID(p.copy)
	if local := n.local(at); local != nil && local.GetUID() == p.copy && merged.GetDeletionTimestamp() == nil {
		// The API server's version with the deletion is still to come.
		merged.SetDeletionTimestamp(local.GetDeletionTimestamp())
		merged.SetDeletionGracePeriodSeconds(local.GetDeletionGracePeriodSeconds())
	}
	switch o := merged.(type) {
	case *corev1.Node:
		n.adopt(o)
		// Admission gives this taint to each new Node, and the controller manager would take it away.
		if slices.ContainsFunc(o.Spec.Taints, notReady) && n.world.Node(o.Name).Online() {
			o.Spec.Taints = slices.DeleteFunc(o.Spec.Taints, notReady)
			n.written(at)
		}
	case *discoveryv1.EndpointSlice:
		if at == apiSlice {
			n.leadToAPIServer(o)
		}
	}
	n.put(at, merged)
	if pod, is := merged.(*corev1.Pod); is && len(pod.Spec.ReadinessGates) > 0 && pod.Spec.NodeName != "" &&
		hasCondition(pod, corev1.ContainersReady) && n.world.Node(pod.Spec.NodeName).Online() {
		_ = n.world.Kube.SetPodReady(pod.Namespace, pod.Name, true) // a gate may have changed; the Pod was just stored
	}
	if pod, is := merged.(*corev1.Pod); is && pod.DeletionTimestamp != nil && kube.Lingers(pod) == 0 {
		n.world.Kube.Put(at.kind, at.key, nil) // its containers end at once, so its successor can have its name
	}
}

func notReady(t corev1.Taint) bool { return t.Key == corev1.TaintNodeNotReady }

func (n *Nodes) put(at name, o object) {
	n.writer = apiServer
	defer func() { n.writer = simulator }()
	n.world.Kube.Put(at.kind, at.key, o)
}

// tidy forgets a pair of which nothing is left.
func (n *Nodes) tidy(at name) {
	if p := n.pairs[at]; p.real == nil && p.state == inSync && p.deleted == "" {
		delete(n.pairs, at)
	}
}
