//go:build linux

package serve

import (
	"fmt"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/shell/antrea"
	"towtank/internal/remote"
)

// crdTemplate is a format string for a CRD without a schema. Its arguments are the group, plural, kind, scope and
// version.
const crdTemplate = `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: %[2]s.%[1]s, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: %[1]s
  names: {plural: %[2]s, kind: %[3]s}
  scope: %[4]s
  versions: [{name: %[5]s, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
`

// Both towtank check and the agent, with its own RBAC permissions, find the Antrea policies and encryption that would
// stop working if Towtank took over.
func TestAntreaProtections(t *testing.T) {
	s := startWithAgentManifests(t)
	agent, err := remote.Connect(s.withToken(t, boundToAgentPod).kubeconfig, "")
	s.Expect(err).NotTo(HaveOccurred())
	find := func() ([]string, error) {
		return antrea.Protections(t.Context(), agent.Kube, antrea.Options{Namespace: "kube-system", PoliciesOff: true})
	}
	settings := func(mode string) {
		s.apply(t, "{apiVersion: v1, kind: ConfigMap, metadata: {name: antrea-config, namespace: kube-system}, "+
			"data: {antrea-agent.conf: 'trafficEncryptionMode: "+mode+"'}}")
	}
	s.Eventually(find, "3m", "200ms").Should(BeEmpty(), "without the CRDs")

	var crds, policies string
	for _, k := range [][]any{
		{"crd.antrea.io", "clusternetworkpolicies", "ClusterNetworkPolicy", "Cluster", "v1beta1"},
		// a version known only through discovery
		{"crd.antrea.io", "networkpolicies", "NetworkPolicy", "Namespaced", "v7"},
		{"policy.networking.k8s.io", "adminnetworkpolicies", "AdminNetworkPolicy", "Cluster", "v1alpha1"},
		{"policy.networking.k8s.io", "baselineadminnetworkpolicies", "BaselineAdminNetworkPolicy", "Cluster",
			"v1alpha1"},
	} {
		crds += fmt.Sprintf(crdTemplate, k...)
		policies += fmt.Sprintf("{apiVersion: %s/%s, kind: %s, metadata: {name: deny}}\n---\n", k[0], k[4], k[2])
	}
	s.apply(t, crds)
	// The second command fails for an object that has no conditions yet.
	s.run("kubectl wait --for=jsonpath={.status.conditions[0].type} crd --all --timeout=3m")
	s.run("kubectl wait --for=condition=Established crd --all --timeout=3m")
	settings("None")
	s.Expect(find()).To(BeEmpty(), "without policies")

	s.apply(t, policies)
	settings("wireGuard")
	want := []string{"Antrea ClusterNetworkPolicy deny", "Antrea NetworkPolicy default/deny", "AdminNetworkPolicy deny",
		"BaselineAdminNetworkPolicy deny",
		"encryption (trafficEncryptionMode: wireGuard in ConfigMap kube-system/antrea-config)"}
	s.Expect(find()).To(Equal(want))
	out, err := s.try(towtank(t) + " check") // no agent runs yet
	s.Expect(err).To(MatchError("exit status 1"))
	for _, name := range want {
		s.Expect(out).To(ContainSubstring("✗ Antrea: " + name + " has no effect"))
	}

	s.run("kubectl delete clusterrolebinding towtank-agent")
	s.Eventually(func() error { _, err := find(); return err }, "3m", "200ms").
		Should(MatchError(ContainSubstring("forbidden")))
}
