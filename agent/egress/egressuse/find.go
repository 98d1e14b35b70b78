package egressuse

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// Finding says why no Pod uses an Egress, as the reason and the message of the condition Unused. The zero value means
// that a Pod uses the Egress.
type Finding struct{ Reason, Message string }

// pageSize is the number of Pods in one response. It is small, because the first Pod usually ends the search.
const pageSize = 20

// Find returns a Finding for each Egress, by name. The list must have all Egresses of the cluster. For each Egress,
// Find reads the selected Pods from the API server, until it finds one that uses the Egress. strictEgress is the
// agents' setting.
func Find(ctx context.Context, api coreclient.CoreV1Interface, egresses []v1beta1.Egress,
	strictEgress bool) (map[string]Finding, error) {
	if len(egresses) == 0 {
		return nil, nil
	}
	namespaces, err := api.Namespaces().List(ctx, metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		return nil, fmt.Errorf("list Namespaces: %w", err)
	}
	s := search{strictEgress: strictEgress, namespaceLabels: map[string]labels.Set{}}
	for i := range namespaces.Items {
		s.namespaceLabels[namespaces.Items[i].Name] = namespaces.Items[i].Labels
	}
	for i := range egresses {
		s.egresses = append(s.egresses, &egresses[i])
	}
	s.pods = func(namespaces []string, with labels.Selector) podSeq { return listPods(ctx, api, namespaces, with) }
	return s.run()
}

// FindAmong is like Find for a list of all Egresses, Namespaces and Pods of a cluster.
func FindAmong(objects []runtime.Object, strictEgress bool) map[string]Finding {
	s := search{strictEgress: strictEgress, namespaceLabels: map[string]labels.Set{}}
	podsIn := map[string][]*corev1.Pod{}
	for _, object := range objects {
		switch o := object.(type) {
		case *v1beta1.Egress:
			s.egresses = append(s.egresses, o)
		case *corev1.Namespace:
			s.namespaceLabels[o.Name] = o.Labels
		case *corev1.Pod:
			podsIn[o.Namespace] = append(podsIn[o.Namespace], o)
			podsIn[metav1.NamespaceAll] = append(podsIn[metav1.NamespaceAll], o)
		}
	}
	s.pods = func(namespaces []string, with labels.Selector) podSeq {
		return func(yield func(*corev1.Pod, error) bool) {
			for _, namespace := range namespaces {
				for _, pod := range podsIn[namespace] {
					if with.Matches(labels.Set(pod.Labels)) && !yield(pod, nil) {
						return
					}
				}
			}
		}
	}
	findings, _ := s.run() // Only a request to the API server can fail.
	return findings
}

func (s *search) run() (findings map[string]Finding, err error) {
	slices.SortFunc(s.egresses, CompareAge)
	findings = map[string]Finding{}
	for _, e := range s.egresses {
		findings[e.Name], err = s.examine(e)
		if err != nil {
			return nil, fmt.Errorf("list the Pods of Egress %s: %w", e.Name, err)
		}
	}
	return findings, nil
}

type podSeq = iter.Seq2[*corev1.Pod, error]

// search holds the inputs of one call to Find or FindAmong.
type search struct {
	// pods yields the Pods of the given Namespaces that match the selector.
	pods            func(namespaces []string, with labels.Selector) podSeq
	namespaceLabels map[string]labels.Set
	egresses        []*v1beta1.Egress // the oldest first
	strictEgress    bool
}

func (s *search) examine(e *v1beta1.Egress) (Finding, error) {
	to := e.Spec.AppliedTo
	if to == (v1beta1.AppliedTo{}) {
		return noPods("it has neither a podSelector nor a namespaceSelector"), nil
	}
	namespaces := s.namespacesOf(to.NamespaceSelector)
	if len(namespaces) == 0 {
		return noPods("no Namespace matches " + metav1.FormatLabelSelector(to.NamespaceSelector)), nil
	}
	var winners []string
	for pod, err := range s.pods(namespaces, selectorOf(to.PodSelector)) {
		if err != nil {
			return Finding{}, err
		}
		ignoresPod := func(r *v1beta1.Egress) bool { return !Selects(r, pod, s.namespaceLabels[pod.Namespace]) }
		if ignoresPod(e) {
			continue
		}
		names := overriders(e, slices.DeleteFunc(slices.Clone(s.egresses), ignoresPod), s.strictEgress)
		if len(names) == 0 {
			return Finding{}, nil
		}
		winners = append(winners, names...)
	}
	if len(winners) > 0 {
		slices.Sort(winners)
		names := strings.Join(slices.Compact(winners), " or ")
		return Finding{v1beta1.ReasonOverridden, "all its Pods use the older Egress " + names}, nil
	}
	if selectorOf(to.PodSelector).Empty() {
		return noPods("its Namespaces have no Pod on the Pod network"), nil
	}
	selector := metav1.FormatLabelSelector(to.PodSelector)
	return noPods("its Namespaces have no Pod with " + selector + " on the Pod network"), nil
}

func noPods(why string) Finding {
	return Finding{v1beta1.ReasonNoPods, "spec.appliedTo selects no Pod: " + why}
}

// namespacesOf returns the Namespaces that match a namespaceSelector, or only NamespaceAll if it has no requirements.
func (s *search) namespacesOf(namespaceSelector *metav1.LabelSelector) []string {
	selector := selectorOf(namespaceSelector)
	if selector.Empty() {
		return []string{metav1.NamespaceAll}
	}
	isOther := func(name string) bool { return !selector.Matches(s.namespaceLabels[name]) }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.namespaceLabels)), isOther)
}

// listPods yields the Pods of the given Namespaces that match the selector. It reads a page only when it is needed.
func listPods(ctx context.Context, api coreclient.CoreV1Interface, namespaces []string, with labels.Selector) podSeq {
	return func(yield func(*corev1.Pod, error) bool) {
		options := metav1.ListOptions{LabelSelector: with.String(), Limit: pageSize}
		if !with.Empty() {
			// To fill a page, etcd may have to read all Pods. The API server's cache filters them cheaply.
			options.ResourceVersion = "0"
			options.Limit = 0
		}
		for rest := namespaces; len(rest) > 0; {
			page, err := api.Pods(rest[0]).List(ctx, options)
			if err != nil {
				yield(nil, err)
				return
			}
			for i := range page.Items {
				if !yield(&page.Items[i], nil) {
					return
				}
			}
			options.Continue = page.Continue
			if page.Continue == "" {
				rest = rest[1:]
			}
		}
	}
}
