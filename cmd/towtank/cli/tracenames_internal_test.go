package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

// The client may reach DNS and two names. Pod web has the same rule for names, but no DNS.
const byNames = `---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: dns}
spec:
  tier: Admin
  priority: 1
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: client}}}}
  egress: [{action: Accept, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}}]}]
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: names}
spec:
  tier: Admin
  priority: 2
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: default}}}
  egress:
  - {action: Accept, to: [{domainNames: [api.example.com, "*.cdn.example"]}]}
  - {action: Deny, to: [{networks: [0.0.0.0/0]}]}
`

var tracedNames = map[string]string{
	"default/client a.cdn.example:443":   `-> a.cdn.example:443 .* made-up address .* verdict: ok`,
	"default/client www.example.com:443": `-> www.example.com:443 .* verdict: drop`,
	"default/client 52.9.9.9:443":        `trace the name.* verdict: drop`,
	"default/web api.example.com:443":    `-> svc/kube-system/kube-dns:53/udp .* cannot look up .* verdict: drop`,
}

func TestTraceByNameInManifests(t *testing.T) {
	text := byNames
	for _, name := range []string{"client", "web"} {
		text += fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {app: %[1]s}}, "+
			"spec: {hostAliases: [{ip: 52.2.2.2, hostnames: [old.cdn.example]}],\n"+
			"containers: [{name: c, image: x}]}}\n", name)
	}
	text += `---
{apiVersion: v1, kind: Service, metadata: {name: pay}, spec: {type: ExternalName, externalName: api.example.com}}
---
{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: late}, spec: {tier: Admin,
  priority: 3, subject: {namespaces: {}}, egress: [{action: Accept, to: [{domainNames: [late.example.com]}]}]}}
---
{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: ssh}, spec: {tier: Admin,
  priority: 0, subject: {namespaces: {}},
  egress: [{action: Deny, to: [{networks: [60.0.0.0/8]}], protocols: [{tcp: {destinationPort: {number: 22}}}]}]}}
`
	file := filepath.Join(t.TempDir(), "shop.yaml")
	NewWithT(t).Expect(os.WriteFile(file, []byte(text), 0o600)).To(Succeed())
	expectTraces(t, file, tracedNames)
	expectTraces(t, file, map[string]string{
		"default/client pay:443":              `-> pay.default.svc.cluster.local:443 .* alias of .* verdict: drop`,
		"default/client api.example.com:22":   `may have an address in 60.0.0.0/8.* verdict: unknown`,
		"default/client old.cdn.example:443":  `52.2.2.2 .* hostAliases.* verdict: drop`,
		"default/client late.example.com:443": `matches late.example.com, but it comes later .* verdict: drop`,
	})
	expectTraces(t, "../../../scenarios/domains/allow.scenario",
		map[string]string{"default/b a.b.cdn.example": `verdict: ok`})
}

// The real client has received an address, and its node has the flows for that.
func TestTraceByNameInABundle(t *testing.T) {
	const commands = `pod kube-system/dns node=n2 k8s-app=kube-dns serve=53/udp
settle
dns api.example.com 52.1.1.1 ttl=1h
lookup default/client api.example.com expect ok
settle`
	const service = `---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec: {selector: {k8s-app: kube-dns}, ports: [{port: 53, protocol: UDP}]}
`
	const options = "option flowLog=all minDomainTTL=2h resolvers=kube-system/kube-dns\n"
	s, _ := realCluster(t, options+fmt.Sprintf(shopScenario, commands)+byNames+service)
	file := bundleOf(t, s)
	expectTraces(t, file, tracedNames)
	expectTraces(t, file, map[string]string{
		"default/client 52.1.1.1:443":        `52.1.1.1 for api.example.com.* n1: no difference .* verdict: ok`,
		"default/client api.example.com:443": `has received 52.1.1.1 for api.example.com.* verdict: ok`,
		"default/db 52.1.1.1:443":            `verdict: drop`,
	})
	NewWithT(t).Expect(outputOf(t, exitOK, "try", file, "--scenario")).To(ContainSubstring("minDomainTTL=2h"))
	out := outputOf(t, exitOK, "try", file)
	if !strings.Contains(out, "n1, n2: no difference") || !strings.Contains(out, "api.example.com ← default/client") {
		t.Error(out)
	}
}
