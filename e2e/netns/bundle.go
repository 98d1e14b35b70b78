//go:build linux

package netns

import (
	"encoding/json"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/datapath/openflow"
	"towtank/internal/diagnose/bundle"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

// checkBundles compares each node with its expected state, as a diagnostic bundle does. It returns one violation of
// invariant 1 for each node that differs or cannot be compared. It checks nothing if the cluster is not stable (see
// isStable), or if the kubelet is waiting to retry a Pod.
func (i invariants) checkBundles() (out []invariant.Result) {
	if _, retries := i.c.containers.idle(); retries || !i.c.isStable() {
		return nil
	}
	for _, m := range i.c.nodes() {
		if why := m.bundleDifferences(); why != "" {
			out = append(out, invariant.Result{ID: 1, Node: m.name, Detail: why})
		}
	}
	return out
}

// bundleDifferences compares the node's actual state with the state that the Kubernetes objects call for, as the
// analysis of a diagnostic bundle does. It returns a description of the differences or of an error, or "" if there are
// none. OpenFlow flows without Towtank's cookie are ignored. The comparison detects an agent that depends on input
// which bundles do not record.
func (m *machine) bundleDifferences() string {
	var snapshot json.RawMessage
	if err := m.getJSON("/node", &snapshot); err != nil {
		return err.Error()
	}
	var objects []*unstructured.Unstructured
	m.c.api.Do(func(k *kube.Cluster) {
		for _, kind := range sim.Kinds() {
			for _, x := range k.List(kind) {
				fields, _ := runtime.DefaultUnstructuredConverter.ToUnstructured(x) // API objects always convert
				fields["kind"] = string(kind)
				objects = append(objects, &unstructured.Unstructured{Object: fields})
			}
		}
	})
	differences, err := bundle.Compare(objects, snapshot)
	if err != nil {
		return "comparing as a bundle does: " + err.Error()
	}
	var wrong []string
	for _, d := range differences {
		if f, ok := d.Actual.(*openflow.Flow); !ok || openflow.OurCookie(f.Cookie()) {
			wrong = append(wrong, d.String())
		}
	}
	if len(wrong) == 0 {
		return ""
	}
	return "a bundle would say:\n  " + strings.Join(wrong[:min(len(wrong), maxReported)], "\n  ")
}
