package harness

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/onsi/ginkgo/v2"

	"towtank/tank/suite"
)

// largeFiles test scale, and together take a third as long as the rest of their suite.
var largeFiles = []string{"subnets-of-other-nodes.scenario", "bug-015-three-hundred.scenario"}

// Scenarios adds a spec with the label "scenario" for each file in the given folders of scenarios/. It adds none with
// -short or on a real backend, because make test and make e2e run the files themselves.
func Scenarios(folders ...string) bool {
	return ginkgo.Describe("File:", ginkgo.Offset(1), ginkgo.Label("scenario"), func() {
		if testing.Short() || !suite.Simulated() {
			return
		}
		ginkgo.BeforeEach(func() {
			if slices.Contains(largeFiles, filepath.Base(ginkgo.CurrentSpecReport().LeafNodeText)) {
				ginkgo.Skip("this file is slow, and runs with go test ./scenarios")
			}
		})
		for _, folder := range folders {
			suite.Scenarios(filepath.Join("..", "..", folder, "*.scenario"))
		}
	})
}
