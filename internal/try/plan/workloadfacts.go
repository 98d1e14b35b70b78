package plan

import (
	"cmp"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/plan/untyped"
)

// Workload holds the facts that the input gives about a Pod, or about the Pods of a workload.
type Workload struct {
	// Kind, Namespace and Name are those of the input. The simulated cluster may use another kind and another name.
	Kind, Namespace, Name string
	// Pod is the workload's Pod template. It is set only in the results of Plan.Templates.
	Pod *corev1.Pod

	// OwnResolver is set if the Pods bypass the cluster's DNS. Resolvers are then their name servers, or empty if they
	// use their node's servers.
	OwnResolver bool
	Resolvers   []netip.Addr
	// UsesTCPForDNS is set if the Pods' dnsConfig has the option use-vc, which sends DNS queries over TCP.
	UsesTCPForDNS bool
	// HostAliases maps the host names in the Pods' hostAliases to their addresses.
	HostAliases map[string][]netip.Addr

	// HasRoleBinding is set if the Pods' service account has a RoleBinding or ClusterRoleBinding, and the Pod spec does
	// not turn off automountServiceAccountToken.
	HasRoleBinding bool
	// HasFixedNode is set if the input pins the Pods to a node, with nodeName or a nodeSelector for the hostname.
	HasFixedNode bool
	// HasAssumedPorts is set if the Pods declare no ports, and are assumed to listen on the target ports of their
	// Services.
	HasAssumedPorts bool
	// NeverReady explains why the Pods' readiness probe cannot succeed. It is "" if no such problem was found.
	NeverReady string
	// ProbedPorts has the ports to which the kubelet connects for probes and lifecycle hooks.
	ProbedPorts []int
	// SelectorLabels has the matchLabels in the selector of the Pods' controller. The selector is immutable, so an
	// upgrade cannot change these labels.
	SelectorLabels untyped.Fields

	// Started and Addresses are the creation time and the IPs of a Pod from a real cluster. The simulation may use
	// other addresses.
	Started   time.Time
	Addresses []netip.Addr
	// Folded is the number of equivalent Pods that folding omitted, and that this workload or Pod represents.
	Folded int

	// Autoscaler identifies the field that sets the workload's minimum replicas. Exclusive is the ID of a
	// PersistentVolumeClaim of its Pods that two nodes cannot mount at once. Only ForRollout sets these two fields.
	Autoscaler Minimum
	Exclusive  string
}

// ID returns the workload's ID in the input, such as "CronJob shop/backup".
func (w *Workload) ID() string { return w.Kind + " " + w.Namespace + "/" + w.Name }

// Workload looks up the given IDs in order, and returns the first Workload that it finds, or else an empty Workload.
// Each ID may be from the input or from the simulated cluster. p may be nil.
func (p *Plan) Workload(ids ...string) *Workload {
	for _, id := range ids {
		if p != nil && p.workloads[id] != nil {
			return p.workloads[id]
		}
	}
	return &Workload{}
}

// workloadOf returns the Workload for o, and creates it if necessary.
func (p *Plan) workloadOf(o *untyped.Object) *Workload {
	if p.workloads[o.ID()] == nil {
		p.workloads[o.ID()] = &Workload{Kind: o.Kind, Namespace: o.Namespace, Name: o.Name}
	}
	return p.workloads[o.ID()]
}

// Templates returns the workloads that may start Pods, each with its Pod template. It leaves out:
//   - the workloads in skipIDs;
//   - the Jobs that a real cluster has already started;
//   - the workloads that belong to another workload, such as the ReplicaSets of a Deployment.
func (p *Plan) Templates(skipIDs map[string]bool) (out []*Workload) {
	for _, o := range p.all {
		hasRun := o.Live && o.Is(untyped.KindJob) && o.Spec()["suspend"] != true
		if o.Template() == nil || o.IsPart || hasRun || skipIDs[o.ID()] {
			continue
		}
		w := *p.Workload(o.ID())
		w.Kind = o.Kind
		w.Namespace = o.Namespace
		w.Name = o.Name
		w.Pod = untyped.DecodeAs[corev1.Pod](o.Template())
		out = append(out, &w)
	}
	return out
}

// labelJobs adds the labels that the Job controller would set, such as job-name, to the Pod templates of Jobs and
// CronJobs. It skips Jobs and CronJobs with manualSelector.
func (p *Plan) labelJobs() {
	for _, o := range p.all {
		if !o.Is(untyped.KindJob, untyped.KindCronJob) || o.Template() == nil || o.Spec()["manualSelector"] == true {
			continue
		}
		name := o.Name
		if o.Is(untyped.KindCronJob) {
			name += "-30000000" // a CronJob names each Job after its scheduled time, in minutes since 1970
		}
		has := o.Template().EnsureMap("metadata", "labels")
		for key, value := range map[string]string{"job-name": name, "controller-uid": o.Name} {
			value = cmp.Or(has.Text(key), value)
			has[key] = value
			has["batch.kubernetes.io/"+key] = value
		}
	}
}
