//go:build linux

package daemon_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"towtank/agent/config/settings"
)

func TestUnknownSetting(t *testing.T) {
	path := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(path, []byte("traficMode: encap\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const want = `settings.yaml: unknown setting "traficMode"; did you mean "trafficMode"?`
	if _, err := settings.Read(path); err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("found %v, want %s", err, want)
	}
}
