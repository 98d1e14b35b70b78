package check

import (
	"fmt"
	"os"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/agent/defaults"
)

func TestDefaultsAdvice(t *testing.T) {
	g := NewWithT(t)
	adviceFor := func(version string) []Check {
		f := &clusterState{hasSettings: true}
		f.settings.Defaults = version
		return f.defaultsAdvice()
	}
	advises := func(found string) OmegaMatcher {
		prefix := fmt.Sprintf("! Advice: the agents %s; set defaults: %q once all agents run", found, defaults.Latest)
		return ConsistOf(HaveField("Line()", HavePrefix(prefix)))
	}
	g.Expect(adviceFor("")).To(advises("run without the recommended settings"))
	g.Expect(adviceFor("0.6")).To(advises("have the recommended settings of 0.6"))
	g.Expect((&Report{Checks: adviceFor("")}).OK()).To(BeTrue())

	g.Expect(adviceFor(defaults.Latest)).To(BeEmpty())
	g.Expect(adviceFor("99.0")).To(BeEmpty(), "the cluster is newer than this program")
	g.Expect((&clusterState{}).defaultsAdvice()).To(BeEmpty(), "the settings could not be read")
}

func TestEgressAdvice(t *testing.T) {
	g := NewWithT(t)
	all, err := os.ReadFile("../../deploy/chart/files/crds.yaml")
	g.Expect(err).NotTo(HaveOccurred())
	ours, _, _ := strings.Cut(string(all), "\n---\n")
	definition := func(text string) *unstructured.Unstructured {
		u := &unstructured.Unstructured{}
		g.Expect(yaml.Unmarshal([]byte(text), u)).To(Succeed())
		return u
	}
	agent := func(image string) *corev1.Pod {
		return &corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{{Image: image}}}}
	}
	f := &clusterState{agents: map[string]*corev1.Pod{"n1": agent("towtank:0.3.0"), "n2": agent("towtank:0.10.0")}}
	g.Expect(f.egressAdvice(false, nil)).To(BeEmpty())

	f.egress = []v1beta1.Egress{{Spec: v1beta1.EgressSpec{To: []v1beta1.EgressDestination{{CIDR: "192.0.2.0/24"}}}}}
	g.Expect(f.egressAdvice(true, definition(strings.Replace(ours, "  to:\n", "  other:\n", 1)))).To(ConsistOf(
		ContainSubstring("failback: false"), ContainSubstring("strictEgress: true"), ContainSubstring("agentGrace: 5m"),
		ContainSubstring("lacks spec.to"), ContainSubstring("1 of 2 agents")))

	f.settings.Failback = new(bool)
	f.settings.StrictEgress = true
	f.agents["n1"] = agent("towtank:0.4.0")
	f.settings.AgentGrace = "0s"
	g.Expect(f.egressAdvice(true, definition(ours))).To(BeEmpty())

	f.settings.AgentGrace = ""
	f.settings.TrafficMode = "noEncap"
	g.Expect(f.egressAdvice(true, definition(ours))).To(BeEmpty())
}

func TestRouterAdvice(t *testing.T) {
	g := NewWithT(t)
	f := &clusterState{hasSettings: true}
	g.Expect(f.routerAdvice(true)).To(ConsistOf(ContainSubstring("routers are not probed")))
	g.Expect(f.routerAdvice(false)).To(BeEmpty())
	f.settings.ReleaseUnhealthy = true
	g.Expect(f.routerAdvice(true)).To(BeEmpty())
}
