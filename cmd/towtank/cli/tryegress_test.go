package cli_test

import (
	"fmt"
	"strings"
	"testing"
)

// expectOf runs try on one file.
func expectOf(t *testing.T, input, flags string, code int, want ...string) {
	t.Helper()
	expectTry(t, write(t, "in.yaml", input)+" "+flags, code, want...)
}

func TestTryShowsTheSourceForEachDestination(t *testing.T) {
	to := func(destination string) string {
		return api + strings.Replace(egressOf("podSelector: {}", "172.18.0.60"), "appliedTo",
			"to: [{"+destination+"}], appliedTo", 1)
	}
	input := write(t, "in.yaml", to("cidr: 198.51.100.0/24, except: [198.51.100.128/25]"))
	expectTry(t, input, 0, "outside, 198.51.100.0/24, as 172.18.0.60 ← api",
		"outside, 198.51.100.128/25, as the node ← api", "outside, other than 198.51.100.0/24, as the node ← api")
	expectOf(t, to("cidr: 198.51.100.0/24"), "--against "+input, 0, "ADDRESS", "at 198.51.100.128/25")
	for address, byEgress := range map[string]bool{"198.51.100.1:443": true, "198.51.100.129:443": false} {
		_, out, errs := call(t, "", "trace", input, "default/api-0", address)
		if !strings.Contains(out, "source=") || strings.Contains(out, "source=172.18.0.60") != byEgress {
			t.Errorf("trace to %s, by the Egress %v:\n%s%s", address, byEgress, out, errs)
		}
	}
}

func TestTryWithAPoolForEachZone(t *testing.T) {
	const zone = "topology.kubernetes.io/zone"
	input := api + workload("Deployment", "fixed", "", "nodeSelector: {"+zone+": west}, "+at81) +
		object("Egress", "out", "spec: {externalIPPools: [east, west], appliedTo: {podSelector: {}}, "+
			"to: [{cidr: 198.51.100.0/24}]}")
	for i, name := range []string{"east", "west"} {
		input += object("ExternalIPPool", name, fmt.Sprintf("spec: {nodeSelector: {matchLabels: {%s: %s}}, "+
			"ipRanges: [{start: 172.18.0.6%d, end: 172.18.0.6%[3]d}]}", zone, name, i))
	}
	expectOf(t, input, "", 0, "as 172.18.0.60 or 172.18.0.61 ← api\n", "as 172.18.0.61 ← fixed\n")
}

func TestTryFollowsStrictEgress(t *testing.T) {
	input := api + strings.Replace(egressOf("podSelector: {}", "172.18.0.60"), "nodeSelector: {}",
		"nodeSelector: {matchLabels: {role: none}}", 1)
	input += object("Node", "n1", "")
	expectOf(t, input, "", 1, "leaves the cluster by Egress out, and no node has", "✗ (1)")
	input += object("ConfigMap", "towtank-agent", `data: {settings.yaml: "strictEgress: false"}`)
	expectOf(t, input, "", 1, "with the address of its node, not by Egress out", "✓ as")
}

func TestTryFollowsExceptCIDRs(t *testing.T) {
	input := api + egressOf("podSelector: {}", "172.18.0.60")
	settings := object("ConfigMap", "towtank-agent", `data: {settings.yaml: "exceptCIDRs: [198.51.100.0/24]"}`)
	expectOf(t, input+settings, "", 0, "outside, 198.51.100.0/24, as the node ← api")
}

func TestTryWarnsOfAnEgressThatNeverApplies(t *testing.T) {
	for to, code := range map[string]int{
		"cidr: 198.51.100.0/24": 0, "cidr: 198.51.100.0/24, except: [198.51.100.0/24]": 1, `cidr: "2001:db8::/32"`: 1,
	} {
		egress := egressOf("podSelector: {}", "172.18.0.60")
		egress = strings.Replace(egress, "appliedTo", "to: [{"+to+"}], appliedTo", 1)
		expectOf(t, api+egress, "--strict", code)
		expectOf(t, api+egress, "--strict --disable egress-never-applies", 0)
	}
	expectOf(t, api+egressOf("podSelector: {matchLabels: {app: none}}", "172.18.0.60"), "--strict", 1,
		"[egress-never-applies]")
}

func TestTryAgainstWarnsOfAnEgressThatLosesItsNode(t *testing.T) {
	working := api + egressOf("podSelector: {}", "172.18.0.60")
	misspelt := strings.Replace(working, "externalIPPool: ", "externalIPPool: x", 1)
	expectOf(t, misspelt, "--strict --against "+write(t, "old.yaml", working), 1,
		"no node holds its address", "does not exist", "[egress-never-applies]")
	expectOf(t, misspelt, "--strict --against "+write(t, "old.yaml", misspelt), 0)
}
