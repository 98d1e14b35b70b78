package join

import (
	"encoding/json"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/strategicpatch"

	"towtank/sim/kube"
)

// createPatch returns the patch that turns the object "from" into the object "to". It ignores the metadata that the API
// server sets. For a Pod, the result is a strategic merge patch, which preserves the status conditions that other
// clients have written. For other kinds, the result is a JSON merge patch.
func createPatch(from, to object) ([]byte, error) {
	to = to.DeepCopyObject().(object)
	to.SetUID(from.GetUID())
	to.SetResourceVersion(from.GetResourceVersion())
	to.SetGeneration(from.GetGeneration())
	to.SetCreationTimestamp(from.GetCreationTimestamp())
	a, err := json.Marshal(from)
	if err != nil {
		return nil, err
	}
	b, err := json.Marshal(to)
	if err != nil {
		return nil, err
	}
	if pod, is := to.(*corev1.Pod); is {
		return strategicpatch.CreateTwoWayMergePatch(a, b, pod)
	}
	return jsonpatch.CreateMergePatch(a, b)
}

// rebase performs a three-way merge of an API object. It computes the changes from baseVersion to localVersion, and
// applies them to a copy of latestVersion.
func rebase(kind kube.Kind, baseVersion, localVersion, latestVersion object) (object, error) {
	patch, err := createPatch(baseVersion, localVersion)
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(latestVersion)
	if err != nil {
		return nil, err
	}
	merged := kind.New().(object)
	if kind == kube.KindPod {
		data, err = strategicpatch.StrategicMergePatch(data, patch, merged)
	} else {
		data, err = jsonpatch.MergePatch(data, patch)
	}
	if err != nil {
		return nil, err
	}
	return merged, json.Unmarshal(data, merged)
}

// withStatusOf returns a copy of the object o, with its status replaced by other's status. Both objects must be of the
// given kind.
func withStatusOf(kind kube.Kind, o, other object) (object, error) {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
	if err != nil {
		return nil, err
	}
	others, err := runtime.DefaultUnstructuredConverter.ToUnstructured(other)
	if err != nil {
		return nil, err
	}
	fields["status"] = others["status"]
	mixed := kind.New().(object)
	return mixed, runtime.DefaultUnstructuredConverter.FromUnstructured(fields, mixed)
}
