package tank_test

import (
	"os"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

const monitor = `
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: web}
spec: {selector: {matchLabels: {app: web}}}
`

const rollout = `
apiVersion: argoproj.io/v1alpha1
kind: Rollout
metadata: {name: web, namespace: shop}
spec:
  replicas: 1
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: web, ports: [{containerPort: 80}]}]}
`

const baseline = `
apiVersion: policy.networking.k8s.io/v1alpha1
kind: BaselineAdminNetworkPolicy
metadata: {name: default}
spec: {subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}
`

const admin = `
apiVersion: policy.networking.k8s.io/v1alpha1
kind: AdminNetworkPolicy
metadata: {name: default}
spec:
  priority: 1
  subject: {namespaces: {}}
  ingress: [{action: Allow, from: [{namespaces: {}}], ports: [{portNumber: {protocol: TCP, port: 80}}]}]
`

const cilium = `
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web}
spec: {endpointSelector: {matchLabels: {app: web}}, ingress: [{}]}
`

func TestCustomResources(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(monitor, monitor+"---"+rollout+"---"+baseline)
	c := k.Connection("default/client", "shop/web-0")
	g.Expect(c).To(tank.BeDenied())
	k.Apply(admin)
	g.Expect(c).To(tank.BeAnswered())
	k.Delete(admin, monitor)
	g.Expect(c).To(tank.BeDenied())
	g.Expect(replay(t, k.Scenario())).To(BeEmpty())
}

func TestAdminNetworkPoliciesWarn(t *testing.T) {
	e, g := &failingT{T: t}, NewWithT(t)
	k := tank.Start(e)
	defer e.cleanup()
	k.Apply(closed, monitor)
	g.Expect(e.output).NotTo(ContainSubstring("warning"))

	k.Apply(admin, baseline)
	for _, kind := range []string{"AdminNetworkPolicy", "BaselineAdminNetworkPolicy"} {
		g.Expect(e.output).To(ContainSubstring("warning: %s default is enforced in this test, but", kind))
	}

	e.output = ""
	k.Delete(admin, baseline)
	g.Expect(e.output).To(BeEmpty())
}

func TestForeignPolicyMakesResultsUnknown(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(deployment(1), service(), cilium)
	c := k.Connection("default/client", "svc/default/web")
	expectError(t, tank.BeAnswered(), c, "CiliumNetworkPolicy default/web may select Pod default/web-0")
	g.Expect(k.Connection("default/web-0", "default/client")).To(tank.BeAnswered())
	k.Delete(cilium)
	g.Expect(c).To(tank.BeAnswered())
}

func TestMisspelledKindIsNoCustomResource(t *testing.T) {
	for want, manifest := range map[string]string{
		"did you mean":    "{apiVersion: networking.k8s.io/v1, kind: NetworkPolcy, metadata: {name: a}}",
		"allowed: apps/v": "{apiVersion: v1, kind: Deployment, metadata: {name: a}}",
	} {
		e, g := &failingT{T: t}, NewWithT(t)
		g.Expect(func() { tank.Start(e).Apply(manifest) }).To(PanicWith(e))
		e.cleanup()
		g.Expect(e.output).To(ContainSubstring(want))
	}
}

func TestKustomizationIsRendered(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"kustomization.yaml": "resources: [pod.yaml]\nnamePrefix: my-\n", "pod.yaml": undeclared,
	} {
		g.Expect(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)).To(Succeed())
	}
	g.Expect(withClient(t).Apply(dir).Connection("default/client", "default/my-undeclared")).To(tank.BeAnswered())
}
