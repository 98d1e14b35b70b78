package harness

import (
	"path/filepath"
	"testing"

	"github.com/onsi/ginkgo/v2"

	"towtank/tank/suite"
)

// Scenarios adds a spec with the label "scenario" for each file in the given folders of scenarios/. It adds none with
// -short or on a real backend, because make test and make e2e run the files themselves.
func Scenarios(folders ...string) bool {
	return ginkgo.Describe("File:", ginkgo.Offset(1), ginkgo.Label("scenario"), func() {
		if testing.Short() || !suite.Simulated() {
			return
		}
		for _, folder := range folders {
			suite.Scenarios(filepath.Join("..", "..", folder, "*.scenario"))
		}
	})
}
