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

func TestServiceProxyNameInAConfigMap(t *testing.T) {
	const manifests = `
{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {containers: [{name: c, image: c}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}},
 spec: {containers: [{name: c, image: c, ports: [{containerPort: 8080}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
 spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: towtank-agent, namespace: kube-system},
 data: {settings.yaml: "serviceProxyName: towtank"}}
`
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	NewWithT(t).Expect(os.WriteFile(file, []byte(manifests+labelledServices), 0o600)).To(Succeed())
	expectTryHonoursProxyName(t, file)
	NewWithT(t).Expect(outputOf(t, exitOK, "try", file)).To(And(
		ContainSubstring("Service default/ours:80/tcp ✓ ✓"),
		ContainSubstring("Service default/web ? "),
	))
	expectTraces(t, file, map[string]string{
		"default/client svc/default/ours":    `verdict: ok `,
		"default/client svc/default/web":     `left to kube-proxy by the setting serviceProxyName.* verdict: unknown$`,
		"default/client svc/default/foreign": `served by the proxy "mesh".* verdict: unknown$`,
	})
}
