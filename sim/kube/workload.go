package kube

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
)

// labelTemplate is the Pod label that holds the hash of the Pod's template.
const labelTemplate = "pod-template-hash"

// syncWorkload reconciles a Deployment, ReplicaSet, StatefulSet, DaemonSet or Job: it creates and deletes Pods to match
// the spec, and updates the status. The rollout strategies are in rollout.go.
//
// Unlike in Kubernetes, a Deployment owns its Pods directly, without a ReplicaSet. Pod names are predictable, so that
// scenarios can refer to them: NAME-0, NAME-1 and so on, or NAME-NODE for a DaemonSet. A new Pod gets the lowest free
// number.
func (c *Cluster) syncWorkload(k objectKey) {
	t := c.tables[k.kind]
	w, ok := t.objects[k.key]
	if !ok || c.isNamespaceTerminating(w.GetNamespace()) {
		return
	}
	if r := c.index.steady[w.GetUID()]; r != nil && r.generation == w.GetGeneration() {
		c.writeWorkloadStatus(t, w, replicaCounts{r.pods, r.pods, r.ready, r.ready, r.pods})
		return
	}
	s := &workloadSync{c: c, kind: k.kind, object: w, minReady: minReady(w)}
	s.template, s.names, s.nodes = c.wantedPods(w)
	s.hash = templateHash(s.template)
	s.pods = c.podsOf(w)
	switch w := w.(type) {
	case *appsv1.Deployment:
		s.syncDeployment(w)
	case *appsv1.ReplicaSet:
		s.scaleTo(s.active(), len(s.names))
	case *appsv1.StatefulSet:
		s.syncStatefulSet(w)
	case *appsv1.DaemonSet:
		s.syncDaemonSet(w)
	case *batchv1.Job:
		s.syncJob(w)
		return
	}
	c.updateWorkloadStatus(t, w, len(s.names), s.hash)
}

func (c *Cluster) podsOf(w object) (pods []*corev1.Pod) {
	for owned := range c.index.owned[w.GetUID()] {
		if pod, ok := get[*corev1.Pod](c, KindPod, owned.key); ok && owned.kind == KindPod {
			pods = append(pods, pod)
		}
	}
	slices.SortFunc(pods, byNumber)
	return pods
}

// steadyState caches the Pod counts of a workload that needs no Pods created or deleted. With it, a readiness change
// updates the workload's status in constant time.
type steadyState struct {
	generation  int64
	pods, ready int32
}

// updateSteadyState updates the cached Pod counts of the workloads that own a Pod, after that Pod was written. It
// adjusts the number of ready Pods. If the write may require a workload to create or delete Pods, it drops that
// workload's cached counts instead.
func (c *Cluster) updateSteadyState(old, pod *corev1.Pod, gone bool) {
	sameOwner := func(a, b metav1.OwnerReference) bool { return a.UID == b.UID }
	stillActive := old != nil && !gone && pod.DeletionTimestamp == nil && !hasFinished(pod)
	same := stillActive && old.Labels[labelTemplate] == pod.Labels[labelTemplate] &&
		slices.EqualFunc(old.OwnerReferences, pod.OwnerReferences, sameOwner)
	for _, ref := range pod.OwnerReferences {
		if r := c.index.steady[ref.UID]; r != nil && same {
			r.ready += int32(boolToInt(isReady(pod)) - boolToInt(isReady(old)))
		} else {
			delete(c.index.steady, ref.UID)
		}
	}
	if old != nil && !same {
		for _, ref := range old.OwnerReferences {
			delete(c.index.steady, ref.UID)
		}
	}
}

// workloadSync is the state of one call of syncWorkload: the workload, its current Pods and its desired Pods.
type workloadSync struct {
	c        *Cluster
	kind     Kind
	object   object
	template *corev1.PodTemplateSpec
	hash     string
	minReady time.Duration
	names    []string      // desired Pod names; a Deployment or ReplicaSet only uses their count
	nodes    []string      // for a DaemonSet, the node of each entry in names
	pods     []*corev1.Pod // current Pods
}

// isUpToDate reports whether the Pod was created from the workload's current template, s.template.
func (s *workloadSync) isUpToDate(pod *corev1.Pod) bool { return pod.Labels[labelTemplate] == s.hash }

// active returns the Pods that count as replicas: neither terminating nor finished.
func (s *workloadSync) active() []*corev1.Pod {
	var out []*corev1.Pod
	for _, pod := range s.pods {
		if pod.DeletionTimestamp == nil && pod.Status.Phase != corev1.PodSucceeded &&
			pod.Status.Phase != corev1.PodFailed {
			out = append(out, pod)
		}
	}
	return out
}

// isAvailable reports whether pod exists, is not terminating, and has been ready for minReadySeconds.
func (s *workloadSync) isAvailable(pod *corev1.Pod) bool {
	return pod != nil && pod.DeletionTimestamp == nil && s.c.isAvailable(pod, s.minReady)
}

// delete deletes a Pod of the workload gracefully. The Pod stays in s.pods while it is terminating.
func (s *workloadSync) delete(pod *corev1.Pod) {
	i := slices.IndexFunc(s.pods, func(p *corev1.Pod) bool { return p.Name == pod.Name })
	s.pods[i] = s.c.removeGracefully(s.c.tables[KindPod], pod)
	if s.pods[i] == nil {
		s.pods = slices.Delete(s.pods, i, i+1)
	}
}

// withTemplate calls f with s.template temporarily replaced, so that f creates Pods from an older template.
func (s *workloadSync) withTemplate(template *corev1.PodTemplateSpec, f func()) {
	newest := s.template
	hash := s.hash
	s.template, s.hash = template, templateHash(template)
	f()
	s.template = newest
	s.hash = hash
}

// create creates a Pod with the given name from s.template. The parameter index is the Pod's ordinal in a StatefulSet.
// If node is not empty, the Pod is bound to that node.
//
// If a Pod with this name exists, nothing is created. If that existing Pod does not belong to the workload, create
// records a FailedCreate Event.
func (s *workloadSync) create(name string, index int, node string) {
	w, key := s.object, s.object.GetNamespace()+"/"+name
	if old, exists := s.c.tables[KindPod].objects[key]; exists {
		if !metav1.IsControlledBy(old, w) {
			s.c.record(RecordedEvent{
				Kind: s.kind, Namespace: w.GetNamespace(), Name: w.GetName(), Type: corev1.EventTypeWarning,
				Reason: "FailedCreate", Message: fmt.Sprintf("Pod %s exists already and is not of this %s", key,
					s.kind),
			})
		}
		return
	}
	pod := &corev1.Pod{ObjectMeta: *s.template.ObjectMeta.DeepCopy(), Spec: *s.template.Spec.DeepCopy()}
	pod.Namespace = w.GetNamespace()
	pod.Name = name
	pod.GenerateName = w.GetName() + "-"
	pod.Labels = maps.Clone(pod.Labels)
	if pod.Labels == nil {
		pod.Labels = map[string]string{}
	}
	pod.Labels[labelTemplate] = s.hash
	if set, ok := w.(*appsv1.StatefulSet); ok {
		pod.Labels[appsv1.StatefulSetPodNameLabel] = name
		pod.Labels[appsv1.PodIndexLabel] = strconv.Itoa(index)
		pod.Spec.Hostname = name
		pod.Spec.Subdomain = set.Spec.ServiceName
	}
	if job, ok := w.(*batchv1.Job); ok {
		s.addJobFields(job, pod)
	}
	if node != "" {
		pod.Spec.NodeName = node
	}
	pod.OwnerReferences = ownerRef(s.kind, w, true)
	defaultPod(pod)
	s.c.add(s.c.tables[KindPod], pod)
	s.pods = append(s.pods, pod)
}

// createNumbered creates the given number of Pods. Each name is the workload's name followed by the lowest number that
// none of the workload's Pods has, such as web-0 and web-1. If a Pod of another owner has that name, one Pod fewer is
// created.
func (s *workloadSync) createNumbered(count int) {
	used := make(map[string]bool, len(s.pods))
	for _, pod := range s.pods {
		used[pod.Name] = true
	}
	for i := 0; count > 0; i++ {
		name := fmt.Sprintf("%s-%d", s.object.GetName(), i)
		if used[name] {
			continue
		}
		s.create(name, i, "")
		count--
	}
}

// scaleTo creates or deletes Pods so that the workload has the given number of replicas. The slice pods holds the
// current replicas. Unscheduled Pods are deleted first, then unready Pods, and then the Pods with the highest numbers
// in their names.
func (s *workloadSync) scaleTo(pods []*corev1.Pod, replicas int) {
	if len(pods) <= replicas {
		s.createNumbered(replicas - len(pods))
		return
	}
	pods = slices.SortedFunc(slices.Values(pods), func(a, b *corev1.Pod) int {
		byScheduled := boolToInt(a.Spec.NodeName != "") - boolToInt(b.Spec.NodeName != "")
		byReady := boolToInt(isReady(a)) - boolToInt(isReady(b))
		return cmp.Or(byScheduled, byReady, byNumber(b, a))
	})
	for _, pod := range pods[:len(pods)-replicas] {
		s.delete(pod)
	}
}

// byNumber compares Pods of one workload by the numbers in their names: NAME-9 comes before NAME-10.
func byNumber(a, b *corev1.Pod) int {
	return cmp.Or(len(a.Name)-len(b.Name), cmp.Compare(a.Name, b.Name))
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// wantedPods returns the Pod template of workload w, and the names of the Pods that the workload should have. For a
// DaemonSet, it also returns the node of each Pod. For a Job, it returns no names.
func (c *Cluster) wantedPods(w object) (template *corev1.PodTemplateSpec, names, nodes []string) {
	var first, replicas int32
	switch w := w.(type) {
	case *appsv1.Deployment:
		template, replicas = &w.Spec.Template, ptr.Deref(w.Spec.Replicas, 1)
	case *appsv1.ReplicaSet:
		template, replicas = &w.Spec.Template, ptr.Deref(w.Spec.Replicas, 1)
	case *appsv1.StatefulSet:
		template, replicas = &w.Spec.Template, ptr.Deref(w.Spec.Replicas, 1)
		first = int32(firstOrdinal(w))
	case *batchv1.Job:
		template = &w.Spec.Template
	case *appsv1.DaemonSet:
		template = &w.Spec.Template
		tolerations := slices.Concat(template.Spec.Tolerations, daemonSetTolerations)
		for _, key := range c.tables[KindNode].keys() {
			node, _ := get[*corev1.Node](c, KindNode, key)
			_, runs := c.tables[KindPod].objects[w.Namespace+"/"+w.Name+"-"+node.Name]
			if selectsNode(&template.Spec, node) && untoleratedTaint(tolerations, node, runs) == nil {
				names = append(names, w.Name+"-"+node.Name)
				nodes = append(nodes, node.Name)
			}
		}
		return template, names, nodes
	}
	for i := range replicas {
		names = append(names, fmt.Sprintf("%s-%d", w.GetName(), int64(first)+int64(i)))
	}
	return template, names, nil
}

func templateHash(template *corev1.PodTemplateSpec) string {
	// It cannot fail: a template is plain data. Keys are sorted, so that equal templates have equal hashes.
	data, _ := json.Marshal(template)
	return nameSuffix(string(data))
}

// replicaCounts holds the numbers of Pods that the status of a workload reports.
type replicaCounts struct{ want, pods, ready, available, updated int32 }

// updateWorkloadStatus counts the Pods of workload w, and writes the counts to the workload's status. The parameter
// replicas is the desired number of Pods, and hash identifies the current template. If no Pods need to be created or
// deleted, the counts may also be cached for later syncs; see steadyState.
func (c *Cluster) updateWorkloadStatus(t *table, w object, replicas int, hash string) {
	n, wait := replicaCounts{want: int32(replicas)}, minReady(w)
	_, daemons := w.(*appsv1.DaemonSet) // its desired count changes with the nodes
	steady := !daemons && wait == 0 && len(c.index.owned[w.GetUID()]) == replicas
	//determinism:ignore it only counts
	for k := range c.index.owned[w.GetUID()] {
		pod, ok := get[*corev1.Pod](c, KindPod, k.key)
		if !ok || k.kind != KindPod || pod.DeletionTimestamp != nil {
			continue
		}
		n.pods++
		steady = steady && !hasFinished(pod)
		n.ready += int32(boolToInt(isReady(pod)))
		n.available += int32(boolToInt(c.isAvailable(pod, wait)))
		n.updated += int32(boolToInt(pod.Labels[labelTemplate] == hash))
	}
	delete(c.index.steady, w.GetUID())
	if steady && int(n.updated) == replicas {
		c.index.steady[w.GetUID()] = &steadyState{w.GetGeneration(), n.pods, n.ready}
	}
	c.writeWorkloadStatus(t, w, n)
}

func (c *Cluster) writeWorkloadStatus(t *table, w object, n replicaCounts) {
	o := w.DeepCopyObject().(object)
	switch o := o.(type) {
	case *appsv1.Deployment:
		s := &o.Status
		s.ObservedGeneration = o.Generation
		s.Replicas = n.pods
		s.UpdatedReplicas = n.updated
		s.ReadyReplicas = n.ready
		s.AvailableReplicas = n.available
		s.UnavailableReplicas = max(max(n.pods, n.want)-n.available, 0)
	case *appsv1.ReplicaSet:
		s := &o.Status
		s.ObservedGeneration = o.Generation
		s.Replicas = n.pods
		s.ReadyReplicas = n.ready
		s.AvailableReplicas = n.available
	case *appsv1.StatefulSet:
		s := &o.Status
		s.ObservedGeneration = o.Generation
		s.Replicas = n.pods
		s.UpdatedReplicas = n.updated
		s.ReadyReplicas = n.ready
		s.AvailableReplicas = n.available
	case *appsv1.DaemonSet:
		s := &o.Status
		s.ObservedGeneration = o.Generation
		s.DesiredNumberScheduled = n.want
		s.CurrentNumberScheduled = n.pods
		s.UpdatedNumberScheduled = n.updated
		s.NumberReady = n.ready
		s.NumberAvailable = n.available
		s.NumberUnavailable = max(n.want-n.available, 0)
	}
	status := func(o object) any { return reflect.ValueOf(o).Elem().FieldByName("Status").Interface() }
	if !reflect.DeepEqual(status(w), status(o)) {
		c.store(t, w, o)
	}
}
