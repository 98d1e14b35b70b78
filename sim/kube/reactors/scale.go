package reactors

import (
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv1 "k8s.io/api/autoscaling/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/testing"

	"towtank/sim/kube"
)

// checkSupported returns an error for a dry run, and for a get of a subresource that is not modelled. The simulator
// would otherwise silently ignore these options.
func checkSupported(action testing.Action) error {
	var dryRun []string
	switch a := action.(type) {
	case testing.CreateActionImpl:
		dryRun = a.CreateOptions.DryRun
	case testing.UpdateActionImpl:
		dryRun = a.UpdateOptions.DryRun
	case testing.PatchActionImpl:
		dryRun = a.PatchOptions.DryRun
	case testing.DeleteActionImpl:
		dryRun = a.DeleteOptions.DryRun
	case testing.GetActionImpl:
		if a.Subresource != "" && a.Subresource != "scale" && a.Subresource != "status" {
			return fmt.Errorf("get of %s/%s is not modelled", a.Resource.Resource, a.Subresource)
		}
	}
	if len(dryRun) > 0 {
		return fmt.Errorf("%s of %s as a dry run is not modelled", action.GetVerb(), action.GetResource().Resource)
	}
	return nil
}

// scale returns the scale subresource of a Deployment, ReplicaSet or StatefulSet. If newScale is not nil, it first sets
// the object's replicas from newScale.
func (s *server) scale(kind kube.Kind, namespace, name string, newScale *autoscalingv1.Scale) (runtime.Object, error) {
	o, err := s.c.Get(kind, namespace, name)
	if err != nil {
		return nil, err
	}
	o = o.DeepCopyObject()
	var m *metav1.ObjectMeta
	var replicas *int32
	var current int32
	var selector *metav1.LabelSelector
	switch w := o.(type) {
	case *appsv1.Deployment:
		m = &w.ObjectMeta
		replicas = w.Spec.Replicas
		current = w.Status.Replicas
		selector = w.Spec.Selector
	case *appsv1.ReplicaSet:
		m = &w.ObjectMeta
		replicas = w.Spec.Replicas
		current = w.Status.Replicas
		selector = w.Spec.Selector
	case *appsv1.StatefulSet:
		m = &w.ObjectMeta
		replicas = w.Spec.Replicas
		current = w.Status.Replicas
		selector = w.Spec.Selector
	}
	if replicas == nil {
		return nil, fmt.Errorf("%s/scale is not modelled", kind.Resource().Resource)
	}
	if newScale != nil {
		*replicas, m.ResourceVersion = newScale.Spec.Replicas, newScale.ResourceVersion
		if _, err := s.c.Update(o); err != nil {
			return nil, err
		}
		return s.scale(kind, namespace, name, nil)
	}
	return &autoscalingv1.Scale{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, UID: m.UID, ResourceVersion: m.ResourceVersion},
		Spec:       autoscalingv1.ScaleSpec{Replicas: *replicas},
		Status:     autoscalingv1.ScaleStatus{Replicas: current, Selector: metav1.FormatLabelSelector(selector)},
	}, nil
}
