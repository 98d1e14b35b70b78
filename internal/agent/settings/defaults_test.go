package settings

import (
	"testing"

	. "github.com/onsi/gomega"
)

func TestDefaults(t *testing.T) {
	for file, want := range map[string][5]bool{
		"":                {},
		`defaults: "0.5"`: {true, true, true, true, true},
		"defaults: 0.5":   {true, true, true, true, true},
		"strictEgress: false\ndefaults: 0.5\nfailback: true": {false, false, true, true, true},
		"defaults: 0.5\nfastPath: false":                     {true, true, true, false, true},
	} {
		g := NewWithT(t)
		s, err := Parse[Mode]([]byte(file))
		g.Expect(err).NotTo(HaveOccurred())
		c, err := s.Config()
		g.Expect(err).NotTo(HaveOccurred())
		got := [5]bool{c.NoFailback, c.StrictEgress, c.HostRulesFirst, c.FastPath, c.UntrackedGossip}
		g.Expect(got).To(Equal(want), file)
	}
}

func TestDefaultsOfAnUnknownVersion(t *testing.T) {
	_, err := Parse[Mode]([]byte("defaults: 0.9"))
	NewWithT(t).Expect(err).To(MatchError(`setting defaults: found "0.9", allowed is "0.5"`))
}
