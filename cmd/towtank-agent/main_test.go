//go:build linux

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// TestMain runs the real main function if the test binary is started under the program's name.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "towtank-agent" {
		main()
		return
	}
	m.Run()
}

// The agent runs as root on every node, so it must not link the test harness or the simulator.
func TestLinksNoHarness(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", ".").Output()
	if err != nil {
		t.Fatal(err)
	}
	for p := range strings.FieldsSeq(string(out)) {
		for _, tree := range []string{"towtank/e2e/", "towtank/sim/", "towtank/scenarios/"} {
			if strings.HasPrefix(p+"/", tree) {
				t.Errorf("the agent needs %s", p)
			}
		}
	}
}

// With --faults the agent executes towtank-agent-faults from its directory, or prints a one-line error if that program
// is missing.
func TestFaultsAreForwarded(t *testing.T) {
	self, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	agent := filepath.Join(t.TempDir(), "towtank-agent")
	if err := os.WriteFile(agent, self, 0o755); err != nil {
		t.Fatal(err)
	}
	args := []string{"--node", "n 1", "--faults", "--settings", "/nowhere"}
	out, err := exec.Command(agent, args...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), agent+"-faults") || strings.Count(string(out), "\n") != 1 {
		t.Errorf("without the program: %v, %q", err, out)
	}

	if err := os.WriteFile(agent+"-faults", []byte("#!/bin/sh\nprintf '%s,' $$ \"$@\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	c := exec.Command(agent, args...)
	if out, err = c.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if want := strconv.Itoa(c.Process.Pid) + "," + strings.Join(args, ",") + ","; string(out) != want {
		t.Errorf("pid and arguments: %q, want %q", out, want)
	}
}
