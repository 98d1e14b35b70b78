package plan

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/app/try/lists"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Fields that decide how Pods start and stop. Only a plan for a rollout keeps them.
var (
	podLifecycleFields       = []string{"terminationGracePeriodSeconds", "topologySpreadConstraints"}
	containerLifecycleFields = []string{"readinessProbe", "livenessProbe", "startupProbe", "lifecycle"}
)

// ForRollout plans a cluster in which to test restarting and moving the workloads. Pods keep the fields that control
// their start and shutdown, and generated nodes have room for extra Pods. Policies, Egresses and Pods that run to
// completion are omitted, and dumped Pods are recreated by their workloads.
func ForRollout(real Real, namespace string, files ...lang.Manifest) (*Plan, error) {
	return buildPlan(real, math.MaxInt, true, namespace, files)
}

// filterForRollout prepares the objects if the plan is for a rollout. It scales workloads to their autoscalers'
// minimum, moves PodDisruptionBudgets to p.Budgets, and removes the objects that ForRollout omits.
func (p *Plan) filterForRollout() {
	if !p.rollout {
		return
	}
	for _, o := range p.all {
		p.scaleToMinimum(o)
		p.recordRolloutAssumptions(o)
	}
	p.all = slices.DeleteFunc(p.all, func(o *object) bool {
		switch {
		case o.is("PodDisruptionBudget"):
			if version := o.Text("apiVersion"); version != "policy/v1" {
				p.refuse(o, "apiVersion", "found %q, allowed: policy/v1", version)
			}
			o.ensureMap("metadata")["namespace"] = o.namespace
			p.Budgets = append(p.Budgets, o.Fields)
			return true
		case o.is(kube.KindPod):
			recreated := slices.ContainsFunc(p.ownersOf(o), func(id string) bool {
				return p.byID[id] != nil && p.byID[id].template() != nil
			})
			return recreated || o.Text("metadata", "annotations", "helm.sh/hook") != ""
		}
		return o.is(kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindEgress, kindJob, kindCronJob) ||
			o.isAdminPolicy()
	})
	if len(p.all) == 0 {
		p.errs = append(p.errs, errors.New("found no workload and no Service, so there is no rollout to try"))
	}
}

// scaleTarget returns the workload that o scales, and the minimum number of replicas, if o is a HorizontalPodAutoscaler
// or a KEDA ScaledObject. w is nil for other kinds, and if the input lacks the workload.
func (p *Plan) scaleTarget(o *object) (w *object, fewest int) {
	target := o.Map("spec", "scaleTargetRef")
	w = p.byID[cmp.Or(target.Text("kind"), "Deployment")+" "+o.namespace+"/"+target.Text("name")]
	switch {
	case o.kind == "ScaledObject" && o.group() == "keda.sh":
		return w, o.Number("spec", "minReplicaCount")
	case !o.is("HorizontalPodAutoscaler"):
		return nil, 0
	case o.Map("spec")["minReplicas"] == nil:
		return w, 1
	}
	return w, o.Number("spec", "minReplicas")
}

// scaleUpFromZero gives replicas to the workloads that an autoscaler would scale up from zero. A
// HorizontalPodAutoscaler does that only if its minimum is 0; otherwise replicas: 0 turns it off.
func (p *Plan) scaleUpFromZero() {
	for _, o := range p.all {
		w, fewest := p.scaleTarget(o)
		isPaused := o.Text("metadata", "annotations", "autoscaling.keda.sh/paused-replicas") == "0"
		if w != nil && w.replicas() == 0 && !isPaused && (fewest == 0 || o.kind == "ScaledObject") {
			w.ensureMap("spec")["replicas"] = float64(max(1, fewest))
			p.assume("%s has scaled %s up from 0", o.id(), w.id())
		}
	}
}

// Minimum identifies an autoscaler, and its field that sets the minimum number of replicas.
type Minimum struct{ Object, Field string }

// scaleToMinimum sets the replicas of the workload that the autoscaler o scales to o's minimum, but at least 1. It does
// nothing if o is not an autoscaler.
func (p *Plan) scaleToMinimum(o *object) {
	w, fewest := p.scaleTarget(o)
	if w == nil {
		return
	}
	fewest = max(1, fewest)
	w.ensureMap("spec")["replicas"] = float64(fewest)
	p.workloadOf(w).Autoscaler = Minimum{o.id(), "spec.minReplicas"}
	if o.kind == "ScaledObject" {
		p.workloadOf(w).Autoscaler = Minimum{o.id(), "spec.minReplicaCount"}
	}
	p.assume("%s has the fewest replicas that %s allows: %d", w.id(), o.id(), fewest)
}

// recordRolloutAssumptions records an assumption for each feature of the workload o that affects a real rollout but is
// not simulated. It also records a volume claim that only one node can mount.
func (p *Plan) recordRolloutAssumptions(o *object) {
	pod := o.template().Map("spec")
	if pod == nil {
		return
	}
	if o.Map("spec")["paused"] == true {
		p.assume("%s is resumed, because a paused Deployment cannot be restarted", o.id())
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
		p.assume("the readiness gates of %s open at once", o.id())
	}
	for _, volume := range pod.Maps("volumes") {
		claim := p.byID["PersistentVolumeClaim "+o.namespace+"/"+volume.Text("persistentVolumeClaim", "claimName")]
		if claim == nil {
			continue
		}
		modes := claim.Texts("spec", "accessModes")
		if !slices.Contains(modes, "ReadWriteMany") && !slices.Contains(modes, "ReadOnlyMany") {
			p.workloadOf(o).Exclusive = claim.id()
		}
	}
}

// hardSpreadConstraints returns the topologySpreadConstraints with DoNotSchedule in the Pod spec pod.
func hardSpreadConstraints(pod Fields) []Fields {
	isSoft := func(c Fields) bool { return c.Text("whenUnsatisfiable") != string(corev1.DoNotSchedule) }
	return slices.DeleteFunc(pod.Maps("topologySpreadConstraints"), isSoft)
}

// zoneCount is the usual number of zones in a cloud region.
const zoneCount = 3

// assignZones assigns zones round-robin to the nodes that have none. It uses the zones that Pods require, and adds
// generated names until there are at least zoneCount.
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

// cleanPod removes the fields of a Pod spec that should not go into the simulated cluster. If the Pod is from a live
// cluster, it keeps only a fixed list of fields.
func (p *Plan) cleanPod(pod Fields, live bool) {
	keep := func(f Fields, lifecycle, removed, keptIfLive []string) {
		if p.rollout {
			kept := func(name string) bool { return slices.Contains(lifecycle, name) }
			removed = slices.DeleteFunc(slices.Clone(removed), kept)
			keptIfLive = slices.Concat(keptIfLive, lifecycle)
		}
		f.remove(removed...)
		if live {
			f.keepOnly(keptIfLive...)
		}
	}
	keep(pod, podLifecycleFields, removedPodFields, livePodFields)
	for _, c := range slices.Concat(pod.Maps("containers"), pod.Maps("initContainers")) {
		keep(c, containerLifecycleFields, removedContainerFields, liveContainerFields)
	}
}
