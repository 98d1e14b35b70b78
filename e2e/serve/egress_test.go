//go:build linux

package serve

import (
	"fmt"
	"testing"

	. "github.com/onsi/gomega"
	"k8s.io/client-go/tools/record"

	"towtank/agent/shell/controller"
	"towtank/internal/remote"
)

func poolManifest(name, cidr, node string) string {
	return fmt.Sprintf(`---
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: %s}
spec: {ipRanges: [{cidr: %s}], nodeSelector: {matchLabels: {kubernetes.io/hostname: %s}}}
`, name, cidr, node)
}

// egressManifest returns an Egress that selects the Pod which "kubectl run" creates under the given name.
func egressManifest(name, pod, pool string) string {
	return fmt.Sprintf(`---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: %s}
spec: {appliedTo: {podSelector: {matchLabels: {run: %s}}}, externalIPPool: %s}
`, name, pod, pool)
}

// Each mistake has an Egress and a Pod of its own. kubectl get names the mistake, and trace explains its effect.
func TestEgressMistakes(t *testing.T) {
	s := start(t, "--no-controller-manager", "--option", "traffic=noEncap")
	s.run("kubectl apply --server-side --force-conflicts -f ../../deploy/chart/files/crds.yaml")
	s.apply(t, poolManifest("near", "172.18.0.160/28", "n1")+poolManifest("remote", "172.18.0.176/28", "n2")+
		poolManifest("far", "192.0.2.0/28", "n1")+poolManifest("empty", "172.18.0.192/28", "none")+
		egressManifest("misspelt", "misspelt", "naer")+egressManifest("empty", "empty", "empty")+
		egressManifest("far", "far", "far")+egressManifest("remote", "remote", "remote")+
		egressManifest("idle", "idel", "near"))
	mistakes := []struct{ name, problem, trace string }{
		{"misspelt", "AllocationError", "reports AllocationError: .*naer.*verdict: drop"},
		{"empty", "AssignmentError", "selects none.*verdict: drop"},
		{"far", "OutsideSubnet", "outside the node's subnet.*verdict: drop"},
		{"remote", "NoTunnel", "there are no tunnels.*verdict: drop"},
		{"idle", "", "Egress idle applies to no Pod.*verdict: ok"},
	}
	for _, m := range mistakes {
		s.run("kubectl run " + m.name + ` --image=client --overrides={"spec":{"nodeName":"n1"}}`)
	}
	s.run("kubectl wait pods --all --for=condition=Ready --timeout=3m")
	for _, m := range mistakes {
		s.eventually("kubectl get egress " + m.name).Should(ContainSubstring(m.problem))
		s.Expect(s.run(towtank(t) + " trace --brief " + s.url + " default/" + m.name + " ext")).
			To(MatchRegexp("(?s)" + m.trace))
	}
}

// The real controller reports the Egresses that no Pod uses, and withdraws the report.
func TestUnusedEgresses(t *testing.T) {
	s := start(t, "--no-controller-manager")
	s.run("kubectl apply --server-side --force-conflicts -f ../../deploy/chart/files/crds.yaml")
	s.apply(t, poolManifest("near", "172.18.0.160/28", "n1")+
		egressManifest("first", "web", "near")+egressManifest("second", "web", "near"))
	s.eventually("kubectl get egress").Should(MatchRegexp(`first .* n1 .*\nsecond .* n1 `))
	c, err := remote.Connect(s.kubeconfig, "")
	s.Expect(err).NotTo(HaveOccurred())
	ended := make(chan error, 1)
	o := controller.Options{Kube: c.Kube, CRD: c.CRD, Recorder: &record.FakeRecorder{}, Groups: true}
	go func() { ended <- controller.Run(t.Context(), o) }()
	t.Cleanup(func() { s.Expect(<-ended).To(Succeed()) })

	s.eventually("kubectl get egress").Should(MatchRegexp(`first .* NoPods\nsecond .* NoPods\b`))
	s.run("kubectl run web --image=web")
	s.eventually("kubectl get egress").Should(MatchRegexp(`first .* n1 +\d\w+ *\nsecond .* Overridden\b`))
	s.Expect(s.run("kubectl describe egress second")).To(ContainSubstring("all its Pods use the older Egress first"))
}
