// Package services is the Ginkgo suite "Service updates": whatever changes of a Service, its traffic is
// as if the Service had been created that way.
package services

import (
	"testing"

	"towtank/scenarios/suites/internal/harness"
)

func TestServiceUpdates(t *testing.T) { harness.Run(t, "Service updates") }
