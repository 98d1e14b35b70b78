package check

import (
	"context"
	"fmt"
	"regexp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/agent/apis/crd/v1beta1"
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

// withoutDestinations matches the container images of Towtank 0.1 to 0.3. Those releases ignore the field spec.to of an
// Egress.
var withoutDestinations = regexp.MustCompile(`:v?0\.[123](\D|$)`)

func (f *clusterState) egressAdvice(definition *unstructured.Unstructured) (out []string) {
	if definition != nil && !definesDestinations(definition) {
		out = append(out, "the installed definition of Egress lacks spec.to, so the API server drops that field; "+
			"apply deploy/crds.yaml")
	}
	old := 0
	for _, pod := range f.agents {
		if withoutDestinations.MatchString(pod.Spec.Containers[0].Image) {
			old++
		}
	}
	if i := slices.IndexFunc(f.egress, func(e v1beta1.Egress) bool { return len(e.Spec.To) > 0 }); i >= 0 && old > 0 {
		out = append(out, fmt.Sprintf("%d of %d agents are older than 0.4.0, and apply Egress %s to all destinations "+
			"despite its spec.to; finish the upgrade", old, len(f.agents), f.egress[i].Name))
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
