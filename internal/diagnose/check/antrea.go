package check

import (
	"context"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"towtank/agent/shell/antrea"
)

const rowAntrea = "Antrea"

// antreaProtections looks for Antrea security features, such as its policies or encryption, that the cluster uses and
// Towtank does not enforce. It returns a Check for each feature. These Checks pass only if the agent setting
// dropAntreaProtection is true.
//
// An error during the search yields a failed Check if dropAntreaProtection is false and some node or agent is
// unhealthy.
func (c *cluster) antreaProtections(ctx context.Context, f *clusterState) (out []Check) {
	found, err := antrea.Protections(ctx, c.Kube, antrea.Options{Namespace: c.antreaNamespace(ctx)})
	accepted := f.settings.DropAntreaProtection
	for _, name := range found {
		if accepted {
			note := name + " has no effect, as dropAntreaProtection allows"
			out = append(out, Check{What: rowAntrea, OK: true, To: note})
			continue
		}
		out = append(out, Check{What: rowAntrea, To: name, Why: name + " has no effect under Towtank: " +
			"replace or remove it, or set dropAntreaProtection: true"})
	}
	// Once all agents are ready, the migration from Antrea is over, so a failed lookup is no longer reported.
	if err != nil && !accepted && !(&Report{Checks: f.agentChecks()}).OK() {
		why := "cannot tell whether Antrea's policies or encryption are in use: " + err.Error()
		out = append(out, Check{What: rowAntrea, Why: strings.ReplaceAll(why, "\n", "; ")})
	}
	return out
}

// antreaNamespace returns the namespace in which Antrea's agents run. It reads the namespace from the
// ClusterRoleBinding antrea-agent, and falls back to kube-system.
func (c *cluster) antreaNamespace(ctx context.Context) string {
	bindings := c.Dynamic.Resource(rbacv1.SchemeGroupVersion.WithResource("clusterrolebindings"))
	if binding, err := bindings.Get(ctx, "antrea-agent", metav1.GetOptions{}); err == nil {
		subjects, _, _ := unstructured.NestedSlice(binding.Object, "subjects")
		for _, s := range subjects {
			subject, _ := s.(map[string]any)
			if namespace, _ := subject["namespace"].(string); namespace != "" {
				return namespace
			}
		}
	}
	return metav1.NamespaceSystem
}
