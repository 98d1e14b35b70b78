package check

import (
	"testing"

	. "github.com/onsi/gomega"
)

func TestPolicyOnlyModeFailsAndSuggestsNoSettings(t *testing.T) {
	data := map[string]string{"antrea-agent.conf": "trafficEncapMode: networkPolicyOnly"}
	NewWithT(t).Expect(translationChecks("antrea-config", data, defaultDNSService)).To(ConsistOf(
		And(HaveField("OK", false), HaveField("Why", ContainSubstring("this cluster cannot migrate")))))
}

func TestTranslatedResolversNameTheClustersDNS(t *testing.T) {
	data := map[string]string{"antrea-agent.conf": "dnsServerOverride: 192.0.2.53"}
	NewWithT(t).Expect(translationChecks("antrea-config", data, "kube-system/coredns")).To(ConsistOf(
		HaveField("To", ContainSubstring("resolvers:\n    - kube-system/coredns\n    - 192.0.2.53"))))
}
