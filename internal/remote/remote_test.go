package remote_test

import (
	"path/filepath"
	"strings"
	"testing"

	"towtank/internal/remote"
)

// If KUBECONFIG names a missing file, the error includes the file's name.
func TestConnectNamesTheFileOfKUBECONFIG(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "nofile")
	t.Setenv("KUBECONFIG", missing)
	_, err := remote.Connect("", "")
	if err == nil || !strings.Contains(err.Error(), "KUBECONFIG names "+missing+": no such file") {
		t.Errorf("found %v", err)
	}
}
