package deploy_test

import (
	"path"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"towtank/internal/agent/defaults"
	"towtank/sim/kube"
)

const recommendedManifest = "recommended/towtank-recommended.yaml"

// The manifest for new installations is valid, and its settings differ from the plain manifests' only by defaults.
func TestRecommendedManifest(t *testing.T) {
	g := NewWithT(t)
	settingsOf := func(c *kube.Cluster) (settings map[string]any) {
		file := get[*corev1.ConfigMap](t, c, "ConfigMap", "towtank-agent").Data["settings.yaml"]
		g.Expect(yaml.Unmarshal([]byte(file), &settings)).To(Succeed())
		return settings
	}
	want := settingsOf(clusterWithManifests(t))
	g.Expect(want).NotTo(HaveKey("defaults"), "applying the plain manifests again must not change a cluster")
	want["defaults"] = defaults.Latest

	c, err := kube.New(kube.Config{Now: time.Now, IPv4: true})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(c.Apply([]byte(read(t, recommendedManifest)), recommendedManifest)).Error().NotTo(HaveOccurred())
	g.Expect(settingsOf(c)).To(Equal(want), "%s is behind: make manifests", recommendedManifest)

	var overlay struct{ Resources []string }
	g.Expect(yaml.UnmarshalStrict([]byte(read(t, "recommended/kustomization.yaml")), &overlay)).To(Succeed())
	g.Expect(overlay.Resources).To(ConsistOf(path.Base(recommendedManifest)))
}
