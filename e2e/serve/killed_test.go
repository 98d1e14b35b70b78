//go:build linux

package serve

import (
	"fmt"
	"testing"

	. "github.com/onsi/gomega"
)

const apiServiceTemplate = `apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.%[1]s.example.com}
spec:
  group: %[1]s.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  insecureSkipTLSVerify: true
  service: {namespace: default, name: %[1]s}
`

// The cleanup steps in docs/reference/serve.md remove the objects that a killed towtank serve leaves in a cluster that
// it had joined.
func TestCleanUpAfterKill(t *testing.T) {
	host := startAPIServer(t)
	kept := fmt.Sprintf(apiServiceTemplate, "kept")
	deleted := fmt.Sprintf(apiServiceTemplate, "deleted")
	host.apply(t, nodeDeletionWebhook+"---\n"+kept+"---\n"+deleted)
	s := start(t, "--kubeconfig", host.kubeconfig)
	host.eventually("kubectl get crd -o name").
		Should(And(ContainSubstring("kept.example.com"), ContainSubstring("deleted.example.com")))
	host.eventually("kubectl get validatingwebhookconfiguration guard -o yaml").Should(ContainSubstring("passed-over"))
	s.Expect(s.process.Process.Kill()).To(Succeed())
	s.Expect(s.process.Wait()).To(MatchError("signal: killed"))

	host.run("kubectl delete apiservice v1.deleted.example.com --wait=false")
	s.Expect(host.run("kubectl get apiservice v1.deleted.example.com -o yaml")).
		To(ContainSubstring("deletionTimestamp"))
	host.run("kubectl -n kube-system delete lease towtank-tank") // instead of waiting until it expires
	host.run(towtank(t) + " serve --kubeconfig " + host.kubeconfig + " -- true")

	s.Eventually(host.try, shortTimeout).WithArguments("kubectl get apiservice,crd -o name").
		ShouldNot(Or(ContainSubstring("deleted"), ContainSubstring("placeholder")))
	s.Expect(host.run("kubectl get apiservice v1.kept.example.com -o jsonpath={.spec.service.name}")).To(Equal("kept"))
	s.Expect(host.run("kubectl get apiservice,validatingwebhookconfiguration -o yaml")).
		NotTo(ContainSubstring("passed-over"))
	s.Expect(host.run("kubectl get nodes,mutatingadmissionpolicies -o name")).NotTo(ContainSubstring("/"))
}
