package tank

import (
	"os"
	"testing"
	"testing/fstest"

	. "github.com/onsi/gomega"
)

func TestChartThatCannotBeRenderedIsAnError(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	g.Expect(os.CopyFS(dir, fstest.MapFS{
		"app/shop.yaml":       {Data: []byte("{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n")},
		"policies/Chart.yaml": {Data: []byte("apiVersion: v2\nname: policies\nversion: 1.0.0\n")},
	})).To(Succeed())
	t.Setenv("PATH", t.TempDir())
	g.Expect(readManifests(dir)).Error().To(MatchError(ContainSubstring("helm is not installed")))
}
