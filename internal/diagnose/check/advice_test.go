package check

import (
	"os"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config/settings"
)

func TestRetiredSettingsAreListed(t *testing.T) {
	g := NewWithT(t)
	name := settings.RetiredNames()[1]
	file, _ := settings.ParseLenient([]byte(name + ": false"))
	advice := (&clusterState{settings: *file}).retiredAdvice()
	g.Expect(advice).To(ConsistOf(HaveField("Line()", HavePrefix("! Advice: the setting "+name+" is retired"))))
	g.Expect((&Report{Checks: advice}).OK()).To(BeTrue())
}

func TestEgressAdvice(t *testing.T) {
	g := NewWithT(t)
	all, err := os.ReadFile("../../../deploy/chart/files/crds.yaml")
	g.Expect(err).NotTo(HaveOccurred())
	ours, _, _ := strings.Cut(string(all), "\n---\n")
	definition := func(text string) *unstructured.Unstructured {
		u := &unstructured.Unstructured{}
		g.Expect(yaml.Unmarshal([]byte(text), u)).To(Succeed())
		return u
	}
	f := &clusterState{}
	g.Expect(f.egressAdvice(nil)).To(BeEmpty())

	f.egress = []v1beta1.Egress{{Spec: v1beta1.EgressSpec{To: []v1beta1.EgressDestination{{CIDR: "192.0.2.0/24"}}}}}
	g.Expect(f.egressAdvice(definition(strings.Replace(ours, "  to:\n", "  other:\n", 1)))).To(ConsistOf(
		ContainSubstring("lacks spec.to")))
	g.Expect(f.egressAdvice(definition(ours))).To(BeEmpty())
}
