package rollout

import (
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"

	"towtank/internal/try/model"
	"towtank/sim/kube"
)

// budget is a PodDisruptionBudget together with its parsed label selector.
type budget struct {
	*policyv1.PodDisruptionBudget
	selector labels.Selector
}

func (b budget) id() string { return "PodDisruptionBudget " + b.Namespace + "/" + b.Name }

func (b budget) field() string {
	if b.Spec.MinAvailable == nil {
		return "spec.maxUnavailable"
	}
	return "spec.minAvailable"
}

func (b budget) covers(pod *corev1.Pod) bool {
	return pod.Namespace == b.Namespace && b.selector.Matches(labels.Set(pod.Labels))
}

func (r *runner) readBudgets() error {
	for _, fields := range r.plan.Budgets {
		b := budget{PodDisruptionBudget: &policyv1.PodDisruptionBudget{}}
		id := "PodDisruptionBudget " + fields.Text("metadata", "namespace") + "/" + fields.Text("metadata", "name")
		wrong := func(field string, err error) error {
			return fmt.Errorf("%s%s: %s: %w", r.plan.Where(id, field), id, field, err)
		}
		err := runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(fields.Map("spec"), &b.Spec, true)
		if err != nil {
			return wrong("spec", err)
		}
		b.Namespace, b.Name = fields.Text("metadata", "namespace"), fields.Text("metadata", "name")
		if b.selector, err = metav1.LabelSelectorAsSelector(b.Spec.Selector); err != nil {
			return wrong("spec.selector", err)
		}
		if b.Spec.MinAvailable != nil && b.Spec.MaxUnavailable != nil {
			return wrong("spec.minAvailable", fmt.Errorf("found it beside spec.maxUnavailable, allowed: one of them"))
		}
		for _, v := range []*intstr.IntOrString{b.Spec.MinAvailable, b.Spec.MaxUnavailable} {
			if n, err := intstr.GetScaledValueFromIntOrPercent(v, 100, true); v != nil && (err != nil || n < 0) {
				return wrong(b.field(), fmt.Errorf("found %q, allowed: a number of Pods, or a percentage", v))
			}
		}
		r.budgets = append(r.budgets, b)
	}
	return nil
}

func (r *runner) budgetsOf(pod *corev1.Pod) []budget {
	return slices.DeleteFunc(slices.Clone(r.budgets), func(b budget) bool { return !b.covers(pod) })
}

// allowsEviction reports whether the PodDisruptionBudget b allows the eviction of one more ready Pod.
func (r *runner) allowsEviction(b budget) bool {
	healthy := 0
	expected := 0
	counted := map[string]bool{}
	for _, o := range r.world.Kube.List(kube.KindPod) {
		pod := o.(*corev1.Pod)
		if !b.covers(pod) {
			continue
		}
		if model.IsReady(pod) {
			healthy++
		}
		if w := ownerOf(pod); !counted[w.id()] {
			counted[w.id()] = true
			expected += r.replicas(w)
		}
	}
	switch {
	case b.Spec.MaxUnavailable != nil:
		return healthy > expected-scaled(b.Spec.MaxUnavailable, expected, true)
	case b.Spec.MinAvailable != nil:
		return healthy > scaled(b.Spec.MinAvailable, expected, true)
	}
	return false // Kubernetes expects no Pods for such a budget, and then allows no disruption
}

func (r *runner) replicas(w *workload) int {
	switch o := r.object(w).(type) {
	case *appsv1.Deployment:
		return int(*o.Spec.Replicas)
	case *appsv1.StatefulSet:
		return int(*o.Spec.Replicas)
	case *appsv1.ReplicaSet:
		return int(*o.Spec.Replicas)
	}
	return len(r.podsOf(w))
}

// groups returns the workloads that a drain evicts, in groups. It omits DaemonSets. Workloads that share a Service,
// directly or through other workloads, are in the same group. Groups do not affect each other, so a drain can evict one
// group at a time, and send traffic only to that group's Services.
func (r *runner) groups() (groups [][]*workload) {
	seen := map[*workload]bool{}
	for _, first := range r.workloads {
		var group []*workload
		for queue := []*workload{first}; len(queue) > 0; queue = queue[1:] {
			w := queue[0]
			if seen[w] {
				continue
			}
			seen[w] = true
			if w.kind != kube.KindDaemonSet && slices.Contains(r.workloads, w) {
				group = append(group, w)
			}
			for _, svc := range w.services {
				queue = append(queue, svc.workloads...)
			}
		}
		if len(group) > 0 {
			groups = append(groups, group)
		}
	}
	return groups
}

// drainAll drains one node after the other. The replacement of an evicted Pod goes to the next node to be drained, if
// it fits there. This tests the worst case, because a real scheduler may put all replicas on one node.
func (r *runner) drainAll() error {
	var nodes []string
	for _, n := range r.world.Nodes() {
		nodes = append(nodes, n.Name())
	}
	groups := r.groups()
	for i, node := range nodes {
		for _, group := range groups {
			if err := r.drain(group, node, slices.Concat(nodes[i+1:], nodes[:i])); err != nil {
				return err
			}
		}
		r.report.Drained = append(r.report.Drained, node)
	}
	return nil
}

// cordon cordons the nodes for which shouldCordon returns true, and uncordons the others. Nodes that the input marks as
// unschedulable stay cordoned.
func (r *runner) cordon(shouldCordon func(node string) bool) error {
	for _, n := range r.world.Nodes() {
		cordonedInInput := r.plan.Objects["Node "+n.Name()].Map("spec")["unschedulable"] == true
		patch := fmt.Appendf(nil, `{"spec":{"unschedulable":%t}}`, cordonedInInput || shouldCordon(n.Name()))
		if _, err := r.world.Kube.Patch(kube.KindNode, "", n.Name(), patch); err != nil {
			return err
		}
	}
	return nil
}

// drain evicts from one node the Pods of the workloads in group, while sending connections to their Services. It adds
// findings for lost connections, for Services left without endpoints, and for blocked evictions. Like kubectl drain, it
// evicts all the Pods at once, as far as their PodDisruptionBudgets allow. otherNodes lists the nodes that may take the
// replacement Pods, in order of preference.
func (r *runner) drain(group []*workload, node string, otherNodes []string) error {
	var pods []*corev1.Pod
	var services []*service
	for _, w := range group {
		for _, pod := range r.podsOf(w) {
			if pod.Spec.NodeName == node {
				pods = append(pods, pod)
			}
		}
		for _, svc := range w.services {
			if !slices.Contains(services, svc) {
				services = append(services, svc)
			}
		}
	}
	if len(pods) == 0 {
		return nil
	}
	evicted := slices.Clone(pods)
	t := r.startTraffic(services, Drain, node)
	for before := 0; before != len(pods) && len(pods) > 0; {
		before = len(pods)
		// Uncordon the other nodes one at a time, until no Pod is unscheduled.
		for open := min(1, len(otherNodes)); open <= len(otherNodes); open++ {
			if err := r.cordon(func(n string) bool { return !slices.Contains(otherNodes[:open], n) }); err != nil {
				return err
			}
			if open <= 1 {
				pods = slices.DeleteFunc(pods, r.evict)
			}
			if err := t.settle(); err != nil {
				return err
			}
			if !slices.ContainsFunc(group, r.waitsForNode) {
				break
			}
		}
	}
	t.stop(func(svc *service) Finding { return r.drainAdvice(svc, evicted) })
	for _, pod := range pods {
		r.reportEvictionBlocked(pod, group)
	}
	if err := r.cordon(func(string) bool { return false }); err != nil {
		return err
	}
	return r.settle()
}

func (r *runner) waitsForNode(w *workload) bool {
	return slices.ContainsFunc(r.podsOf(w), func(pod *corev1.Pod) bool { return pod.Spec.NodeName == "" })
}

// evict deletes the Pod if its PodDisruptionBudget allows that, or if it has none. It reports whether the Pod was
// deleted. As in Kubernetes, a Pod with several budgets is never evicted.
func (r *runner) evict(pod *corev1.Pod) bool {
	budgets := r.budgetsOf(pod)
	if len(budgets) > 1 || (len(budgets) == 1 && !r.allowsEviction(budgets[0])) {
		return false
	}
	return r.world.Kube.Delete(kube.KindPod, pod.Namespace, pod.Name) == nil
}

// reportEvictionBlocked adds findings that explain why PodDisruptionBudgets prevent the eviction of pod. It adds one
// for each Service of the Pod's workload. The slice group has the workloads that are being evicted; nothing is added if
// the Pod belongs to none of them.
func (r *runner) reportEvictionBlocked(pod *corev1.Pod, group []*workload) {
	budgets := r.budgetsOf(pod)
	i := slices.IndexFunc(group, func(w *workload) bool { return w.id() == ownerOf(pod).id() })
	if len(budgets) == 0 || i < 0 {
		return
	}
	f := Finding{Kind: Stuck, During: Drain, Object: budgets[0].id(), Field: budgets[0].field()}
	switch why := r.unreadyReason(group[i]); {
	case len(budgets) > 1:
		f.Field = "spec.selector"
		f.Reason = budgets[1].id() + " selects the same Pods, and Kubernetes evicts no Pod that has two budgets"
	case why != "":
		f.Reason = "it waits for a replacement, but " + why
	default:
		f.Reason = "it allows no eviction at all. Lower it, or run more replicas"
		if budgets[0].Spec.MinAvailable == nil {
			f.Reason = "it allows no eviction at all. Set it to 1"
		}
	}
	r.addFindingPerService(group[i], f)
}

// drainAdvice explains why a drain left the Service svc without endpoints. In the returned Finding, Object and Field
// name the setting to change, and Reason has the explanation. No other field is set.
func (r *runner) drainAdvice(svc *service, evicted []*corev1.Pod) Finding {
	w := svc.workloads[0]
	replicas := 0
	for _, other := range svc.workloads {
		replicas += r.replicas(other)
	}
	i := slices.IndexFunc(evicted, func(pod *corev1.Pod) bool { return ownerOf(pod).id() == w.id() })
	switch {
	case w.kind == kube.KindPod:
		return Finding{Object: w.id(), Reason: "no controller in the input replaces this Pod. Use a Deployment"}
	case replicas == 1:
		return Finding{Object: w.id(), Field: "spec.replicas",
			Reason: "the only Pod is evicted before its successor is ready. Run at least 2, with a PodDisruptionBudget"}
	case i >= 0 && len(r.budgetsOf(evicted[i])) > 0:
		b := r.budgetsOf(evicted[i])[0]
		return Finding{Object: b.id(), Field: b.field(), Reason: "it lets all Pods of the Service be evicted at once"}
	}
	return Finding{Object: w.id(), Field: "spec.selector",
		Reason: "no PodDisruptionBudget selects these Pods, so all that share a node are evicted at once. " +
			"Add one with maxUnavailable: 1"}
}
