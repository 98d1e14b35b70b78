// Package services is the Ginkgo suite "Service updates". It checks that after any update, a Service handles traffic as
// if it had been created in its new form. Start reading at updates_test.go.
package services

import (
	"testing"

	"towtank/e2e/suites/harness"
)

func TestServiceUpdates(t *testing.T) { harness.Run(t, "Service updates") }

func TestOnSlowMachine(t *testing.T) { harness.RunOnSlowMachine(t) }

var _ = harness.Scenarios("services", "foreign")
