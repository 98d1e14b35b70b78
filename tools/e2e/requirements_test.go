//go:build linux

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/e2e/machine/prereq"
)

// fakeMachine is a PATH and a CNI path with scripts in place of all the software that make e2e needs, and without
// apt-get.
type fakeMachine struct {
	g            *WithT
	bin, plugins string
}

func newFakeMachine(t *testing.T) *fakeMachine {
	if _, err := os.Stat("/usr/share/openvswitch/vswitch.ovsschema"); err != nil {
		if os.Getenv("TOWTANK_OVS") == "1" {
			t.Fatal(err)
		}
		t.Skip("needs the schema of Open vSwitch") // a developer's machine; CI fails above
	}
	m := &fakeMachine{g: NewWithT(t), bin: t.TempDir(), plugins: t.TempDir()}
	t.Setenv("PATH", m.bin)
	for _, p := range prereq.NodePrograms {
		m.write(m.bin, p.Name, "")
	}
	for _, name := range strings.Fields("ovs-dpctl ovsdb-server ovsdb-tool ss sysctl unshare") {
		m.write(m.bin, name, "")
	}
	for _, name := range strings.Fields("bandwidth host-local portmap ptp static tuning") {
		m.write(m.plugins, name, "")
	}
	m.setOVS("3.1.0")
	return m
}

func (m *fakeMachine) write(dir, name, script string) {
	m.g.Expect(os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script), 0o755)).To(Succeed())
}

func (m *fakeMachine) setOVS(version string) {
	m.write(m.bin, "ovs-vswitchd", "echo 'ovs-vswitchd (Open vSwitch) "+version+"'")
}

// cniPath has the plugins in its last directory.
func (m *fakeMachine) cniPath() string { return m.bin + ":" + m.plugins }

func TestCompleteMachineNeedsNoAptGet(t *testing.T) {
	m := newFakeMachine(t)
	m.g.Expect(ensureSoftware(t.Context(), io.Discard, m.cniPath())).To(Succeed())
}

func TestEverythingThatIsMissingIsListed(t *testing.T) {
	m := newFakeMachine(t)
	m.setOVS("2.17.9")
	m.g.Expect(os.Remove(filepath.Join(m.bin, "nft"))).To(Succeed())
	m.g.Expect(os.Remove(filepath.Join(m.plugins, "portmap"))).To(Succeed())
	m.g.Expect(ensureSoftware(t.Context(), io.Discard, m.cniPath())).To(MatchError(`this machine lacks:
  - the program nft
  - Open vSwitch 3.1 or later: found 2.17
  - the CNI plugins portmap, in one of ` + m.bin + ", " + m.plugins + `
On Debian, install these packages: nftables containernetworking-plugins`))
}

func TestAptGetInstallsWhatIsMissing(t *testing.T) {
	m := newFakeMachine(t)
	nft := filepath.Join(m.bin, "nft")
	packaged := filepath.Join(m.bin, "packaged")
	m.g.Expect(os.Rename(nft, packaged)).To(Succeed())

	m.write(m.bin, "apt-get", "")
	m.g.Expect(ensureSoftware(t.Context(), io.Discard, m.cniPath())).To(MatchError(ContainSubstring("the program nft")))

	m.write(m.bin, "apt-get", `case $* in install*" nftables") /bin/mv `+packaged+" "+nft+";; esac")
	m.g.Expect(ensureSoftware(t.Context(), io.Discard, m.cniPath())).To(Succeed())
}
