// Package rollout implements towtank try --rollout. It restarts each workload under traffic, then drains each node, and
// reports the Services that lose connections or all their ready endpoints. Start with Run.
package rollout

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"

	"towtank/internal/try/checks"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/scenarios/judge/explain"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner/balancer"
	"towtank/sim"
	"towtank/sim/kube"
)

// assumedStartDelay is how long a restarted Pod is assumed to need before it listens, unless an annotation sets another
// delay. No real server listens immediately, and without a delay the test would miss a missing readiness probe.
const assumedStartDelay = 2 * time.Second

// workload is a Deployment, StatefulSet, DaemonSet or ReplicaSet, or a Pod without a controller.
type workload struct {
	kind            kube.Kind
	namespace, name string
	services        []*service
}

func (w *workload) id() string { return fmt.Sprintf("%s %s/%s", w.kind, w.namespace, w.name) }

// field converts the path of a PodSpec field, such as "volumes", to its full path in the workload's manifest, such as
// "spec.template.spec.volumes".
func (w *workload) field(inPod string) string {
	if w.kind == kube.KindPod {
		return "spec." + inPod
	}
	return "spec.template.spec." + inPod
}

// runner holds the state of one call of Run.
type runner struct {
	world     *sim.World
	plan      *plan.Plan
	workloads []*workload
	budgets   []budget
	report    *Report
	warnings  []finding.Finding
}

// Options configures Run.
type Options struct {
	// Namespace, if set, limits the test to the Services of that namespace.
	Namespace string
	Checks    checks.Options
	// Balancer is the load balancer of all LoadBalancer Services. If it is nil, each Service's annotations or class
	// must imply one.
	Balancer *balancer.Spec
}

// Run restarts the workloads and drains the nodes of the simulated cluster w, and reports the problems. The plan p must
// come from plan.ForRollout, and the cluster must be built from that plan. Run modifies the cluster, so do not reuse
// it.
func Run(w *sim.World, p *plan.Plan, o Options) (*Report, error) {
	r := &runner{world: w, plan: p, report: &Report{LeftOut: p.Omitted, workloadByService: map[string]string{}}}
	r.report.Assumed = append(slices.Clone(p.Assumptions),
		fmt.Sprintf("a new Pod needs %s before it listens, unless it has the annotation %s", assumedStartDelay,
			kube.StartAfterAnnotation),
		"an evicted Pod moves to a node that is still to be drained, if it fits there")
	w.Kube.RespectSpread()
	if err := r.readBudgets(); err != nil {
		return nil, err
	}
	r.findWorkloads(o.Namespace)
	if len(r.workloads) == 0 {
		return nil, fmt.Errorf("%s: %w", p.File.Name, ErrNoService)
	}
	r.workloads = slices.DeleteFunc(r.workloads, func(w *workload) bool { return !r.checkReady(w) })
	r.findBalancers(o.Balancer)
	for _, w := range r.workloads {
		if err := r.restart(w); err != nil {
			return nil, err
		}
	}
	if err := r.drainAll(); err != nil {
		return nil, err
	}
	r.report.finish(checks.Input{Plan: p, Found: r.warnings}, o.Checks)
	return r.report, nil
}

// findWorkloads fills r.workloads with the workloads whose Pods are behind a Service, and lists the Services in the
// report. If a namespace is given, only its Services count.
func (r *runner) findWorkloads(namespace string) {
	byID := map[string]*workload{}
	byNamespace := map[string][]*corev1.Pod{}
	for _, o := range r.world.Kube.List(kube.KindPod) {
		pod := o.(*corev1.Pod)
		byNamespace[pod.Namespace] = append(byNamespace[pod.Namespace], pod)
	}
	for _, o := range r.world.Kube.List(kube.KindService) {
		svc := &service{Service: o.(*corev1.Service)}
		if (namespace != "" && svc.Namespace != namespace) || svc.Spec.Type == corev1.ServiceTypeExternalName {
			continue
		}
		if svc.Spec.Selector[appsv1.StatefulSetPodNameLabel] != "" {
			r.report.SinglePodServices = append(r.report.SinglePodServices, svc.key())
			continue
		}
		selector := labels.SelectorFromValidatedSet(svc.Spec.Selector)
		for _, pod := range byNamespace[svc.Namespace] {
			if selector.Empty() || !selector.Matches(labels.Set(pod.Labels)) ||
				pod.Annotations[kube.AssumedAnnotation] != "" {
				continue
			}
			w := ownerOf(pod)
			if byID[w.id()] == nil {
				byID[w.id()] = w
				r.workloads = append(r.workloads, w)
			}
			w = byID[w.id()]
			if !slices.Contains(w.services, svc) {
				w.services = append(w.services, svc)
				svc.workloads = append(svc.workloads, w)
			}
		}
		if len(svc.workloads) == 0 {
			r.report.WithoutPods = append(r.report.WithoutPods, svc.key())
		} else {
			r.report.Services = append(r.report.Services, svc.key())
			r.report.workloadByService[svc.key()] = svc.workloads[0].id()
			if !svc.hasClusterIP() {
				r.report.Headless = append(r.report.Headless, svc.key())
			}
		}
	}
}

func ownerOf(pod *corev1.Pod) *workload {
	if ref := metav1.GetControllerOf(pod); ref != nil {
		return &workload{kind: kube.Kind(ref.Kind), namespace: pod.Namespace, name: ref.Name}
	}
	return &workload{kind: kube.KindPod, namespace: pod.Namespace, name: pod.Name}
}

func (r *runner) podsOf(w *workload) []*corev1.Pod {
	if w.kind != kube.KindPod {
		return r.world.Kube.PodsOf(w.kind, w.namespace, w.name)
	}
	if pod, ok := r.object(w).(*corev1.Pod); ok {
		return []*corev1.Pod{pod}
	}
	return nil
}

func (r *runner) object(w *workload) any {
	o, _ := r.world.Kube.Get(w.kind, w.namespace, w.name) // only a Pod can be gone
	return o
}

// unreadyReason explains why the first unready Pod of w is not ready. It returns "" if all Pods are ready.
func (r *runner) unreadyReason(w *workload) string {
	for _, pod := range r.podsOf(w) {
		if !model.IsReady(pod) {
			why := (&explain.Cluster{Objects: r.world.Kube}).Unready(pod).Text
			return fmt.Sprintf("Pod %s/%s %s", pod.Namespace, pod.Name, cmp.Or(why, "is not ready"))
		}
	}
	return ""
}

// checkReady reports whether all Pods of w are ready before the rollout. If not, it adds a NotTested finding.
func (r *runner) checkReady(w *workload) bool {
	why := cmp.Or(r.plan.Workload(w.id()).NeverReady, r.unreadyReason(w))
	if why != "" {
		r.addFindingPerService(w, Finding{Kind: NotTested, During: Start, Reason: why})
	}
	return why == ""
}

// restart replaces the Pods of a workload while traffic runs, as kubectl rollout restart does, and adds findings for
// the problems. It skips a Pod without a controller.
func (r *runner) restart(w *workload) error {
	if w.kind == kube.KindPod {
		return nil // a bare Pod cannot be restarted; the drain tests it
	}
	template, skipped := r.restartTemplate(w)
	annotations := map[string]string{"kubectl.kubernetes.io/restartedAt": "now"}
	if template.Annotations[kube.StartAfterAnnotation] == "" {
		annotations[kube.StartAfterAnnotation] = assumedStartDelay.String()
	}
	if skipped != nil {
		r.addFindingPerService(w, *skipped)
		return nil
	}
	patch, err := json.Marshal(map[string]any{
		"spec": map[string]any{"template": map[string]any{"metadata": map[string]any{"annotations": annotations}}},
	})
	if err != nil {
		return err
	}
	mustMove := w.mayOutrunBalancer()
	if mustMove {
		if err := r.addSpareNodes(w); err != nil {
			return err
		}
		if err := r.cordonNodesOf(w); err != nil {
			return err
		}
	}
	t := r.startTraffic(w.services, Restart, "")
	if _, err := r.world.Kube.Patch(w.kind, w.namespace, w.name, patch); err != nil {
		return fmt.Errorf("restarting %s: %w", w.id(), err)
	}
	if err := t.settle(); err != nil {
		return err
	}
	if mustMove { // the Pods that fit on no other node may now use the old ones
		if err := errors.Join(r.cordon(func(string) bool { return false }), t.settle()); err != nil {
			return err
		}
	}
	t.stop(func(*service) Finding { return r.restartAdvice(w) })
	r.checkProbes(w, template)
	r.checkClaim(w)
	r.warnOfShortStops(w, template)
	if why := r.unreadyReason(w); why != "" {
		r.addFindingPerService(w, Finding{Kind: Stuck, During: Restart, Reason: why})
	}
	r.report.Restarted = append(r.report.Restarted, r.inputName(w))
	return nil
}

// checkClaim adds a finding if two Pods of the workload w would need a PersistentVolumeClaim that only one node or Pod
// can mount. The second Pod may then never start. Two Pods run at once if w has several replicas, or is a Deployment
// whose maxSurge is above 0.
func (r *runner) checkClaim(w *workload) {
	d, isDeployment := r.object(w).(*appsv1.Deployment)
	surges := isDeployment && d.Spec.Strategy.RollingUpdate != nil &&
		scaled(d.Spec.Strategy.RollingUpdate.MaxSurge, 100, true) > 0
	if claim := r.plan.Workload(w.id()).Exclusive; claim != "" && (surges || r.replicas(w) > 1) {
		r.addFindingPerService(w, Finding{Kind: Stuck, During: Restart, Field: w.field("volumes"),
			Reason: "two of its Pods run at once, but only one node or Pod can mount " + claim +
				", so the second may never start. " +
				"Give each Pod its own claim in a StatefulSet, or use one replica and Recreate"})
	}
}

// restartTemplate returns the Pod template of the workload w, which a restart changes in order to replace the Pods. The
// Finding is nil if the restart can be tested. Otherwise it has the kind NotTested and gives the reason: the change
// would not replace all Pods, or the simulator cannot model the replacement.
func (r *runner) restartTemplate(w *workload) (*corev1.PodTemplateSpec, *Finding) {
	skip := func(field, why string) *Finding {
		return &Finding{Kind: NotTested, During: Restart, Field: field, Reason: why}
	}
	const byHand = "with OnDelete, the Pods are replaced only when somebody deletes them"
	switch o := r.object(w).(type) {
	case *appsv1.Deployment:
		return &o.Spec.Template, nil
	case *appsv1.StatefulSet:
		switch u := o.Spec.UpdateStrategy; {
		case u.Type == appsv1.OnDeleteStatefulSetStrategyType:
			return &o.Spec.Template, skip("spec.updateStrategy.type", byHand)
		case *u.RollingUpdate.Partition > 0:
			return &o.Spec.Template, skip("spec.updateStrategy.rollingUpdate.partition",
				"the Pods below the partition are not replaced")
		}
		return &o.Spec.Template, nil
	case *appsv1.DaemonSet:
		switch u := o.Spec.UpdateStrategy; {
		case u.Type == appsv1.OnDeleteDaemonSetStrategyType:
			return &o.Spec.Template, skip("spec.updateStrategy.type", byHand)
		case scaled(u.RollingUpdate.MaxSurge, 100, true) > 0:
			return &o.Spec.Template, skip("spec.updateStrategy.rollingUpdate.maxSurge",
				"the simulator has no model of a DaemonSet's surge")
		}
		return &o.Spec.Template, nil
	}
	return &corev1.PodTemplateSpec{}, skip("", "the simulator has no model of how this kind replaces its Pods")
}

// restartAdvice explains why a restart of the workload w left a Service without endpoints. In the returned Finding,
// Object and Field name the setting to change, and Reason has the explanation. No other field is set.
func (r *runner) restartAdvice(w *workload) Finding {
	f := Finding{Object: w.id()}
	d, isDeployment := r.object(w).(*appsv1.Deployment)
	switch {
	case isDeployment && d.Spec.Strategy.Type == appsv1.RecreateDeploymentStrategyType:
		f.Field = "spec.strategy.type"
		f.Reason = "Recreate stops all Pods first. Use RollingUpdate"
	case isDeployment:
		f.Field = "spec.strategy.rollingUpdate.maxUnavailable"
		f.Reason = "it lets all Pods of the Service be replaced at once. Set it to 0"
	case len(r.podsOf(w)) == 1 && w.kind == kube.KindStatefulSet:
		f.Field = "spec.replicas"
		f.Reason = "the only Pod stops before its successor starts. Run at least 2"
	default:
		f.Field = "spec.updateStrategy.rollingUpdate"
		f.Reason = "each Pod stops before its successor starts, and the Service has no other Pod at that time"
	}
	return f
}

// scaled returns the number of Pods that v stands for. As with maxSurge, v is either a number or a percentage. A
// percentage is taken of total, and is rounded up if roundUp is set, and otherwise down. The caller must have validated
// v.
func scaled(v *intstr.IntOrString, total int, roundUp bool) int {
	n, _ := intstr.GetScaledValueFromIntOrPercent(v, total, roundUp)
	return n
}

// inputName returns the ID of the object in the user's manifests that the simulated workload w represents. This is
// usually the workload's own ID.
func (r *runner) inputName(w *workload) string { return cmp.Or(r.plan.InputIDs[w.id()], w.id()) }

// addFindingPerService adds a copy of the finding f for each Service of the workload w. If f.Object is empty, it is set
// to the workload's ID.
func (r *runner) addFindingPerService(w *workload, f Finding) {
	for _, svc := range w.services {
		f.Service, f.Object = svc.key(), cmp.Or(f.Object, w.id())
		r.addFinding(f)
	}
}

// addFinding adds the finding f to the report, with the file and line of the field to change. In two cases it first
// rewrites the finding to name the underlying cause:
//
//   - Lost endpoints are blamed on a volume claim that only one node can mount, if the workload has one.
//   - Too few replicas are blamed on the workload's autoscaler, if it has one.
func (r *runner) addFinding(f Finding) {
	given := cmp.Or(r.plan.InputIDs[f.Object], f.Object)
	if claim := r.plan.Workload(given).Exclusive; claim != "" && f.Kind == LosesEndpoints {
		f.Field = "spec.template.spec.volumes"
		f.Reason = "only one node can mount " + claim + ", so a Pod must stop before its successor starts. " +
			"To avoid the outage, give each of several Pods its own claim in a StatefulSet"
	} else if f.Field == "spec.replicas" {
		f.underReplicated = given
		if minimum := r.plan.Workload(given).Autoscaler; minimum.Object != "" {
			f.Object = minimum.Object
			f.Field = minimum.Field
		}
	}
	f.File, f.Line = r.plan.Place(f.Object, f.Field)
	f.Object = cmp.Or(r.plan.InputIDs[f.Object], f.Object)
	f.Reason = strings.TrimSuffix(f.Reason, ".")
	r.report.add(f)
}

func (r *runner) settle() error { return r.world.Settle(lang.DefaultSettle) }

// ErrNoService is returned by Run if no Service of the input selects a Pod.
var ErrNoService = errors.New("found no Service that selects a Pod, so there is no rollout to try")
