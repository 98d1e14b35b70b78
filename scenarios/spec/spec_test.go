package spec_test

import (
	"testing"

	"towtank/scenarios/spec"
)

func TestRunFile(t *testing.T) { spec.RunFile(t, "../policies/second-*.scenario") }
