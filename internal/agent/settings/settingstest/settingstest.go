// Package settingstest gives tests and benchmarks the agents' settings.
package settingstest

import (
	"fmt"
	"strconv"
	"testing"

	"towtank/internal/agent/defaults"
	"towtank/internal/agent/settings"
)

// Changed returns a valid settings file, and its text, in which the setting s has a value other than usual.
func Changed(t *testing.T, s *settings.Setting, usual any) (*settings.Settings, string) {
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
	file, err := settings.Parse[settings.Mode]([]byte(text))
	if err == nil {
		err = file.Validate()
	}
	if err != nil {
		t.Fatalf("the Example of the setting %s is invalid: %v", s.Name, err)
	}
	return file, text
}

// Recommend turns on the latest recommended settings in a struct that carries settings, such as a *sim.Options.
func Recommend(carrier any) {
	file := settings.Of(carrier)
	settings.Preset([]byte("defaults: "+strconv.Quote(defaults.Latest)), file)
	settings.Copy(carrier, file)
}
