package plan

import (
	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// Template describes the Pods of a workload, whether or not any of them runs.
type Template struct {
	// ID is that of the workload, as in "CronJob shop/backup".
	ID, Namespace, Name string
	Labels              map[string]string
	Ports               []kube.PodPort
	HostNetwork         bool
}

// Templates returns those of the workloads that may start Pods. It leaves out the IDs in skip, the Jobs that a cluster
// has already run, and the workloads that belong to another one, such as the ReplicaSets of a Deployment.
func (p *Plan) Templates(skip map[string]bool) (out []Template) {
	for _, o := range p.all {
		hasRun := o.live && o.is(kindJob) && o.spec()["suspend"] != true
		if o.template() == nil || o.isPart || hasRun || skip[o.id()] {
			continue
		}
		pod := typed[corev1.Pod](o.template())
		ports := kube.ServedPorts(pod)
		out = append(out, Template{o.id(), o.namespace, o.name, pod.Labels, ports, pod.Spec.HostNetwork})
	}
	return out
}
