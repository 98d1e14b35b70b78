// Package podchurn is the Ginkgo suite "Pod churn". It creates, deletes and restarts Pods, and checks that each running
// Pod has a working network and that deleted Pods leave nothing behind. Start reading at churn_test.go.
package podchurn

import (
	"testing"

	"towtank/e2e/suites/harness"
)

func TestPodChurn(t *testing.T) { harness.Run(t, "Pod churn") }

func TestOnSlowMachine(t *testing.T) { harness.RunOnSlowMachine(t) }

var _ = harness.Scenarios("pods", "policies", "lifecycle", "restart")
