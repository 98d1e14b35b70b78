package check

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// retiredAdvice lists the retired settings in the agents' ConfigMap that ask for another behaviour than the present
// one.
func (f *clusterState) retiredAdvice() (out []Check) {
	for _, note := range f.settings.RetiredNotes {
		out = append(out, Check{What: "Advice", To: "the setting " + note, OK: true, Advice: true})
	}
	return out
}

// egressAdvice returns recommendations about upgrades for a cluster that uses Egresses.
func (c *cluster) egressAdvice(ctx context.Context, f *clusterState) (out []Check) {
	var definition *unstructured.Unstructured
	if len(f.egress) > 0 {
		definitions := schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1",
			Resource: "customresourcedefinitions"}
		// If the CRD cannot be read, the advice about it is left out.
		definition, _ = c.Dynamic.Resource(definitions).Get(ctx, "egresses.crd.antrea.io", metav1.GetOptions{})
	}
	for _, text := range f.egressAdvice(definition) {
		out = append(out, Check{What: "Advice", To: text, OK: true, Advice: true})
	}
	return out
}

func (f *clusterState) egressAdvice(definition *unstructured.Unstructured) (out []string) {
	if definition != nil && !definesDestinations(definition) {
		out = append(out, "the installed definition of Egress lacks spec.to, so the API server drops that field; "+
			"apply deploy/crds.yaml")
	}
	return out
}

func definesDestinations(definition *unstructured.Unstructured) bool {
	versions, _, _ := unstructured.NestedSlice(definition.Object, "spec", "versions")
	return slices.ContainsFunc(versions, func(v any) bool {
		version, _ := v.(map[string]any)
		_, found, _ := unstructured.NestedFieldNoCopy(version, "schema", "openAPIV3Schema", "properties", "spec",
			"properties", "to")
		return found && version["storage"] == true
	})
}
