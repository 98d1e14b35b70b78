package plan

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// These fields of Pods and containers control how Pods are placed, started and stopped. They are always kept when a
// rollout is tested; see ForRollout.
var (
	podLifecycleFields       = []string{"terminationGracePeriodSeconds", "topologySpreadConstraints"}
	containerLifecycleFields = []string{"readinessProbe", "livenessProbe", "startupProbe", "lifecycle"}
)

// ForRollout plans a simulated cluster for testing restarts and moves of the workloads. Pods keep the fields that
// control their start and shutdown, and generated nodes have room for extra Pods. Policies, Egresses, Jobs, CronJobs
// and Helm hook Pods are omitted. A Pod whose workload is in the input is also omitted, because the workload recreates
// it.
func ForRollout(real Real, namespace string, files ...lang.Manifest) (*Plan, error) {
	return buildPlan(real, math.MaxInt, true, namespace, files)
}

// filterForRollout adapts the input objects for testing a rollout, and does nothing in other plans. It scales workloads
// to their autoscalers' minimum, and moves PodDisruptionBudgets to p.Budgets. It removes policies, Egresses, Jobs,
// CronJobs, Helm hook Pods, and Pods that a workload will recreate.
func (p *Plan) filterForRollout() {
	if !p.rollout {
		return
	}
	for _, o := range p.all {
		p.scaleToMinimum(o)
		p.recordRolloutAssumptions(o)
	}
	p.all = slices.DeleteFunc(p.all, func(o *untyped.Object) bool {
		switch {
		case o.Is("PodDisruptionBudget"):
			if version := o.Text("apiVersion"); version != "policy/v1" {
				p.refuse(o, "apiVersion", "found %q, allowed: policy/v1", version)
			}
			o.EnsureMap("metadata")["namespace"] = o.Namespace
			p.Budgets = append(p.Budgets, o.Fields)
			return true
		case o.Is(kube.KindPod):
			recreated := slices.ContainsFunc(p.ownersOf(o), func(id string) bool {
				return p.byID[id] != nil && p.byID[id].Template() != nil
			})
			return recreated || o.Text("metadata", "annotations", "helm.sh/hook") != ""
		}
		return o.Is(kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindEgress) ||
			o.Is(untyped.KindJob, untyped.KindCronJob) ||
			o.IsAdminPolicy()
	})
	if len(p.all) == 0 {
		p.errs = append(p.errs, errors.New("found no workload and no Service, so there is no rollout to try"))
	}
}

// scaleTarget returns the workload that the autoscaler o scales, and the autoscaler's minimum number of replicas. The
// workload is nil if the input lacks it, or if o is neither a HorizontalPodAutoscaler nor a KEDA ScaledObject.
func (p *Plan) scaleTarget(o *untyped.Object) (w *untyped.Object, fewest int) {
	target := o.Map("spec", "scaleTargetRef")
	w = p.byID[cmp.Or(target.Text("kind"), "Deployment")+" "+o.Namespace+"/"+target.Text("name")]
	switch {
	case o.Kind == "ScaledObject" && o.Group() == "keda.sh":
		return w, o.Number("spec", "minReplicaCount")
	case !o.Is("HorizontalPodAutoscaler"):
		return nil, 0
	case o.Map("spec")["minReplicas"] == nil:
		return w, 1
	}
	return w, o.Number("spec", "minReplicas")
}

// scaleUpFromZero gives at least one replica to each workload that an autoscaler would scale up from zero. A
// HorizontalPodAutoscaler scales up from zero only if its minReplicas is 0. With a higher minimum, "replicas: 0"
// disables the autoscaler.
func (p *Plan) scaleUpFromZero() {
	for _, o := range p.all {
		w, fewest := p.scaleTarget(o)
		isPaused := o.Text("metadata", "annotations", "autoscaling.keda.sh/paused-replicas") == "0"
		if w != nil && w.Replicas() == 0 && !isPaused && (fewest == 0 || o.Kind == "ScaledObject") {
			w.EnsureMap("spec")["replicas"] = float64(max(1, fewest))
			p.assume("%s has scaled %s up from 0", o.ID(), w.ID())
		}
	}
}

// Minimum identifies the autoscaler field that sets a workload's minimum number of replicas. Object is the autoscaler's
// ID, such as "HorizontalPodAutoscaler shop/web". Field is the field's path, such as "spec.minReplicas".
type Minimum struct{ Object, Field string }

// scaleToMinimum scales the target workload of the autoscaler o to the autoscaler's minimum, but to at least one
// replica. It does nothing if o is not an autoscaler, or if the input lacks the workload.
func (p *Plan) scaleToMinimum(o *untyped.Object) {
	w, fewest := p.scaleTarget(o)
	if w == nil {
		return
	}
	fewest = max(1, fewest)
	w.EnsureMap("spec")["replicas"] = float64(fewest)
	p.workloadOf(w).Autoscaler = Minimum{o.ID(), "spec.minReplicas"}
	if o.Kind == "ScaledObject" {
		p.workloadOf(w).Autoscaler = Minimum{o.ID(), "spec.minReplicaCount"}
	}
	p.assume("%s has the fewest replicas that %s allows: %d", w.ID(), o.ID(), fewest)
}

// recordRolloutAssumptions adds notes to p.Assumptions about features of the workload o that affect a real rollout but
// are not simulated, such as readiness gates. It also sets Workload.Exclusive if the Pods use a PersistentVolumeClaim
// that only one node can mount.
func (p *Plan) recordRolloutAssumptions(o *untyped.Object) {
	pod := o.Template().Map("spec")
	if pod == nil {
		return
	}
	if o.Map("spec")["paused"] == true {
		p.assume("%s is resumed, because a paused Deployment cannot be restarted", o.ID())
	}
	for _, c := range pod.Maps("containers") {
		if hook := c.Map("lifecycle", "preStop"); hook == nil {
			p.assume("a container without a preStop hook stops at once, although a real server may delay its shutdown")
		} else if hook["exec"] != nil {
			p.assume("each image has the program that its preStop hook runs, such as sleep")
		}
	}
	if len(pod.List("topologySpreadConstraints")) > len(hardSpreadConstraints(pod)) {
		p.assume("topologySpreadConstraints with ScheduleAnyway have no effect")
	}
	if len(pod.List("readinessGates")) > 0 {
		p.assume("the readiness gates of %s open at once", o.ID())
	}
	for _, volume := range pod.Maps("volumes") {
		claim := p.byID["PersistentVolumeClaim "+o.Namespace+"/"+volume.Text("persistentVolumeClaim", "claimName")]
		if claim == nil {
			continue
		}
		modes := claim.Texts("spec", "accessModes")
		if !slices.Contains(modes, "ReadWriteMany") && !slices.Contains(modes, "ReadOnlyMany") {
			p.workloadOf(o).Exclusive = claim.ID()
		}
	}
}

// hardSpreadConstraints returns the topologySpreadConstraints of a Pod spec that have whenUnsatisfiable set to
// DoNotSchedule.
func hardSpreadConstraints(pod untyped.Fields) []untyped.Fields {
	isSoft := func(c untyped.Fields) bool { return c.Text("whenUnsatisfiable") != string(corev1.DoNotSchedule) }
	return slices.DeleteFunc(pod.Maps("topologySpreadConstraints"), isSoft)
}

// zoneCount is the usual number of zones in a cloud region.
const zoneCount = 3

// assignZones gives a zone label to each node that has none, in round-robin order. It uses the zones that other nodes
// already have, and generates more zone names until there are at least zoneCount zones.
func (p *Plan) assignZones() {
	var names []string
	for _, n := range p.nodes {
		if zone := n.labels[corev1.LabelTopologyZone]; zone != "" {
			names = lists.Union(names, zone)
		}
	}
	for i := 1; len(names) < zoneCount; i++ {
		names = lists.Union(names, fmt.Sprint("zone-", i))
	}
	for i, n := range p.nodes {
		n.labels[corev1.LabelTopologyZone] = cmp.Or(n.labels[corev1.LabelTopologyZone], names[i%len(names)])
	}
	p.assume("the input has no Nodes: the cluster has %d zones, each with several nodes", len(names))
}

// cleanPod removes the fields that should not go into the simulated cluster, such as volumes and env, from a Pod spec
// and its containers. The flag isLive is true if the Pod came from a real cluster. Only the fields in livePodFields and
// liveContainerFields are then kept. When a rollout is tested, lifecycle fields such as probes are always kept.
func (p *Plan) cleanPod(pod untyped.Fields, isLive bool) {
	keep := func(f untyped.Fields, lifecycle, removed, keptIfLive []string) {
		if p.rollout {
			kept := func(name string) bool { return slices.Contains(lifecycle, name) }
			removed = slices.DeleteFunc(slices.Clone(removed), kept)
			keptIfLive = slices.Concat(keptIfLive, lifecycle)
		}
		f.Remove(removed...)
		if isLive {
			f.KeepOnly(keptIfLive...)
		}
	}
	keep(pod, podLifecycleFields, removedPodFields, livePodFields)
	for _, c := range slices.Concat(pod.Maps("containers"), pod.Maps("initContainers")) {
		keep(c, containerLifecycleFields, removedContainerFields, liveContainerFields)
	}
}
