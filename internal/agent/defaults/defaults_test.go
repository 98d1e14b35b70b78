package defaults

import (
	"fmt"
	"testing"

	. "github.com/onsi/gomega"
)

func TestReleasedVersionsNeverChange(t *testing.T) {
	const of05 = "{failback false} {strictEgress true} {hostRulesFirst true} {fastPath true} {untrackedGossip true}"
	for version, want := range map[string]string{
		"":    "[]",
		"0.4": "[]",
		"0.5": "[" + of05 + "]",
		"0.6": "[" + of05 + " {agentGrace 5m} {releaseOutOfService true}]",
	} {
		NewWithT(t).Expect(fmt.Sprint(Of(version))).To(Equal(want), version)
	}
}

func TestLatestIncludesEveryVersion(t *testing.T) {
	for _, version := range Versions() {
		NewWithT(t).Expect(Of(Latest)).To(ContainElements(Of(version)), version)
	}
}

func TestAtLeast(t *testing.T) {
	for version, want := range map[string]bool{"": false, "0.4": false, "0.6": false, "0.7": true, "0.8": true} {
		NewWithT(t).Expect(AtLeast(version, "0.7")).To(Equal(want), version)
	}
}
