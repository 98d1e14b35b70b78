package plan

import (
	"cmp"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// Workload is what the input says about a Pod, or about the Pods of a workload.
type Workload struct {
	// Kind, Namespace and Name are those of the input. The simulated cluster may use another kind and another name.
	Kind, Namespace, Name string
	// Pod is its template. Only the results of Plan.Templates have it.
	Pod *corev1.Pod

	// OwnResolver is set if it does not use the cluster's DNS. Resolvers is empty if it uses the servers of its node.
	OwnResolver bool
	Resolvers   []netip.Addr
	// AsksOverTCP is set if its dnsConfig has the option use-vc.
	AsksOverTCP bool
	// HostAliases has the names that it resolves without DNS, with their addresses.
	HostAliases map[string][]netip.Addr

	// Bound is set if its service account has a RoleBinding or a ClusterRoleBinding.
	Bound bool
	// Placed is set if the input names its node.
	Placed bool
	// Undeclared is set if it declares no ports, and is assumed to listen on the target ports of its Services.
	Undeclared bool
	// NeverReady says why its readiness probe cannot succeed.
	NeverReady string
	// Probed has the ports to which the kubelet connects for probes and lifecycle hooks.
	Probed []int
	// Selected has the labels in the selector of its controller, which no release can change.
	Selected Fields

	// Started and Addresses are those of a Pod of a real cluster. The simulation may use other addresses.
	Started   time.Time
	Addresses []netip.Addr
	// Folded is how many more Pods it stands for, which are not simulated.
	Folded int

	// Autoscaler sets its fewest replicas, and Exclusive is a claim of its Pods that two nodes cannot mount. Only a
	// plan for a rollout has them.
	Autoscaler Minimum
	Exclusive  string
}

// ID is as in "CronJob shop/backup".
func (w *Workload) ID() string { return w.Kind + " " + w.Namespace + "/" + w.Name }

// Workload returns the first of some Pods and workloads that the plan has, or else an empty one. An ID is that of the
// input, or that of the simulated cluster. p may be nil.
func (p *Plan) Workload(ids ...string) *Workload {
	for _, id := range ids {
		if p != nil && p.workloads[id] != nil {
			return p.workloads[id]
		}
	}
	return &Workload{}
}

// workloadOf returns the Workload of an object, and creates it if need be.
func (p *Plan) workloadOf(o *object) *Workload {
	if p.workloads[o.id()] == nil {
		p.workloads[o.id()] = &Workload{Kind: o.kind, Namespace: o.namespace, Name: o.name}
	}
	return p.workloads[o.id()]
}

// Templates returns the workloads that may start Pods. It leaves out the IDs in skip, the Jobs that a cluster has
// already run, and the workloads that belong to another one, such as the ReplicaSets of a Deployment.
func (p *Plan) Templates(skip map[string]bool) (out []*Workload) {
	for _, o := range p.all {
		hasRun := o.live && o.is(kindJob) && o.spec()["suspend"] != true
		if o.template() == nil || o.isPart || hasRun || skip[o.id()] {
			continue
		}
		w := *p.Workload(o.id())
		w.Kind, w.Namespace, w.Name, w.Pod = o.kind, o.namespace, o.name, decodeAs[corev1.Pod](o.template())
		out = append(out, &w)
	}
	return out
}

// labelJobs adds the labels that the Job controller gives to Pods.
func (p *Plan) labelJobs() {
	for _, o := range p.all {
		if !o.is(kindJob, kindCronJob) || o.template() == nil || o.spec()["manualSelector"] == true {
			continue
		}
		name := o.name
		if o.is(kindCronJob) {
			name += "-30000000" // each Job is named after its minute since 1970
		}
		has := o.template().ensureMap("metadata", "labels")
		for key, value := range map[string]string{"job-name": name, "controller-uid": o.name} {
			value = cmp.Or(has.Text(key), value)
			has[key] = value
			has["batch.kubernetes.io/"+key] = value
		}
	}
}
