package subject

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/sim/kube"
)

// Selectors follows applied policies and Egresses until they select a Pod.
type Selectors struct {
	// ChecksTraffic is set once the test has an expectation about packets.
	ChecksTraffic bool

	// hasEgressWithPod is set once any Egress has selected a Pod.
	hasEgressWithPod bool
	waiting          []*appliedFile
	// version is the version of the API at the last Update.
	version uint64
}

// appliedFile holds the policies and Egresses of one apply step.
type appliedFile struct {
	objects    []kube.Result
	selectsPod bool
}

// Add follows the policies and Egresses among the results of an apply step. The Check passes if any of them selects a
// Pod, because the manifests of a whole cluster also have policies for workloads that a test does not start.
func (s *Selectors) Add(results []kube.Result) Check {
	kinds := []kube.Kind{kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindEgress}
	file := &appliedFile{}
	for _, r := range results {
		if slices.Contains(kinds, r.Kind) {
			file.objects = append(file.objects, r)
		}
	}
	if len(file.objects) == 0 {
		return nil
	}
	s.waiting = append(s.waiting, file)
	s.version = 0
	first := file.objects[0]
	f := SelectsNoPod.Textf("the %s %s never selected a Pod", first.Kind,
		kube.Key(first.Kind, first.Namespace, first.Name))
	// Tests of where addresses are placed need Egresses, but no Pods for them.
	hasPolicy := slices.ContainsFunc(file.objects, func(r kube.Result) bool { return !isEgress(r) })
	return f.Unless(func() bool { return file.selectsPod || (!hasPolicy && (s.hasEgressWithPod || !s.ChecksTraffic)) })
}

func isEgress(r kube.Result) bool { return r.Kind == kube.KindEgress }

// Update looks for Pods that the waiting objects select now.
func (s *Selectors) Update(c *kube.Cluster) {
	if len(s.waiting) == 0 || c.Version() == s.version {
		return
	}
	s.version = c.Version()
	pods := c.List(kube.KindPod)
	selectsPod := func(r kube.Result) bool {
		o, err := c.Get(r.Kind, r.Namespace, r.Name)
		return err == nil && slices.ContainsFunc(pods, func(pod runtime.Object) bool {
			return selects(c, o, pod.(*corev1.Pod))
		})
	}
	s.waiting = slices.DeleteFunc(s.waiting, func(file *appliedFile) bool {
		file.selectsPod = slices.ContainsFunc(file.objects, selectsPod)
		s.hasEgressWithPod = s.hasEgressWithPod || (file.selectsPod && slices.ContainsFunc(file.objects, isEgress))
		return file.selectsPod
	})
}

// selects reports whether the policy or Egress o applies to the Pod.
func selects(c *kube.Cluster, o runtime.Object, pod *corev1.Pod) bool {
	var pods, namespaces *metav1.LabelSelector
	switch o := o.(type) {
	case *networkingv1.NetworkPolicy:
		return pod.Namespace == o.Namespace && matches(&o.Spec.PodSelector, pod.Labels)
	case *policyv1beta1.ClusterNetworkPolicy:
		namespaces = o.Spec.Subject.Namespaces
		if subject := o.Spec.Subject.Pods; subject != nil {
			pods = &subject.PodSelector
			namespaces = &subject.NamespaceSelector
		}
	case *v1beta1.Egress:
		pods = o.Spec.AppliedTo.PodSelector
		namespaces = o.Spec.AppliedTo.NamespaceSelector
	}
	if (pods == nil && namespaces == nil) || !matches(pods, pod.Labels) {
		return false
	}
	namespace, err := c.Get(kube.KindNamespace, "", pod.Namespace)
	return err == nil && matches(namespaces, namespace.(*corev1.Namespace).Labels)
}

// matches reports whether the selector matches the labels. A nil selector matches all labels.
func matches(s *metav1.LabelSelector, set map[string]string) bool {
	if s == nil {
		return true
	}
	selector, err := metav1.LabelSelectorAsSelector(s)
	return err == nil && selector.Matches(labels.Set(set))
}
