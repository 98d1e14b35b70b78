package kube

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// set is a set of object keys. Use the method sorted to iterate wherever the order can matter.
type set map[string]struct{}

// sets maps names to sets of object keys. A name is removed when its set becomes empty.
type sets map[string]set

func (s sets) add(name, key string) {
	if s[name] == nil {
		s[name] = make(set)
	}
	s[name][key] = struct{}{}
}

func (s sets) remove(name, key string) {
	delete(s[name], key)
	if len(s[name]) == 0 {
		delete(s, name)
	}
}

func (s set) sorted() []string { return slices.SortedFunc(maps.Keys(s), compareKeys) }

// index holds secondary indexes and controller state, so that most writes need not scan all objects of the cluster.
type index struct {
	// podsByLabel indexes Pods by namespace/label=value, and podsByNode by node name.
	podsByLabel, podsByNode sets
	// servicesByLabel indexes Services by the first label of their selector; see firstLabel.
	servicesByLabel sets
	// slicesByService indexes EndpointSlices by the namespace/name of their Service.
	slicesByService sets
	// owned maps the UID of an owner to its dependents.
	owned map[types.UID]map[objectKey]struct{}
	// replicasPerNode counts Pods by the UID of their controller, and then by node name.
	replicasPerNode map[types.UID]map[string]int
	// daemonSets holds all DaemonSets, unboundPods the Pods without a node, and podsWithAffinity the Pods with a
	// required podAffinity or podAntiAffinity.
	daemonSets, unboundPods, podsWithAffinity set
	// steady holds, by UID, the workloads that have exactly the Pods that they need.
	steady map[types.UID]*steadyState
	// rolloutTemplates holds, by workload UID, the template for new Pods while a pause or a partition holds back the
	// newest template.
	rolloutTemplates map[types.UID]*corev1.PodTemplateSpec
	// terminating holds the UIDs of the Pods that were deleted with a grace period.
	terminating           map[types.UID]bool
	terminatingNamespaces set
	// sliceCaches holds, by Service key, the result of the last sync of each Service with more slices than IP families.
	sliceCaches map[string]*sliceCache
}

type objectKey struct {
	kind Kind
	key  string
}

func newIndex() index {
	return index{
		podsByLabel: make(sets), podsByNode: make(sets), servicesByLabel: make(sets), slicesByService: make(sets),
		owned: make(map[types.UID]map[objectKey]struct{}), replicasPerNode: make(map[types.UID]map[string]int),
		daemonSets:  make(set),
		unboundPods: make(set), podsWithAffinity: make(set), steady: make(map[types.UID]*steadyState),
		rolloutTemplates: make(map[types.UID]*corev1.PodTemplateSpec), terminating: make(map[types.UID]bool),
		sliceCaches: make(map[string]*sliceCache), terminatingNamespaces: make(set),
	}
}

// workQueue holds the objects that the controllers must reconcile.
type workQueue struct {
	services, endpoints set                    // keys of Services, for slices and for mirroring
	workloads           map[objectKey]struct{} // Deployments, ReplicaSets, StatefulSets, DaemonSets, Jobs
	orphans             map[objectKey]struct{} // objects whose owner is gone
	schedule            bool                   // the scheduler must run
}

func newWorkQueue() workQueue {
	return workQueue{
		services: make(set), endpoints: make(set),
		workloads: make(map[objectKey]struct{}), orphans: make(map[objectKey]struct{}),
	}
}

// eachLabel calls f once for each label, with a string of the form "namespace/label=value".
func eachLabel(namespace string, labels map[string]string, f func(label string)) {
	//determinism:ignore f adds to an index, or takes from it
	for k, v := range labels {
		f(namespace + "/" + k + "=" + v)
	}
}

// firstLabel returns the index key for a non-empty selector: its alphabetically first label, as namespace/label=value.
func firstLabel(namespace string, selector map[string]string) string {
	k := slices.Sorted(maps.Keys(selector))[0]
	return namespace + "/" + k + "=" + selector[k]
}

// updateIndexes updates the indexes after object o was written, and queues the objects that depend on o for their
// controllers. prev is the previous version of o, or nil for an addition. For a deletion, prev and o are both the
// deleted object.
func (c *Cluster) updateIndexes(kind Kind, typ EventType, key string, prev, o object) {
	c.indexOwners(kind, typ, key, prev, o)
	gone := typ == Deleted
	switch kind {
	case KindPod:
		oldPod, _ := prev.(*corev1.Pod)
		c.indexPod(key, oldPod, o.(*corev1.Pod), gone)
	case KindService:
		if s, ok := prev.(*corev1.Service); ok && len(s.Spec.Selector) > 0 {
			c.index.servicesByLabel.remove(firstLabel(s.Namespace, s.Spec.Selector), key)
		}
		if s := o.(*corev1.Service); !gone && len(s.Spec.Selector) > 0 {
			c.index.servicesByLabel.add(firstLabel(s.Namespace, s.Spec.Selector), key)
		}
		delete(c.index.sliceCaches, key)
		c.dirty.services[key] = struct{}{}
		c.dirty.endpoints[key] = struct{}{}
	case KindEndpoints:
		c.dirty.endpoints[key] = struct{}{}
	case KindEndpointSlice:
		if prev != nil && !gone &&
			prev.GetLabels()[discoveryv1.LabelServiceName] == o.GetLabels()[discoveryv1.LabelServiceName] {
			return
		}
		if prev != nil {
			c.index.slicesByService.remove(prev.GetNamespace()+"/"+prev.GetLabels()[discoveryv1.LabelServiceName], key)
		}
		if !gone {
			c.index.slicesByService.add(o.GetNamespace()+"/"+o.GetLabels()[discoveryv1.LabelServiceName], key)
		}
	case KindNamespace:
		c.indexNamespace(o.(*corev1.Namespace), gone)
	case KindNode:
		oldNode, _ := prev.(*corev1.Node)
		c.indexNode(oldNode, o.(*corev1.Node), gone)
	case KindDeployment, KindReplicaSet, KindStatefulSet, KindDaemonSet, KindJob:
		if !gone {
			c.dirty.workloads[objectKey{kind, key}] = struct{}{}
		}
		if gone {
			delete(c.index.steady, o.GetUID())
			delete(c.index.rolloutTemplates, o.GetUID())
		}
		if kind == KindDaemonSet {
			c.index.daemonSets[key] = struct{}{}
			if gone {
				delete(c.index.daemonSets, key)
			}
		}
	}
}

// indexOwners updates the index of owner references after object o was written. prev is the previous version of o, or
// nil. The workloads that owned prev are queued for reconciliation. If o was deleted, its dependents are queued for
// garbage collection.
func (c *Cluster) indexOwners(kind Kind, typ EventType, key string, prev, o object) {
	k := objectKey{kind, key}
	each := func(refs []metav1.OwnerReference, f func(uid types.UID)) {
		for i := range refs {
			f(refs[i].UID)
		}
	}
	if prev != nil {
		each(prev.GetOwnerReferences(), func(uid types.UID) {
			delete(c.index.owned[uid], k)
			if len(c.index.owned[uid]) == 0 {
				delete(c.index.owned, uid)
			}
			// The owning workload may have to replace the object.
			if w, ok := c.workloadOf(prev, uid); ok {
				c.dirty.workloads[w] = struct{}{}
			}
		})
	}
	if typ == Deleted {
		for owned := range c.index.owned[o.GetUID()] {
			c.dirty.orphans[owned] = struct{}{}
		}
		return
	}
	each(o.GetOwnerReferences(), func(uid types.UID) {
		if c.index.owned[uid] == nil {
			c.index.owned[uid] = make(map[objectKey]struct{})
		}
		c.index.owned[uid][k] = struct{}{}
	})
}

// workloadOf returns the key of the workload with the given UID. It returns false unless that workload still exists and
// owns object o.
func (c *Cluster) workloadOf(o object, uid types.UID) (objectKey, bool) {
	for _, ref := range o.GetOwnerReferences() {
		kind := Kind(ref.Kind)
		if ref.UID != uid || !isWorkload(kind) {
			continue
		}
		key := o.GetNamespace() + "/" + ref.Name
		if w, ok := c.tables[kind].objects[key]; ok && w.GetUID() == uid {
			return objectKey{kind, key}, true
		}
	}
	return objectKey{}, false
}

func isWorkload(k Kind) bool {
	return k == KindDeployment || k == KindReplicaSet || k == KindStatefulSet || k == KindDaemonSet || k == KindJob
}

func (c *Cluster) indexPod(key string, old, pod *corev1.Pod, gone bool) {
	if endpointChanged(old, pod, gone) {
		if old != nil {
			c.markServicesDirty(old)
		}
		c.markServicesDirty(pod)
	}
	if old != nil {
		eachLabel(old.Namespace, old.Labels, func(p string) { c.index.podsByLabel.remove(p, key) })
		if old.Spec.NodeName != "" {
			c.index.podsByNode.remove(old.Spec.NodeName, key)
			c.countSibling(old, -1)
		}
	}
	c.updateSteadyState(old, pod, gone)
	delete(c.index.unboundPods, key)
	delete(c.index.podsWithAffinity, key)
	if len(c.index.unboundPods) > 0 && (gone || old == nil || hasFinished(pod) || !maps.Equal(old.Labels, pod.Labels)) {
		c.dirty.schedule = true // a pending Pod may fit now
	}
	if gone {
		delete(c.index.terminating, pod.UID)
		return
	}
	if affinity, antiAffinity := requiredTerms(&pod.Spec); len(affinity)+len(antiAffinity) > 0 {
		c.index.podsWithAffinity[key] = struct{}{}
	}
	eachLabel(pod.Namespace, pod.Labels, func(p string) { c.index.podsByLabel.add(p, key) })
	if pod.Spec.NodeName != "" {
		c.index.podsByNode.add(pod.Spec.NodeName, key)
		c.countSibling(pod, 1)
	} else {
		c.index.unboundPods[key] = struct{}{}
		c.dirty.schedule = true
	}
}

// countSibling adds n to the number of Pods that have the same controller and the same node as the given Pod. The
// scheduler uses these numbers to spread replicas over the nodes.
func (c *Cluster) countSibling(pod *corev1.Pod, n int) {
	ref := metav1.GetControllerOf(pod)
	if ref == nil {
		return
	}
	byNode := c.index.replicasPerNode[ref.UID]
	if byNode == nil {
		byNode = make(map[string]int)
		c.index.replicasPerNode[ref.UID] = byNode
	}
	byNode[pod.Spec.NodeName] += n
	if byNode[pod.Spec.NodeName] == 0 {
		delete(byNode, pod.Spec.NodeName)
	}
	if len(byNode) == 0 {
		delete(c.index.replicasPerNode, ref.UID)
	}
}

// endpointChanged reports whether a write of a Pod can change the endpoints of a Service. The parameter old is the
// previous version of the Pod, or nil, and the flag gone marks a deletion. The check avoids needless recomputation of
// endpoints, which may visit all Pods of the Service.
func endpointChanged(old, pod *corev1.Pod, gone bool) bool {
	if old == nil || gone {
		return len(pod.Status.PodIPs) > 0
	}
	return !slices.Equal(old.Status.PodIPs, pod.Status.PodIPs) || old.Status.Phase != pod.Status.Phase ||
		isReady(old) != isReady(pod) ||
		(old.DeletionTimestamp == nil) != (pod.DeletionTimestamp == nil) || old.Spec.NodeName != pod.Spec.NodeName ||
		old.UID != pod.UID || !maps.Equal(old.Labels, pod.Labels)
}

// markServicesDirty queues an EndpointSlice update for every Service that may select the given Pod.
func (c *Cluster) markServicesDirty(pod *corev1.Pod) {
	eachLabel(pod.Namespace, pod.Labels, func(p string) {
		//determinism:ignore each Service is marked by itself
		for key := range c.index.servicesByLabel[p] {
			c.dirty.services[key] = struct{}{}
			if cache := c.index.sliceCaches[key]; cache != nil {
				cache.changedPods[pod.Name] = struct{}{}
			}
		}
	})
}

// indexNode queues the work that follows a write of a Node: a scheduler run, and a sync of all DaemonSets. If the Node
// was added or deleted, or its zone has changed, indexNode also queues an EndpointSlice update for the Services that
// select Pods on the Node.
func (c *Cluster) indexNode(old, node *corev1.Node, gone bool) {
	if old == nil || gone || (old.Labels[corev1.LabelTopologyZone] != node.Labels[corev1.LabelTopologyZone]) {
		//determinism:ignore marks Services, which are looked at in the order of their keys
		for key := range c.index.podsByNode[node.Name] {
			if pod, ok := get[*corev1.Pod](c, KindPod, key); ok {
				c.markServicesDirty(pod)
			}
		}
	}
	c.dirty.schedule = true
	for key := range c.index.daemonSets {
		c.dirty.workloads[objectKey{KindDaemonSet, key}] = struct{}{}
	}
}
