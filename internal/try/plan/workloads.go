package plan

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/sim/kube"
)

const ()

// resolveWorkloadRefs gives each Argo Rollout with a workloadRef the Pod template of the workload that it refers to.
func (p *Plan) resolveWorkloadRefs() {
	for _, o := range p.all {
		ref := o.Map("spec", "workloadRef")
		if o.Kind != "Rollout" || ref == nil || o.Template() != nil {
			continue
		}
		from := p.byID[ref.Text("kind")+" "+o.Namespace+"/"+ref.Text("name")]
		if from != nil && from.Is(untyped.NativeWorkloadKinds...) {
			o.Map("spec")["template"] = runtime.DeepCopyJSON(from.Template())
			from.IsPart = true
		}
	}
}

// keepWorkload adds the workload o to the simulated cluster. If the simulator has no controller for the workload's
// kind, a ReplicaSet is added instead.
//
// It omits a suspended Job or CronJob, and a Job from a live cluster that has no active Pods. The flag inputHasPods is
// true if the input has Pods of other workloads. Every Job or CronJob from a live cluster is then omitted, because the
// input would also have its Pods if it ran any.
func (p *Plan) keepWorkload(o *untyped.Object, inputHasPods bool) {
	isInactiveJob := o.Is(untyped.KindJob) && o.Number("status", "active") == 0
	isIdle := o.Map("spec")["suspend"] == true || (o.Live && (inputHasPods || isInactiveJob))
	if o.Is(untyped.KindJob, untyped.KindCronJob) && isIdle {
		p.omittedCounts[idleJob]++
		return
	}
	given := o.ID()
	w := p.workloadOf(o)
	if name := o.Text("spec", "serviceName"); o.Is(kube.KindStatefulSet) && name != "" && !o.Live &&
		p.byID["Service "+o.Namespace+"/"+name] == nil {
		p.warn(finding.NoGoverningService, o, "spec.serviceName", "%s: spec.serviceName is %q, and the input has no "+
			"such Service: its Pods have no DNS names", given, name)
	}
	if !o.Is(untyped.NativeWorkloadKinds...) {
		template := o.Template()
		replicas := o.Replicas()
		labels := template.EnsureMap("metadata", "labels")
		if len(labels) == 0 {
			labels["towtank/workload"] = strings.ToLower(o.Kind)
		}
		o = &untyped.Object{Manifest: o.Manifest, Kind: string(kube.KindReplicaSet),
			Namespace: o.Namespace, Name: o.Name, Live: o.Live,
			Fields: untyped.Fields{
				"apiVersion": "apps/v1", "kind": string(kube.KindReplicaSet), "metadata": map[string]any{},
				"spec": map[string]any{
					"replicas": float64(replicas), "template": map[string]any(template),
					"selector": map[string]any{"matchLabels": maps.Clone(map[string]any(labels))},
				},
			}}
	}
	// The simulator names Pods NAME-0, NAME-1 and so on for all these kinds, so rename a workload whose Pods would
	// collide. A StatefulSet keeps its name, because its real Pods have those names too.
	kind, _, _ := strings.Cut(given, " ")
	for o.Is(kube.KindDeployment, kube.KindReplicaSet) && p.nameTaken(o, given) {
		o.Name += "-" + strings.ToLower(kind)
	}
	if o.ID() != given {
		p.InputIDs[o.ID()], p.workloads[o.ID()] = given, w
	}
	p.kept = append(p.kept, o)
	p.podCount += o.Replicas()
	if p.podCount > MaxPods && len(p.errs) == 0 {
		p.refuse(o, "spec.replicas", "found %d Pods with these, allowed: %d in all", p.podCount, MaxPods)
	}
}

// nameTaken reports whether the simulated Pods of the workload o, which are named NAME-0, NAME-1 and so on, could have
// the same names as other Pods. The argument inputID is the ID that the workload had in the input, before any change of
// its kind or name.
func (p *Plan) nameTaken(o *untyped.Object, inputID string) bool {
	if o.Name == "" {
		return false
	}
	for _, kind := range []string{"StatefulSet ", "Deployment ", "ReplicaSet "} {
		if id := kind + o.Key(); id == inputID {
			break
		} else if p.byID[id] != nil || p.InputIDs[id] != "" {
			return true
		}
	}
	for i := range min(o.Replicas(), MaxPods) {
		if p.byID[fmt.Sprint("Pod ", o.Key(), "-", i)] != nil {
			return true
		}
	}
	return false
}

// declareListeningPorts adds a containerPort for each port on which a container probably listens, but which the
// container does not declare. It infers the ports from probes and Services, as sim/kube/listen.go describes. The
// simulated kubelet cannot infer them later, because Plan.clean removes the probes. When a rollout is tested, the
// probes stay, and no ports are added.
func (p *Plan) declareListeningPorts() {
	label := func(o *untyped.Object, key string, value any) string {
		return fmt.Sprint(o.Namespace, "/", key, "=", value)
	}
	services := map[string][]*untyped.Object{} // by one label of their selectors
	for _, o := range p.kept {
		if selector := o.Map("spec", "selector"); o.Is(kube.KindService) && len(selector) > 0 {
			key := slices.Min(slices.Collect(maps.Keys(selector)))
			services[label(o, key, selector[key])] = append(services[label(o, key, selector[key])], o)
		}
	}
	for _, o := range p.kept {
		containers := o.Pod().Maps("spec", "containers")
		if len(containers) == 0 || slices.ContainsFunc(containers, func(c untyped.Fields) bool { return c == nil }) {
			continue
		}
		for _, c := range o.Pod().Maps("spec", "initContainers") {
			if c.Text("restartPolicy") == "Always" {
				containers = append(containers, c)
			}
		}
		spec := listeningSpec(containers)
		open := map[kube.PodPort]bool{}
		for _, declared := range kube.ServedPorts(&corev1.Pod{Spec: *spec}) {
			declared.Name = ""
			open[declared] = true
		}
		p.checkProbes(o, containers, open)
		declare := func(c untyped.Fields, at kube.PodPort) bool {
			if open[at] || at.Port == 0 || !slices.Contains(protocols, string(at.Protocol)) {
				return false
			}
			open[at] = true
			c["ports"] = append(c.List("ports"), map[string]any{
				"containerPort": float64(at.Port), "protocol": string(at.Protocol),
			})
			return true
		}
		for i, c := range containers {
			// In a rollout it matters which container has a port, so the kubelet applies the rule itself.
			for _, at := range kube.ContainerPorts(&spec.Containers[i]) {
				if !p.rollout {
					declare(c, at)
				}
			}
			p.checkReadiness(o, &spec.Containers[i])
		}
		if p.rollout || kube.DeclaresPorts(spec) {
			continue
		}
		labels := o.Pod().Map("metadata", "labels")
		for _, key := range slices.Sorted(maps.Keys(labels)) {
			for _, svc := range services[label(o, key, labels[key])] {
				if !untyped.Selects(svc.Map("spec", "selector"), labels) {
					continue
				}
				for _, at := range kube.TargetPorts(convertFields[corev1.ServiceSpec](svc.Map("spec"), "ports")) {
					if declare(containers[0], at) {
						p.workloadOf(o).HasAssumedPorts = true
					}
				}
			}
		}
	}
}

// listeningSpec converts the given containers into a PodSpec. Each container keeps only its name and the fields that
// show on which ports it listens: ports, command, args, env and the probes.
func listeningSpec(containers []untyped.Fields) *corev1.PodSpec {
	spec := &corev1.PodSpec{}
	for _, c := range containers {
		spec.Containers = append(spec.Containers, *convertFields[corev1.Container](c,
			"name", "ports", "command", "args", "env", "readinessProbe", "livenessProbe", "startupProbe"))
	}
	return spec
}

// convertFields builds a value of type T from the named fields of a JSON object. It skips a malformed field, which the
// API server reports later.
func convertFields[T any](from untyped.Fields, names ...string) *T {
	out := new(T)
	fields := map[string]any{}
	for _, name := range names {
		if from[name] == nil {
			continue
		}
		if runtime.DefaultUnstructuredConverter.FromUnstructured(map[string]any{name: from[name]}, new(T)) == nil {
			fields[name] = from[name]
		}
	}
	_ = runtime.DefaultUnstructuredConverter.FromUnstructured(fields, out) // each field has converted before
	return out
}

// checkReadiness warns if the readiness or startup probe of container c uses an unknown port name, which keeps the Pod
// from becoming ready. It also sets Workload.NeverReady for o, the container's Pod or workload. It skips Pods from a
// live cluster, whose status already shows their readiness.
func (p *Plan) checkReadiness(o *untyped.Object, c *corev1.Container) {
	if why := kube.UnknownProbePort(c); why != "" && !(o.Live && o.Is(kube.KindPod)) {
		p.workloadOf(o).NeverReady = why
		p.warn(finding.UnknownProbePort, o, "", "%s: %s", o.ID(), why)
	}
}

// checkProbes warns about probes that probably use the wrong port. It checks the given containers of the Pod or
// workload o, and reports each probe whose port number is not in the set "declared", which has the Pod's declared
// ports. It gives no warning in these cases:
//   - The port number occurs in the container's command, args or env, or in a ConfigMap of the namespace.
//   - The container declares no ports.
//   - The object o is from a live cluster.
func (p *Plan) checkProbes(o *untyped.Object, containers []untyped.Fields, declared map[kube.PodPort]bool) {
	for _, c := range containers {
		var ports []int
		for _, probe := range []string{"readinessProbe", "livenessProbe", "startupProbe"} {
			for _, how := range []string{"httpGet", "tcpSocket", "grpc"} {
				n := c.Number(probe, how, "port")
				if n > 0 && !declared[kube.PodPort{Port: uint16(n), Protocol: corev1.ProtocolTCP}] {
					ports = lists.Union(ports, n)
				}
			}
		}
		if o.Live || ports == nil || len(c.List("ports")) == 0 {
			continue
		}
		settings := fmt.Sprint(c["command"], c["args"], c["env"])
		for _, configMap := range p.ofKind("ConfigMap", "") {
			if configMap.Namespace == o.Namespace {
				settings += fmt.Sprint(configMap.Map("data"))
			}
		}
		numbers := strings.FieldsFunc(settings, func(r rune) bool { return r < '0' || r > '9' })
		for _, n := range ports {
			if !slices.Contains(numbers, strconv.Itoa(n)) {
				p.warn(finding.UndeclaredProbe, o, "", "%s: a probe uses port %d, and container %q declares only "+
					"other ports", o.ID(), n, c.Text("name"))
			}
		}
	}
}

var protocols = []string{"TCP", "UDP", "SCTP"}
