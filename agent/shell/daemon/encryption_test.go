package daemon

import (
	"net/netip"
	"strings"
	"testing"

	"towtank/datapath"
)

func TestEncryptionIsRefused(t *testing.T) {
	required := &Settings{Encryption: "required", ClusterCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}}
	hybrid := &Settings{Encryption: "preferred", TrafficMode: "hybrid"}
	offloaded := &Settings{Encryption: "required", HardwareOffload: true}
	if err := required.file().Validate(); err != nil {
		t.Error(err)
	}
	for want, err := range map[string]error{
		"allowed are off, preferred, required": (&Settings{Encryption: "true"}).file().Validate(),
		"needs trafficMode encap":              hybrid.file().Validate(),
		"needs clusterCIDRs":                   (&Settings{Encryption: "required"}).file().Validate(),
		"hardwareOffload":                      offloaded.file().Validate(),
		"found the datapath netdev":            checkDatapath(required, datapath.Features{Datapath: "netdev"}),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
