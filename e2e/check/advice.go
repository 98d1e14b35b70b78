package check

import (
	"context"
	"fmt"
	"regexp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/utils/ptr"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config"
	"towtank/internal/agent/defaults"
)

// defaultsAdvice recommends the latest recommended settings to a cluster that selects none, or older ones. A version
// that this program does not know is a newer one.
func (f *clusterState) defaultsAdvice() []Check {
	selected := f.settings.Defaults
	isOld := selected != defaults.Latest && slices.Contains(defaults.Versions(), selected)
	if !f.hasSettings || (selected != "" && !isOld) {
		return nil
	}
	found := "the agents run without the recommended settings"
	if isOld {
		found = "the agents have the recommended settings of " + selected
	}
	text := fmt.Sprintf("%s; set defaults: %q once all agents run %[2]s.0 or later (see docs/reference/settings.md)",
		found, defaults.Latest)
	return []Check{{What: "Advice", To: text, OK: true, Advice: true}}
}

// egressAdvice returns recommendations about settings and upgrades for a cluster that uses Egresses or ExternalIPPools.
func (c *cluster) egressAdvice(ctx context.Context, f *clusterState) (out []Check) {
	pools, err := c.CRD.ExternalIPPools().List(ctx, metav1.ListOptions{Limit: 1})
	hasPools := err == nil && len(pools.Items) > 0
	var definition *unstructured.Unstructured
	if len(f.egress) > 0 {
		definitions := schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1",
			Resource: "customresourcedefinitions"}
		// If the CRD cannot be read, the advice about it is left out.
		definition, _ = c.Dynamic.Resource(definitions).Get(ctx, "egresses.crd.antrea.io", metav1.GetOptions{})
	}
	for _, text := range slices.Concat(f.egressAdvice(hasPools, definition), f.routerAdvice(hasPools)) {
		out = append(out, Check{What: "Advice", To: text, OK: true, Advice: true})
	}
	return out
}

// routerAdvice warns that the status of a pool address cannot show a lost router, if the agents do not probe routers.
func (f *clusterState) routerAdvice(hasPools bool) []string {
	if !hasPools || !f.hasSettings || f.settings.ReleaseUnhealthy {
		return nil
	}
	return []string{"set releaseUnhealthy: true once all agents run 0.7.0 or later; without it, routers are not " +
		"probed, so the status of a pool address does not show a lost router"}
}

// withoutDestinations matches the container images of Towtank 0.1 to 0.3. Those releases ignore the field spec.to of an
// Egress.
var withoutDestinations = regexp.MustCompile(`:v?0\.[123](\D|$)`)

func (f *clusterState) egressAdvice(hasPools bool, definition *unstructured.Unstructured) (out []string) {
	if hasPools && ptr.Deref(f.settings.Failback, true) {
		out = append(out, "set failback: false, so that addresses do not move again when a node returns")
	}
	if hasPools && len(f.egress) > 0 && !f.settings.StrictEgress {
		const advice = "set strictEgress: true, so that Pods never use their node's address in place of an Egress IP"
		out = append(out, advice)
	}
	hasTunnels := f.settings.TrafficMode != string(config.NoEncap)
	if hasPools && hasTunnels && f.settings.AgentGrace == "" {
		out = append(out, "set agentGrace: 5m once all agents run 0.6.0 or later, "+
			"so that addresses stay on a node that forwards without its agent")
	}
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
