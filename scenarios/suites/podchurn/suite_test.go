// Package podchurn is the Ginkgo suite "Pod churn": Pods come and go, fail and come back; each one that
// runs is wired, and nothing is left of the others.
package podchurn

import (
	"testing"

	"towtank/scenarios/suites/internal/harness"
)

func TestPodChurn(t *testing.T) { harness.Run(t, "Pod churn") }
