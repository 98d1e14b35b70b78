package migration

import (
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

func TestSettingsAreTranslated(t *testing.T) {
	g := NewWithT(t)
	got, err := Translate(map[string]string{agentFile: `
trafficEncapMode: NOENCAP
tunnelType: vxlan
defaultMTU: 8950
serviceCIDR: 10.43.0.0/16
serviceCIDRv6: fd43::/112
dnsServerOverride: 10.43.0.53:53
fqdnCacheMinTTL: 90
egress: {exceptCIDRs: [192.0.2.0/24], maxEgressIPsPerNode: 0}
antreaProxy: {proxyAll: yes, proxyLoadBalancerIPs: false, defaultLoadBalancerMode: DSR, skipServices: [a/b],
  nodePortAddresses: [10.1.0.0/16], serviceProxyName: antrea}`})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(got.Losses).To(BeEmpty())
	g.Expect(strings.Join(got.Lines(), "\n")).To(MatchYAML(`{networkPolicy: enforce, trafficMode: noEncap,
  tunnelType: vxlan, mtu: 8950, serviceCIDRs: [], resolvers: [kube-system/kube-dns, 10.43.0.53], minDomainTTL: 90s,
  exceptCIDRs: [192.0.2.0/24], maxEgressIPsPerNode: 255, proxyAll: true, proxyLoadBalancerIPs: false,
  loadBalancerMode: dsr, skipServices: [a/b], nodePortAddresses: [10.1.0.0/16], serviceProxyName: antrea}`))
}

func TestMeaningsThatDependOnOtherKeys(t *testing.T) {
	const cidrs = "serviceCIDR: 10.43.0.0/16, serviceCIDRv6: 'fd43::/112'"
	for _, c := range []struct {
		text, setting string
		want          any
	}{
		{"antreaProxy: {proxyAll: true}", "nodePortAddresses", []any{"0.0.0.0/0", "::/0"}},
		{"antreaProxy: {proxyAll: false}", "nodePortAddresses", nil},
		{"antreaProxy: {proxyAll: true, enable: false}", "proxyAll", nil},
		{"antreaProxy: {proxyAll: true, nodePortAddresses: [intranet]}", "nodePortAddresses", nil},
		{"{" + cidrs + "}", "serviceCIDRs", []any{}},
		{"{" + cidrs + ", antreaProxy: {enable: false}}", "serviceCIDRs", []any{"10.43.0.0/16", "fd43::/112"}},
		{"{" + cidrs + ", featureGates: {AntreaProxy: false}}", "serviceCIDRs", []any{"10.43.0.0/16", "fd43::/112"}},
	} {
		g := NewWithT(t)
		got, err := Translate(map[string]string{agentFile: c.text})
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(asJSON(got.Settings[c.setting])).To(Equal(asJSON(c.want)), c.text)
	}
}

func TestPolicyOnlyModeCannotMigrate(t *testing.T) {
	g := NewWithT(t)
	got, err := Translate(map[string]string{agentFile: "trafficEncapMode: NetworkPolicyOnly"})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(got.Obstacle).To(HavePrefix("trafficEncapMode is networkPolicyOnly: this cluster cannot migrate"))
}

func TestRoutablePodsOnASecondInterface(t *testing.T) {
	g := NewWithT(t)
	const text = "{noSNAT: true, trafficEncapMode: noEncap, transportInterface: eth1}"
	got, err := Translate(map[string]string{agentFile: text})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(got.Losses).To(BeEmpty())
	g.Expect(got.Lines()).To(ContainElements("noSNAT: true", "transportInterface: eth1"))
}

func TestLossesAreNamed(t *testing.T) {
	for text, want := range map[string]string{
		"{noSNAT: false, tunnelPort: 0, apiPort: 1, egress: {exceptCIDRs: }, future: ''}": "",

		"nodePortLocal: {enable: false, portRange: 1-2}":   "",
		"nodePortLocal: {enable: true, portRange: 1-2}":    "nodePortLocal.enable",
		"{noSNAT: true, transportInterface: a/b}":          "transportInterface noSNAT",
		"featureGates: {BGPPolicy: true, Egress: true}":    "featureGates.BGPPolicy",
		"{egress: {future: 1}, featureGates: {New: true}}": "egress.future featureGates.New",
		"{tunnelType: gre, defaultMTU: 900}":               "defaultMTU tunnelType",
		"dnsServerOverride: 10.0.0.1:5353":                 "dnsServerOverride",
		"egress: {exceptCIDRs: [intranet]}":                "egress.exceptCIDRs",
	} {
		g := NewWithT(t)
		got, err := Translate(map[string]string{agentFile: text, controllerFile: text})
		g.Expect(err).NotTo(HaveOccurred())
		var keys []string
		for _, loss := range got.Losses {
			keys = append(keys, loss.Key)
		}
		g.Expect(strings.Join(keys, " ")).To(Equal(want), text)
		g.Expect(got.Lines()).To(Equal([]string{"networkPolicy: enforce", "serviceCIDRs: []"}), text)
	}
}

func TestErrorsNameTheFile(t *testing.T) {
	for _, file := range []string{agentFile, controllerFile, cniFile} {
		data := map[string]string{agentFile: ""}
		data[file] = "a: 1\nb: ["
		_, err := Translate(data)
		NewWithT(t).Expect(err).To(MatchError(MatchRegexp(file + ".*line 2")))
	}
}
