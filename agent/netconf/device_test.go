package netconf_test

import (
	"strings"
	"testing"

	"towtank/agent/boundary"
	"towtank/agent/netconf"
	"towtank/e2e/machine/sysfs"
)

// Two cards have virtual functions with the same numbers, and a third card has no switch. Each function must be found
// with the representor of its own card.
func TestFindDevice(t *testing.T) {
	dir := t.TempDir()
	if err := sysfs.Write(dir,
		sysfs.Card{Address: "0000:03:00", Device: "ens3", Switch: "7ab3c4", Functions: []sysfs.Function{
			{Device: "ens3v0", MAC: "0a:00:00:00:03:01", Representor: "ens3_0"},
			{Representor: "ens3_1"},
			{Device: "ens3v2", MAC: "0a:00:00:00:03:03"},
		}},
		sysfs.Card{Address: "0000:04:00", Device: "ens4", Switch: "9ff001", Functions: []sysfs.Function{
			{Device: "ens4v0", MAC: "0a:00:00:00:04:01", Representor: "ens4_0"},
		}},
		sysfs.Card{Address: "0000:05:00", Device: "ens5", Functions: []sysfs.Function{
			{Device: "ens5v0", Representor: "x"},
		}},
	); err != nil {
		t.Fatal(err)
	}
	for address, want := range map[string]boundary.Device{
		"0000:03:00.1": {Name: "ens3v0", MAC: "0a:00:00:00:03:01", Representor: "ens3_0"},
		"0000:03:00.2": {Representor: "ens3_1"}, // a container has it
		"0000:04:00.1": {Name: "ens4v0", MAC: "0a:00:00:00:04:01", Representor: "ens4_0"},
	} {
		if got, err := netconf.FindDevice(dir, address); err != nil || *got != want {
			t.Errorf("%s: found %+v, %v, want %+v", address, got, err, want)
		}
	}
	for address, why := range map[string]string{
		"0000:03:00.3": "virtual function 2 has no representor",
		"0000:03:00.0": "not a virtual function",
		"0000:05:00.1": "set the card to switchdev mode",
		"0000:06:00.1": "not on this node",
		"ens3v0":       "want a PCI address",
		"../x:y":       "want a PCI address",
	} {
		if _, err := netconf.FindDevice(dir, address); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v, want %q", address, err, why)
		}
	}
}
