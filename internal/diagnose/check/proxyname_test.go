package check

import (
	"testing"

	. "github.com/onsi/gomega"
)

func TestCheckTestsTheAgentsOrSaysSo(t *testing.T) {
	g := NewWithT(t)
	f := &clusterState{}
	g.Expect(f.testServiceLabels()).To(BeEmpty())
	g.Expect(f.proxyNameAdvice()).To(BeEmpty())

	f.settings.ServiceProxyName = "towtank"
	g.Expect(f.testServiceLabels()).To(BeEmpty())
	g.Expect(f.proxyNameAdvice()).To(ConsistOf(HaveField("Line()", HavePrefix("! Advice: set proxyAll: true"))))

	f.settings.ProxyAll = true
	g.Expect(f.testServiceLabels()).To(HaveKeyWithValue("service.kubernetes.io/service-proxy-name", "towtank"))
	g.Expect(f.proxyNameAdvice()).To(BeEmpty())
}
