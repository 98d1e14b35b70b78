package deploy_test

import (
	"bytes"
	"flag"
	"os"
	"testing"

	"towtank/deploy"
)

var update = flag.Bool("update", false, "write towtank.yaml anew")

// TestAllIsTheOthers holds towtank.yaml, which people install with one command, to the files that it is made of.
func TestAllIsTheOthers(t *testing.T) {
	want := []byte("# Towtank, whole: made of the other files here by go test ./deploy -update. docs/install.md says how to install it.\n")
	want = append(want, bytes.Join([][]byte{deploy.CRDs, deploy.OVS, deploy.Agent, deploy.Controller}, []byte("---\n"))...)
	if *update {
		if err := os.WriteFile("towtank.yaml", want, 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if !bytes.Equal(deploy.All, want) {
		t.Error("towtank.yaml is not what the other files say: go test ./deploy -update")
	}
}
