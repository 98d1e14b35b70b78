package join

import (
	"encoding/json"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/sim/kube"
)

// Manifests returns the simulator's copies of the API objects that affect networking, except StatefulSets and
// EgressGroups. The result is a JSON List in the format of kubectl get -o json. The objects passed as arguments are
// added to the List. The returned channel is closed at the next change of an object in the simulator, or of an injected
// fault.
func (n *Nodes) Manifests(others ...runtime.Object) (list []byte, changed <-chan struct{}, err error) {
	n.Lock()
	all := slices.Clone(others)
	for _, kind := range networkKinds {
		if kind == kube.KindStatefulSet || kind == kube.KindEgressGroup {
			continue
		}
		for _, o := range n.world.Kube.List(kind) {
			o = o.DeepCopyObject()
			o.GetObjectKind().SetGroupVersionKind(schema.FromAPIVersionAndKind(kind.APIVersion(), string(kind)))
			all = append(all, o)
		}
	}
	if n.changed == nil {
		n.changed = make(chan struct{})
	}
	changed = n.changed
	n.Unlock()
	list, err = json.MarshalIndent(map[string]any{"apiVersion": "v1", "kind": "List", "items": all}, "", " ")
	return list, changed, err
}
