package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReleaseOutOfServiceSetting(t *testing.T) {
	path := filepath.Join(t.TempDir(), "settings.yaml")
	for text, want := range map[string]bool{
		"proxyAll: true":                            false,
		`defaults: "0.5"`:                           false,
		`defaults: "0.6"`:                           true,
		"releaseOutOfService: true":                 true,
		"releaseOutOfService: false\ndefaults: 0.6": false,
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := readSettings(path)
		if err != nil || s.ReleaseOutOfService != want {
			t.Errorf("%q: got %+v and error %v, want %t", text, s, err, want)
		}
	}
}
