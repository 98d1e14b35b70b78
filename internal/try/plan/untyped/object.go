// Package untyped represents the Kubernetes objects of the input as decoded JSON, because the input may have any kind.
package untyped

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/sim/kube"
)

// Object is one Kubernetes object. It either comes from the user's manifests, or is generated for the simulated
// cluster.
type Object struct {
	Fields
	Manifest              *kube.Manifest
	Kind, Namespace, Name string
	// Live is set if the object was read from a cluster, whose API server has accepted it.
	Live bool
	// IsPart is set if another object of the input owns this one, or if a Rollout uses its Pod template.
	IsPart bool
	// Created is the creationTimestamp in the cluster, or "" if the object is not in one.
	Created string
	// LiveSpec is the spec of the Egress in the cluster that this manifest is applied over, or nil.
	LiveSpec Fields
}

func (o *Object) IsAdminPolicy() bool {
	return (o.Kind == KindAdmin || o.Kind == KindBaseline) && o.Group() == PolicyAPI
}

// IsTranslatable reports whether o is a v1alpha1 AdminNetworkPolicy or BaselineAdminNetworkPolicy that can be converted
// into a ClusterNetworkPolicy. It is false if a peer uses a field from early releases of v1alpha1, such as sameLabels.
// It is also false if the ingress rules or the egress rules change their action too often; see maxActionRuns.
func (o *Object) IsTranslatable() bool {
	if !o.IsAdminPolicy() || o.Text("apiVersion") != PolicyAPI+"/v1alpha1" {
		return false
	}
	for _, direction := range []string{"ingress", "egress"} {
		if len(slices.Compact(FieldOfEach(o.Maps("spec", direction), "action"))) > maxActionRuns {
			return false
		}
	}
	for _, rule := range slices.Concat(o.Maps("spec", "ingress"), o.Maps("spec", "egress")) {
		for _, peer := range slices.Concat(rule.Maps("from"), rule.Maps("to")) {
			old := peer.Map("namespaces")
			if cmp.Or(old["namespaceSelector"] != nil, old["sameLabels"] != nil, old["notSameLabels"] != nil,
				peer.Map("pods", "namespaces") != nil) {
				return false
			}
		}
	}
	return true
}

// CopyFields replaces o.Fields with a deep copy and returns it, so that edits do not affect Plan.Objects.
func (o *Object) CopyFields() Fields {
	o.Fields = runtime.DeepCopyJSON(o.Fields)
	return o.Fields
}

func (o *Object) Key() string { return strings.TrimPrefix(o.Namespace+"/"+o.Name, "/") }

func (o *Object) ID() string { return o.Kind + " " + o.Key() }

// Is reports whether o has one of the given kinds. A kind with the same name in another API group does not match.
func (o *Object) Is(kinds ...kube.Kind) bool {
	return slices.Contains(kinds, kube.Kind(o.Kind)) && o.Group() == Group(kube.Kind(o.Kind).APIVersion())
}

func (o *Object) Group() string { return Group(o.Text("apiVersion")) }

// Spec returns the map that contains the Pod template of o. For a CronJob, that is spec.jobTemplate.spec. For any other
// kind, it is the object's own spec.
func (o *Object) Spec() Fields {
	if o.Is(KindCronJob) {
		return o.Map("spec", "jobTemplate", "spec")
	}
	return o.Map("spec")
}

// Template returns the Pod template of o, or nil if o is not a workload.
func (o *Object) Template() Fields {
	t := o.Spec().Map("template")
	switch {
	case o.Is(NativeWorkloadKinds...) && t == nil:
		return Fields{} // the API server reports the missing template
	case o.Is(NativeWorkloadKinds...), o.Is(KindJob, KindCronJob, "ReplicationController"):
		return t
	case len(t.List("spec", "containers")) == 0:
		return nil
	case slices.Contains(ScalableCustomKinds, o.Kind), o.Number("spec", "replicas") > 0:
		return t
	}
	return nil
}

// Pod returns the fields of o if it is a Pod, its Pod template if it is a workload, and otherwise nil.
func (o *Object) Pod() Fields {
	if o.Is(kube.KindPod) {
		return o.Fields
	}
	return o.Template()
}

// Replicas returns the number of Pods that the Pod or workload o runs. For a DaemonSet it is the number per node.
func (o *Object) Replicas() int {
	field := "replicas"
	if o.Is(KindJob, KindCronJob) {
		field = "parallelism"
	}
	if o.Spec()[field] == nil {
		return 1
	}
	return max(0, o.Spec().Number(field))
}

// Group returns the API group of apiVersion, which is "" for the core group.
func Group(apiVersion string) string { return apiVersion[:max(0, strings.IndexByte(apiVersion, '/'))] }

func Selects(selector, labels Fields) bool {
	for key := range selector {
		if _, ok := labels[key]; !ok || labels.Text(key) != selector.Text(key) {
			return false
		}
	}
	return true
}

// DecodeAs converts f to the API type T. It ignores conversion errors, because the API server reports them later.
func DecodeAs[T any](f Fields) *T {
	out := new(T)
	data, _ := json.Marshal(f)
	_ = json.Unmarshal(data, out)
	return out
}

func AsJSON(parts ...any) string {
	data, _ := json.Marshal(parts) // they came from JSON
	return string(data)
}
