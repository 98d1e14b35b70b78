//go:build linux

package serve

import (
	"testing"

	. "github.com/onsi/gomega"
)

// Helm takes over an installation made with plain manifests, as in docs/plugin/install.md. The API server is real, but
// no agent runs in these Pods.
func TestChartTakesOver(t *testing.T) {
	s := start(t, "--no-controller-manager")
	s.run("kubectl apply -f ../../deploy/towtank.yaml")
	s.run(`kubectl -n kube-system patch secret towtank-gossip -p {"data":{"key":"a2VwdA=="}}`)
	const identity = "kubectl -n kube-system get daemonset/towtank-agent -o jsonpath={.metadata.uid}"
	agents := s.run(identity)

	s.run("helm upgrade --install towtank ../../deploy/chart -n kube-system --take-ownership --force-conflicts" +
		" --set settings.mtu=1400")
	s.Expect(s.run(identity)).To(Equal(agents))
	s.Expect(s.run("kubectl -n kube-system get secret towtank-gossip -o jsonpath={.data.key}")).To(Equal("a2VwdA=="))
	s.Expect(s.run("kubectl -n kube-system get configmap towtank-agent -o yaml")).
		To(ContainSubstring("    mtu: 1400\n"))

	s.run("helm uninstall towtank -n kube-system")
	s.Expect(s.run("kubectl -n kube-system get daemonsets,deployments -o name")).To(BeEmpty())
	s.run("kubectl get crd egresses.crd.antrea.io")
}

// Helm 4 waits until every Pod of a DaemonSet is up to date, which never happens if the template of an OnDelete
// DaemonSet changes.
func TestChartUpgradeLeavesOpenVSwitchAlone(t *testing.T) {
	s := start(t, "--no-controller-manager")
	const (
		helm = "helm upgrade --install towtank ../../deploy/chart -n kube-system --timeout=40s " +
			"--set crds.enabled=false "
		wait   = helm + "--wait --set image.registry=registry.example,"
		pods   = "kubectl -n kube-system get pods -l app.kubernetes.io/component="
		uids   = pods + "ovs -o jsonpath={.items[*].metadata.uid}"
		images = " -o jsonpath={.items[*].spec.containers[*].image}"
		wanted = "kubectl -n kube-system get ds/towtank-ovs -o jsonpath={.spec.template.spec.containers[*].image}"
	)
	all := func(image string) OmegaMatcher { return MatchRegexp(`^(%s ?)+$`, image) }

	// Charts before 0.6 lack the autoscaler's annotation, and so does this chart with an image of that time.
	const annotations = "kubectl -n kube-system get ds/towtank-ovs -o jsonpath={.spec.template.metadata.annotations}"
	notes := s.run(wait + "image.tag=v1,ovs.tag=0.5.0")
	s.Expect(notes).To(And(ContainSubstring("towtank check"), Not(ContainSubstring("Pods keep running"))))
	s.Expect(s.run(pods + "ovs" + images)).To(all("registry.example/towtank-ovs:0.5.0"))
	before := s.run(uids)

	s.Expect(s.run(wait + "image.tag=v2")).To(ContainSubstring("The towtank-ovs Pods keep running"))
	s.Expect(s.run(annotations)).To(BeEmpty())
	s.eventually(pods + "agent" + images).Should(all("registry.example/towtank:v2"))
	s.Expect(s.run(uids)).To(Equal(before))

	s.run(wait + "image.tag=v2,ovs.tag=v2,ovs.updateStrategy=RollingUpdate")
	s.eventually(pods + "ovs" + images).Should(all("registry.example/towtank-ovs:v2"))
	before = s.run(uids)
	s.run(wait + "image.tag=v3")
	s.Expect(s.run(annotations)).To(ContainSubstring("enable-ds-eviction"))

	// Another registry may lack the installed tag.
	s.run(helm + "--set image.registry=other.example,image.tag=v3")
	s.Expect(s.run(wanted)).To(all("other.example/towtank-ovs:v3"))
	// No Pod has run that image, so the tag may be a mistake, and is not kept.
	s.run(helm + "--set image.registry=other.example,image.tag=v4")
	s.Expect(s.run(wanted)).To(all("other.example/towtank-ovs:v4"))
	s.Expect(s.run(uids)).To(Equal(before))
}
