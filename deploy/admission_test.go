package deploy_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/onsi/gomega"
	admissionv1 "k8s.io/api/admissionregistration/v1"

	"towtank/deploy"
	"towtank/e2e/apiserver"
)

// A write permission that the admission policy does not cover would let an agent modify the objects of all nodes.
func TestAdmissionPolicyCoversEveryWrite(t *testing.T) {
	g := gomega.NewWithT(t)
	roles, err := apiserver.ReadRoles(deploy.Agent)
	g.Expect(err).NotTo(gomega.HaveOccurred())
	o, err := clusterWithManifests(t).Get("ValidatingAdmissionPolicy", "", "towtank-agent")
	g.Expect(err).NotTo(gomega.HaveOccurred())
	rules := o.(*admissionv1.ValidatingAdmissionPolicy).Spec.MatchConstraints.ResourceRules
	for _, right := range roles[deploy.AgentAccount] {
		if slices.Contains([]string{"get", "list", "watch"}, right.Verb) {
			continue
		}
		operation := admissionv1.OperationType(strings.ToUpper(strings.Replace(right.Verb, "patch", "update", 1)))
		g.Expect(rules).To(gomega.ContainElement(gomega.And(
			gomega.HaveField("APIGroups", gomega.ContainElement(right.Group)),
			gomega.HaveField("Resources", gomega.ContainElement(right.Resource)),
			gomega.HaveField("Operations", gomega.ContainElement(operation)))), right.Access.String())
	}
}

// The API server fills in these fields. matchConstraints is compared as a whole, so a tool such as Argo CD would always
// find a difference if the manifest lacked one.
func TestAdmissionPolicyHasItsDefaults(t *testing.T) {
	g := gomega.NewWithT(t)
	o, err := clusterWithManifests(t).Get("ValidatingAdmissionPolicy", "", "towtank-agent")
	g.Expect(err).NotTo(gomega.HaveOccurred())
	set := func(field string) gomega.OmegaMatcher { return gomega.HaveField(field, gomega.Not(gomega.BeNil())) }
	g.Expect(o.(*admissionv1.ValidatingAdmissionPolicy).Spec.MatchConstraints).To(gomega.And(
		set("MatchPolicy"), set("NamespaceSelector"), set("ObjectSelector"),
		gomega.HaveField("ResourceRules", gomega.HaveEach(set("Scope")))))
}
