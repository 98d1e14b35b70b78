package selection

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// After each random write, the index and its callbacks must agree with matching every selector against every Pod.
func TestAgainstMatchingAll(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	pick := func(list ...string) string { return list[random.IntN(len(list))] }
	meta := func() metav1.ObjectMeta {
		set, _ := labels.ConvertSelectorToLabelsMap(pick("", "a=1", "a=2", "a=1,b=1", "b=2"))
		return metav1.ObjectMeta{Labels: set}
	}
	randomSelector := func() *metav1.LabelSelector {
		if random.IntN(3) == 0 {
			return nil
		}
		s, _ := metav1.ParseToLabelSelector(pick("", "a=1", "a in (1,2)", "!a", "b,a notin (1)", "a=1,b=1"))
		return s
	}
	reported := map[string]bool{}
	x := New(func(id, pod string, picked bool) {
		if reported[id+pod] == picked {
			t.Errorf("told again that %s picks %s: %t", id, pod, picked)
		}
		reported[id+pod] = picked
	})
	keys := []string{"m/p", "m/q", "n/p", "n/q"}
	pods := map[string]*corev1.Pod{}
	namespaces := map[string]*corev1.Namespace{}
	selectors := map[string][2]*metav1.LabelSelector{}
	scopes := map[string]string{}
	for range 3000 {
		pod := pick(keys...)
		ns := pick("m", "n")
		id := pick("x", "y")
		switch random.IntN(5) {
		case 0, 1:
			pods[pod] = &corev1.Pod{ObjectMeta: meta(), Spec: corev1.PodSpec{HostNetwork: random.IntN(5) == 0}}
			if random.IntN(5) == 0 {
				pods[pod] = nil
			}
			x.SetPod(pod, pods[pod])
		case 2:
			namespaces[ns] = (&corev1.Namespace{ObjectMeta: meta()})
			if random.IntN(5) == 0 {
				namespaces[ns] = nil
			}
			x.SetNamespace(ns, namespaces[ns])
		default:
			selectors[id] = [2]*metav1.LabelSelector{randomSelector(), randomSelector()}
			scopes[id] = pick("", "", "m")
			x.SetSelectorIn(id, scopes[id], selectors[id][0], selectors[id][1])
		}
		for id, s := range selectors {
			for _, key := range keys {
				pod := pods[key]
				ns := namespaces[key[:1]]
				want := pod != nil && !pod.Spec.HostNetwork && (s[0] != nil || s[1] != nil) &&
					(scopes[id] == "" || scopes[id] == key[:1]) &&
					(s[0] == nil || parse(s[0]).Matches(labels.Set(pod.Labels))) &&
					(s[1] == nil || (ns != nil && parse(s[1]).Matches(labels.Set(ns.Labels))))
				if reported[id+key] != want || slices.Contains(x.Pods(id), key) != want {
					t.Fatalf("%v picks %s: want %t; Pod %v, Namespace %v", s, key, want, pod, ns)
				}
			}
		}
	}
}

// A Pod is evaluated only against the selectors that require one of its labels, however many others there are.
func TestPodCostsNoMoreWithOtherSelectors(t *testing.T) {
	x := New(func(int, string, bool) {})
	for i := range 1000 {
		x.SetSelector(i, &metav1.LabelSelector{MatchLabels: map[string]string{"app": fmt.Sprint(i)}}, nil)
	}
	matches := 0
	for _, s := range x.selectors {
		s.pods = countingSelector{s.pods, &matches}
	}
	x.SetPod("n/p", &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{"app": "7"}}})
	if matches != 1 || len(x.Pods(7)) != 1 {
		t.Errorf("%d selectors were matched, and the one picks %v", matches, x.Pods(7))
	}
}

type countingSelector struct {
	labels.Selector
	matches *int
}

func (c countingSelector) Matches(l labels.Labels) bool {
	*c.matches++
	return c.Selector.Matches(l)
}

// Pods in other namespaces do not count towards the scope of a selector that is limited to certain Namespaces.
func TestSizeOfScope(t *testing.T) {
	x := New(func(string, string, bool) {})
	web := map[string]string{"app": "web"}
	team := map[string]string{"team": "a"}
	x.SetNamespace("own", &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Labels: team}})
	x.SetLabels("own/web", web, true)
	x.SetLabels("own/db", nil, true)
	for _, name := range []string{"a", "b", "c"} {
		x.SetLabels("stranger/"+name, web, true)
	}
	all := &metav1.LabelSelector{}
	ofWeb := &metav1.LabelSelector{MatchLabels: web}
	ofTeam := &metav1.LabelSelector{MatchLabels: team}
	twice := &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{
		{Key: "app", Operator: metav1.LabelSelectorOpIn, Values: []string{"web", "web"}}}}
	for i, c := range []struct {
		scope Scope
		want  int
	}{
		{ScopeOf("", all, nil), 5}, {ScopeOf("", ofWeb, nil), 4}, {ScopeOf("", twice, nil), 4},
		{ScopeOf("own", ofWeb, nil), 2}, {ScopeOf("", ofWeb, ofTeam), 2},
	} {
		if got := x.Size(c.scope); got != c.want {
			t.Errorf("scope %d has %d Pods, want %d", i, got, c.want)
		}
	}
}
