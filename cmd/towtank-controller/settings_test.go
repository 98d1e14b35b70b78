package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOtherSettingsDoNotStopTheController(t *testing.T) {
	path := filepath.Join(t.TempDir(), "settings.yaml")
	for text, want := range map[string]bool{
		"":                               true,
		"strictEgress: false":            false,
		"{strictEgress: false, mtu: no}": false,
		"strictEgress: [":                true,
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := readSettings(path)
		if err != nil || s.StrictEgress != want {
			t.Errorf("%q: got %+v and error %v, want strictEgress %t", text, s, err, want)
		}
	}
	if _, err := readSettings(path + ".missing"); err == nil {
		t.Error("a missing file that was named is no error")
	}
}
