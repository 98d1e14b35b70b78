package settings

import (
	"testing"
	"time"

	. "github.com/onsi/gomega"
)

func TestDefaults(t *testing.T) {
	for file, want := range map[string][5]bool{
		"":                {},
		`defaults: "0.5"`: {true, true, true, true, true},
		`defaults: "0.6"`: {true, true, true, true, true},
		"defaults: 0.5":   {true, true, true, true, true},
		"strictEgress: false\ndefaults: 0.5\nfailback: true": {false, false, true, true, true},
		"defaults: 0.5\nfastPath: false":                     {true, true, true, false, true},
	} {
		g := NewWithT(t)
		s, err := Parse[Mode]([]byte(file))
		g.Expect(err).NotTo(HaveOccurred())
		c := s.Config()
		got := [5]bool{c.NoFailback, c.StrictEgress, c.HostRulesFirst, c.FastPath, c.UntrackedGossip}
		g.Expect(got).To(Equal(want), file)
	}
}

func TestDefaultsOfAnUnknownVersion(t *testing.T) {
	_, err := Parse[Mode]([]byte("defaults: 0.4"))
	NewWithT(t).Expect(err).To(MatchError(HavePrefix(`setting defaults: found "0.4", allowed are 0.5, 0.6, 0.7`)))
}

func TestAgentGrace(t *testing.T) {
	for file, want := range map[string]time.Duration{
		"":                              0,
		"agentGrace: 90s":               90 * time.Second,
		`defaults: "0.5"`:               0,
		`defaults: "0.6"`:               5 * time.Minute,
		"defaults: 0.6":                 5 * time.Minute,
		"defaults: 0.6\nagentGrace: 1m": time.Minute,
		"agentGrace: 0s\ndefaults: 0.6": 0,
	} {
		g := NewWithT(t)
		s, err := Parse[Mode]([]byte(file))
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(s.Validate()).To(Succeed(), file)
		g.Expect(s.Grace()).To(Equal(want), file)
	}
}

func TestInvalidAgentGrace(t *testing.T) {
	for _, value := range []string{"5", "-1m", "500ms", "off"} {
		s := Settings{AgentGrace: value}
		NewWithT(t).Expect(s.Validate()).To(MatchError(ContainSubstring("agentGrace %q", value)))
	}
}
