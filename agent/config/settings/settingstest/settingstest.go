// Package settingstest gives tests and benchmarks the agents' settings.
package settingstest

import (
	"fmt"
	"testing"

	"towtank/agent/config"
	"towtank/agent/config/settings"
)

// Changed returns a valid settings file, and its text, in which the setting s has a value other than usual.
func Changed(t *testing.T, s *settings.Setting, usual any) (*config.Settings, string) {
	t.Helper()
	text := fmt.Sprintf("%s: %s\n", s.Name, s.Example)
	switch {
	case s.Name == "noSNAT":
		text = "noSNAT: true\ntrafficMode: noEncap\n"
	case s.Name == "transportInterface":
		text = "transportInterface: eth0\n" // scenarios accept no other card
	case s.Type.Kind == settings.Bool:
		text = fmt.Sprintf("%s: %t\n", s.Name, usual == false)
	}
	file, err := settings.Parse([]byte(text))
	if err == nil {
		err = file.Validate()
	}
	if err != nil {
		t.Fatalf("the Example of the setting %s is invalid: %v", s.Name, err)
	}
	return &file.Settings, text
}
