// Package egress is the Ginkgo suite "Egress migration": wherever an Egress IP goes, and whyever, the
// selected Pods leave with it, and nobody else's traffic notices.
package egress

import (
	"testing"

	"towtank/scenarios/suites/internal/harness"
)

func TestEgressMigration(t *testing.T) { harness.Run(t, "Egress migration") }
