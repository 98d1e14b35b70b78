//go:build linux

package linux_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"towtank/datapath"
)

func TestWritesDoNotWaitForIPTablesSave(t *testing.T) {
	n := start(t)
	chain := parse(t, datapath.KindIPTables, "iptables -t nat -N TOWTANK-A")
	n.mustApply(put(chain))
	n.dump() // the first one also looks for leftovers

	save, err := exec.LookPath("iptables-save")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	gate := filepath.Join(dir, "gate")
	if err := unix.Mkfifo(gate, 0o600); err != nil {
		t.Fatal(err)
	}
	script := fmt.Sprintf("#!/bin/sh\ncat %s\nexec %s \"$@\"\n", gate, save)
	if err := os.WriteFile(filepath.Join(dir, "iptables-save"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))

	var dump []datapath.Object
	n.Dump(func(objects []datapath.Object, err error) {
		dump = objects
		if err != nil {
			t.Fatal(err)
		}
	})
	held, err := os.OpenFile(gate, os.O_WRONLY, 0) // it returns when the script runs
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	n.mustApply(put(parse(t, datapath.KindSysctl, "net.ipv4.ip_forward=1")))
	if dump != nil {
		t.Fatal("the dump has ended before iptables-save")
	}
	if err := held.Close(); err != nil {
		t.Fatal(err)
	}
	n.until("dump", func() bool { return dump != nil })
	if !slices.ContainsFunc(dump, func(o datapath.Object) bool { return o.Key() == chain.Key() }) {
		t.Errorf("the dump lacks %s: %v", chain, dump)
	}
}
