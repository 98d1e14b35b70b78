//go:build linux

package serve

import (
	"testing"

	. "github.com/onsi/gomega"
)

// towtank try finds the same mistakes in the manifests and in a served cluster that runs them. A Pod in that cluster
// stays Pending until its Secret exists.
func TestServeAgreesWithTry(t *testing.T) {
	s := start(t, "--no-controller-manager", "--strict")
	const file = "testdata/faults.yaml"
	s.run("kubectl apply -f " + file)
	s.eventually("kubectl get events").Should(And(ContainSubstring(`secret "db" not found`),
		ContainSubstring(`readinessProbe.httpGet.port is "htpp"`)))
	s.Expect(s.run("kubectl get pod db -o jsonpath={.status.phase}")).To(Equal("Pending"))
	s.run("kubectl create secret generic db")
	s.run("kubectl wait --for=condition=Ready pod/db --timeout=1m")
	s.Expect(s.run("kubectl get pod web")).To(MatchRegexp(`0/1 +Running`))
	s.eventually("kubectl get apiservice v1.metrics.example.com").Should(ContainSubstring("Local"))

	for _, input := range []string{file, s.url} {
		out, err := s.try(towtank(t) + " try " + input)
		s.Expect(err).To(MatchError("exit status 1"), out)
		s.Expect(out).To(And(ContainSubstring("Ingress default/shop leads to Service default/shop,"),
			ContainSubstring("ValidatingWebhookConfiguration admission leads to port 443"),
			ContainSubstring("APIService v1.metrics.example.com leads to port 443")), input)
	}
}
