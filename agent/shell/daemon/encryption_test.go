package daemon

import (
	"net/netip"
	"strings"
	"testing"

	"towtank/agent/config/settings"
	"towtank/datapath"
)

func TestEncryptionIsRefused(t *testing.T) {
	required := &settings.File{Encryption: "required",
		ClusterCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}}
	hybrid := &settings.File{Encryption: "preferred", TrafficMode: "hybrid"}
	offloaded := &settings.File{Encryption: "required", HardwareOffload: true}
	if err := required.Validate(); err != nil {
		t.Error(err)
	}
	for want, err := range map[string]error{
		"allowed are off, preferred, required": (&settings.File{Encryption: "true"}).Validate(),
		"needs trafficMode encap":              hybrid.Validate(),
		"needs clusterCIDRs":                   (&settings.File{Encryption: "required"}).Validate(),
		"hardwareOffload":                      offloaded.Validate(),
		"found the datapath netdev":            checkDatapath(required, datapath.Features{Datapath: "netdev"}),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
