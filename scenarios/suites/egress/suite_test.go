// Package egress is the Ginkgo suite "Egress migration". It checks that the selected Pods keep leaving the cluster with
// their Egress IP when it moves between nodes for any reason, and that other traffic is unaffected. Start reading at
// migration_test.go.
package egress

import (
	"testing"

	"towtank/e2e/suites/harness"
)

func TestEgressMigration(t *testing.T) { harness.Run(t, "Egress migration") }

func TestOnSlowMachine(t *testing.T) { harness.RunOnSlowMachine(t) }

var _ = harness.Scenarios("egress")
