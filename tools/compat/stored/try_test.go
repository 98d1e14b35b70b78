package stored_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/internal/try/recording"
)

// shopManifests is the input from which the releases wrote their expectation files.
const shopManifests = "testdata/shop.yaml"

// shopAdmittingBatch returns a copy of shopManifests whose policy admits shop/batch instead of shop/web.
func shopAdmittingBatch(t *testing.T) string {
	g := NewWithT(t)
	data, err := os.ReadFile(shopManifests)
	g.Expect(err).NotTo(HaveOccurred())
	const rule = "from: [{podSelector: {matchLabels: {app: %s}}}]"
	data = bytes.Replace(data, fmt.Appendf(nil, rule, "web"), fmt.Appendf(nil, rule, "batch"), 1)
	file := filepath.Join(t.TempDir(), "shop.yaml")
	g.Expect(os.WriteFile(file, data, 0o600)).To(Succeed())
	return file
}

func TestExpectationFile(t *testing.T) {
	changed := shopAdmittingBatch(t)
	forEachRelease(t, "connections.txt", func(t *testing.T, g Gomega, file storedFile) {
		t.Parallel()
		towtank(g, 0, "try", shopManifests, "--expect", file.path)
		g.Expect(towtank(g, 1, "try", changed, "--expect", file.path)).To(And(
			MatchRegexp(`connections.txt:\d+: allow shop/web -> (svc/)?shop/db`),
			MatchRegexp(`connections.txt:\d+: deny \* -> \*: batch -> `)))
	})
}

func TestRecording(t *testing.T) {
	forEachRelease(t, "seen.json", func(_ *testing.T, g Gomega, file storedFile) {
		seen, err := recording.Read(recording.File{Name: file.path, Data: file.data})
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(seen.Gaps).To(HaveEach(HaveSuffix("has recorded for less than a minute")))
		g.Expect(seen.Nodes).To(HaveExactElements(HaveField("Name", "n1"), HaveField("Name", "n2")))
		g.Expect(seen.Workloads).To(ContainElement(And(
			HaveField("Name", "db"), HaveField("Labels", map[string]string{"app": "db"}))))
		var connections []string
		for _, c := range seen.Connections {
			text := fmt.Sprintf("%s -> %s %d/%s service=%s %s count=%d",
				c.Client, c.Server, c.Port, c.Protocol, c.Service, c.Verdict, c.Count)
			connections = append(connections, text)
		}
		g.Expect(connections).To(ConsistOf(
			"shop/batch -> shop/db 8080/TCP service=shop/db dropped count=1",
			"shop/web -> shop/db 8080/TCP service=shop/db allowed count=1",
			"shop/web -> 172.18.0.101 8080/TCP service= allowed count=1"))
	})
}
