package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

// labelledServices lead to the Pod web. The shop's own Services have no label.
const labelledServices = `---
apiVersion: v1
kind: Service
metadata: {name: ours, labels: {service.kubernetes.io/service-proxy-name: towtank}}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: foreign, labels: {service.kubernetes.io/service-proxy-name: mesh}}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`

func expectTryHonoursProxyName(t *testing.T, input string) {
	t.Helper()
	NewWithT(t).Expect(outputOf(t, exitOK, "try", input)).To(And(
		Not(ContainSubstring("Service default/ours is")),
		ContainSubstring("Service default/web is left to kube-proxy by the setting serviceProxyName: not tested"),
		ContainSubstring(`Service default/foreign is served by the proxy "mesh"`),
	))
}

func TestServiceProxyNameInABundle(t *testing.T) {
	scenario := strings.Replace(shopScenario, "tunnel=vxlan", "tunnel=vxlan serviceProxyName=towtank", 1)
	source, _ := realCluster(t, fmt.Sprintf(scenario, "")+labelledServices)
	file := bundleOf(t, source)
	expectTryHonoursProxyName(t, file)
	// Only kube-proxy masquerades the client.
	expectTraces(t, file, map[string]string{
		"default/client svc/default/ours":    `verdict: ok source=10.10.1.2 `,
		"default/client svc/default/web":     `kube-proxy serves this connection.* verdict: ok source=10.10.1.1 `,
		"default/client svc/default/foreign": `served by the proxy "mesh".* verdict: unknown$`,
	})
}

// inputWith returns the path of a manifest with a client, the unlabelled Service web, the agents' settings and more
// objects.
func inputWith(t *testing.T, settings, more string) string {
	const manifests = `
{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {containers: [{name: c, image: c}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}},
 spec: {containers: [{name: c, image: c, ports: [{containerPort: 8080}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
 spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: towtank-agent, namespace: kube-system},
 data: {settings.yaml: "{networkPolicy: enforce, %s}"}}
`
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	NewWithT(t).Expect(os.WriteFile(file, []byte(fmt.Sprintf(manifests, settings)+more), 0o600)).To(Succeed())
	return file
}

func TestServiceProxyNameInAConfigMap(t *testing.T) {
	file := inputWith(t, "serviceProxyName: towtank", labelledServices)
	expectTryHonoursProxyName(t, file)
	NewWithT(t).Expect(outputOf(t, exitOK, "try", file)).To(And(
		ContainSubstring("Service default/ours:80/tcp ✓ ✓"),
		ContainSubstring("Service default/web:80/tcp ? "),
	))
	expectTraces(t, file, map[string]string{
		"default/client svc/default/ours":    `verdict: ok `,
		"default/client svc/default/web":     `left to kube-proxy by the setting serviceProxyName.* verdict: unknown$`,
		"default/client svc/default/foreign": `served by the proxy "mesh".* verdict: unknown$`,
	})
}

func TestTryFindsMistakesWithServiceProxyName(t *testing.T) {
	const named = "serviceProxyName: towtank"
	const dnsPolicy = `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: dns}, spec: {podSelector: {},
 policyTypes: [Egress], egress: [{to: [%s], ports: [{port: 53, protocol: UDP}, {port: 53}]}]}}
`
	const dnsPods = "{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}"
	const cutOff = "kube-proxy serves the DNS Service, so egress rules see its ClusterIP"
	g := NewWithT(t)
	try := func(status int, settings, more string, flags ...string) string {
		return outputOf(t, status, append([]string{"try", inputWith(t, settings, more)}, flags...)...)
	}
	g.Expect(try(exitFailed, named, fmt.Sprintf(dnsPolicy, dnsPods), "--strict")).To(ContainSubstring(cutOff))
	g.Expect(try(exitOK, "", fmt.Sprintf(dnsPolicy, dnsPods))).NotTo(ContainSubstring(cutOff))
	withAddress := fmt.Sprintf(dnsPolicy, dnsPods+", {ipBlock: {cidr: 10.96.0.10/32}}")
	g.Expect(try(exitOK, named, withAddress)).NotTo(ContainSubstring(cutOff))

	const typo = "---\n{apiVersion: v1, kind: Service, metadata: {name: typo}, " +
		"spec: {selector: {app: wbe}, ports: [{port: 80}]}}"
	g.Expect(try(exitFailed, named, typo)).To(ContainSubstring("Service default/typo has no ready endpoint"))

	nodePorts := strings.Replace(labelledServices, "spec: {", "spec: {type: NodePort, ", 1)
	g.Expect(try(exitFailed, named, nodePorts)).To(ContainSubstring("outside clients only with the setting proxyAll"))
	g.Expect(try(exitOK, named+", proxyAll: true", nodePorts)).To(ContainSubstring("ours:80/tcp ✓ ✓ ✓"))

	g.Expect(try(exitFailed, named, "", "--rollout")).To(ContainSubstring("is left to kube-proxy by the setting"))
	// kube-proxy takes the Service over, which is no certain loss.
	g.Expect(try(exitFailed, named, "", "--strict", "--against", inputWith(t, "", ""))).To(And(
		ContainSubstring("is left to kube-proxy"), Not(ContainSubstring("LOST"))))
}
