// Package services is the Ginkgo suite "Service updates": whatever changes of a Service, its traffic is
// as if the Service had been created that way.
package services

import (
	"testing"

	"towtank/scenarios/suites/internal/suite"
)

func TestServiceUpdates(t *testing.T) { suite.Run(t, "Service updates") }
