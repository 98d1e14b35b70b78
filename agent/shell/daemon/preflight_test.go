package daemon

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
)

func TestReleasesOfLinux(t *testing.T) {
	for release, fit := range map[string]bool{
		"4.18.0-553.el8_10.x86_64": false, "5.4.0-216-generic": false, "5.10.0-32-amd64": true,
		"5.14.0-503.el9.x86_64": true, "6.1.0": true, "7.3": true,
	} {
		if err := checkRelease(release); (err == nil) != fit {
			t.Errorf("%s: %v", release, err)
		}
	}
}

func TestPreflightNamesTheBridge(t *testing.T) {
	if err := checkKernel(); err != nil {
		t.Skip(err) // without root
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := Preflight(ctx, Options{Bridge: "br-int",
		Control: t.TempDir() + string(os.PathSeparator) + "ovs-vswitchd.pid"})
	if err == nil || !strings.Contains(err.Error(), "bridge br-int") || !strings.Contains(err.Error(), "vswitchd.pid") {
		t.Errorf("a node without Open vSwitch: %v", err)
	}
}

func TestMissingModulesAreNamed(t *testing.T) {
	if _, _, err := netlink.IpsetProtocol(); err != nil {
		t.Skip(err) // without root
	}
	if err := checkKernel(); err != nil {
		t.Errorf("a kernel that runs agents: %v", err)
	}
	for module, err := range map[string]error{
		"xt_nomatch":  iptablesExtension{"xt_nomatch", "nomatch", false}.check(),
		"xt_NOTARGET": iptablesExtension{"xt_NOTARGET", "NOTARGET", true}.check(),
		"notunnel":    checkTunnelModule("notunnel"),
	} {
		if want := "the module " + module + " is missing"; err == nil || err.Error() != want {
			t.Errorf("%v, want %s", err, want)
		}
	}
}
