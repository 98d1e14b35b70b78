package join

import (
	"encoding/json"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/sim/kube"
)

// Manifests returns the simulated cluster's network-related API objects as a JSON List, in the format of kubectl get -o
// json. The List starts with the objects in others, and omits the cluster's StatefulSets and EgressGroups.
//
// The channel changed is closed when an object in the simulator next changes, or when a fault is injected or repaired.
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
