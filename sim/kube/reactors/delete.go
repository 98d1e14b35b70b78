package reactors

import (
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/testing"
	"k8s.io/utils/ptr"

	"towtank/sim/kube"
)

// delete deletes an object. It returns an error for an option that would make a difference and is not modelled.
func (s *server) delete(kind kube.Kind, a testing.DeleteActionImpl) error {
	o, err := s.c.Get(kind, a.Namespace, a.Name)
	if err != nil {
		return err
	}
	m := o.(metav1.Object)
	options := a.DeleteOptions
	if p := options.Preconditions; p != nil && (ptr.Deref(p.UID, m.GetUID()) != m.GetUID() ||
		ptr.Deref(p.ResourceVersion, m.GetResourceVersion()) != m.GetResourceVersion()) {
		return apierrors.NewConflict(a.Resource.GroupResource(), a.Name, errors.New("a precondition has failed"))
	}
	if ptr.Deref(options.PropagationPolicy, "") == metav1.DeletePropagationOrphan {
		return fmt.Errorf("delete of %s with the propagation policy Orphan is not modelled", a.Resource.Resource)
	}
	pod, isPod := o.(*corev1.Pod)
	switch grace := options.GracePeriodSeconds; {
	case !isPod || grace == nil:
	case *grace == 0:
		return s.c.RemovePod(a.Namespace, a.Name)
	case kube.Lingers(pod) > 0:
		const format = "delete of a Pod that terminates slowly, with a grace period of %d s, is not modelled"
		return fmt.Errorf(format, *grace)
	}
	return s.c.Delete(kind, a.Namespace, a.Name)
}
