package daemon

import (
	"net/netip"
	"strings"
	"testing"

	"towtank/datapath"
)

func TestEncryptionIsRefused(t *testing.T) {
	required := &Settings{Encryption: "required", ClusterCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}}
	if err := required.validate(); err != nil {
		t.Error(err)
	}
	for want, err := range map[string]error{
		"allowed are off, preferred, required": (&Settings{Encryption: "true"}).validate(),
		"needs trafficMode encap":              (&Settings{Encryption: "preferred", TrafficMode: "hybrid"}).validate(),
		"needs clusterCIDRs":                   (&Settings{Encryption: "required"}).validate(),
		"hardwareOffload":                      (&Settings{Encryption: "required", HardwareOffload: true}).validate(),
		"found the datapath netdev":            datapathLacks(required, datapath.Features{Datapath: "netdev"}),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
