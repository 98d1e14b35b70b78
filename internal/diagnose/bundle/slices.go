package bundle

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"towtank/internal/try/model"
	"towtank/lib/escape"
)

// staleSlices finds the Services whose EndpointSlices do not list exactly the ready Pods that the Service selects. It
// returns a warning for each such Service, keyed by "namespace/name".
//
// These Services need special treatment in a simulation. The simulated controller would regenerate their slices, and so
// hide the stale data that the real agents received.
func (a *apiObjects) staleSlices() map[string]string {
	listed := map[string][]string{}
	pods := map[string][]*corev1.Pod{}
	for _, s := range a.Slices {
		if s.Labels[discoveryv1.LabelManagedBy] != "endpointslice-controller.k8s.io" {
			continue
		}
		key := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
		for _, e := range s.Endpoints {
			if e.TargetRef != nil && ptr.Deref(e.Conditions.Ready, true) {
				listed[key] = append(listed[key], e.TargetRef.Name)
			}
		}
	}
	for _, p := range a.Pods {
		if p.Status.PodIP != "" && p.Status.Phase != corev1.PodSucceeded && p.Status.Phase != corev1.PodFailed {
			pods[p.Namespace] = append(pods[p.Namespace], p)
		}
	}
	stale := map[string]string{}
	for key, svc := range a.Services {
		if len(svc.Spec.Selector) == 0 || svc.Spec.Type == corev1.ServiceTypeExternalName {
			continue
		}
		var picked []string
		selector := labels.SelectorFromValidatedSet(svc.Spec.Selector)
		for _, p := range pods[svc.Namespace] {
			if selector.Matches(labels.Set(p.Labels)) && (svc.Spec.PublishNotReadyAddresses || model.IsReady(p)) {
				picked = append(picked, p.Name)
			}
		}
		if has, should := formatPodNames(listed[key]), formatPodNames(picked); has != should {
			stale[key] = escape.Line(fmt.Sprintf("Service %s has %s in its EndpointSlices, and its selector picks %s: "+
				"does kube-controller-manager run? It is simulated with these slices, without a selector", key, has,
				should))
		}
	}
	return stale
}

func formatPodNames(list []string) string {
	return cmp.Or(strings.Join(slices.Compact(slices.Sorted(slices.Values(list))), ", "), "no ready Pod")
}
