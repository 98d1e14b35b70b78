//go:build linux

package serve

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/deploy"
)

// These imitate what Antrea leaves behind. Antrea 1 stores IPPools as v1alpha2. Antrea 2 adds v1beta1, and converts
// between them with a webhook, whose Service is gone when Towtank's definitions are applied.
const (
	anyFields  = "schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}"
	antrea1CRD = `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ippools.crd.antrea.io}
spec:
  group: crd.antrea.io
  names: {plural: ippools, kind: IPPool}
  scope: Cluster
  versions:
  - {name: v1alpha2, served: true, storage: true, ` + anyFields + "}\n"
	antrea2Additions = "  - {name: v1beta1, served: true, storage: true, " + anyFields + `}
  conversion:
    strategy: Webhook
    webhook: {conversionReviewVersions: [v1], clientConfig: {service: {name: antrea, namespace: kube-system}}}
`
	oldPool = `apiVersion: crd.antrea.io/v1alpha2
kind: IPPool
metadata: {name: old}
spec: {ipVersion: 4, ipRanges: [{cidr: 10.50.0.0/26, gateway: 10.50.0.1, prefixLength: 24, vlan: 5}]}
status:
  ipAddresses: [{ipAddress: 10.50.0.7, phase: Allocated, owner: {pod: {name: a, namespace: b, containerID: c}}}]
`
)

// Towtank's definitions replace those of Antrea, and a pool stored as v1alpha2 keeps its subnet and its allocations.
func TestAntreaPoolsSurvive(t *testing.T) {
	s := startAPIServer(t)
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		s.Expect(os.WriteFile(path, []byte(text), 0o600)).To(Succeed())
		return path
	}
	write("crds.yaml", string(deploy.CRDs))
	write("kustomization.yaml", "resources: [crds.yaml]")
	antrea2CRD := strings.Replace(antrea1CRD, "storage: true", "storage: false", 1) + antrea2Additions
	const get = "kubectl get --raw /apis/crd.antrea.io/v1beta1/ippools/old"
	isComplete := And(ContainSubstring(`"gateway":"10.50.0.1","prefixLength":24,"vlan":5`),
		ContainSubstring(`"ipAddress":"10.50.0.7"`))

	// Like Helm, kubectl replace leaves no record of the applied fields, from which kubectl apply could remove any.
	for _, upgrade := range []string{"", "apply", "replace"} {
		s.run("kubectl delete crd ippools.crd.antrea.io")
		s.run("kubectl create -f " + write("antrea1.yaml", antrea1CRD))
		s.eventually("kubectl create --validate=false -f " + write("pool.yaml", oldPool)).
			Should(ContainSubstring("created"))
		if upgrade != "" {
			s.run("kubectl " + upgrade + " -f " + write("antrea2.yaml", antrea2CRD))
		}
		s.run("kubectl apply -k " + dir)
		s.eventually(get).Should(isComplete, upgrade)
	}
	s.run("kubectl apply --server-side --force-conflicts -k " + dir)
	s.run("kubectl api-resources") // refreshes kubectl's cache

	// A write stores the pool as v1beta1.
	s.run(`kubectl patch ippool old --subresource=status --type=merge -p {"status":{"usage":{"used":1}}}`)
	s.Expect(s.run(get)).To(isComplete)

	out := s.fails(towtank(t) + " check")
	_, remedy, found := strings.Cut(out, "where Towtank ignores it; run: ")
	s.Expect(found).To(BeTrue(), out)
	remedy, _, _ = strings.Cut(remedy, "\n")
	s.run(strings.ReplaceAll(remedy, "'", ""))
	s.Expect(s.fails(towtank(t) + " check")).NotTo(ContainSubstring("IPPool"))

	// The ranges may lose their old fields, but no addresses.
	const setRange = `kubectl patch ippool old --type=merge -p {"spec":{"ipRanges":[{"cidr":"10.50.0.0/`
	s.Expect(s.fails(setRange + `27"}]}}`)).To(ContainSubstring("ranges cannot be changed"))
	s.run(setRange + `26"}]}}`)
	s.Expect(s.run(get)).To(isComplete)
}

func TestCheckTranslatesAntreasSettings(t *testing.T) {
	s := startAPIServer(t)
	s.eventually("kubectl get service kubernetes").Should(ContainSubstring("ClusterIP"))
	s.apply(t, `apiVersion: v1
kind: ConfigMap
metadata: {name: antrea-config, namespace: kube-system}
data:
  antrea-agent.conf: "egress: {exceptCIDRs: [192.0.2.0/24]}"
  antrea-controller.conf: "nodeIPAM: {enableNodeIPAM: true}"
  antrea-cni.conflist: '{"plugins": [{"type": "antrea"}, {"type": "tuning"}]}'
`)
	s.Expect(s.fails(towtank(t) + " check")).To(And(
		ContainSubstring("these settings:\n    exceptCIDRs:\n    - 192.0.2.0/24\n    networkPolicy: enforce\n"),
		ContainSubstring("! Antrea: nodeIPAM.enableNodeIPAM: true would be lost"),
		ContainSubstring(`CNI plugin: "tuning" would be lost`)))
}
