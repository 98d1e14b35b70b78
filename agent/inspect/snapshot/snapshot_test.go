package snapshot

import (
	"testing"

	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/ovsdb"
)

func TestPortsWithKeysAreLeftOut(t *testing.T) {
	ours := map[string]string{"towtank-type": "tunnel"}
	key := map[string]string{"psk": "sesame"}
	var ports []datapath.Object
	for _, spec := range []ovsdb.PortSpec{
		{Name: "tun0", Type: "geneve", ExternalIDs: ours},
		{Name: "other", Type: "gre", Options: key},
		{Name: "changed", Type: "geneve", ExternalIDs: ours, Options: key},
	} {
		p, err := ovsdb.NewPort(spec)
		if err != nil {
			t.Fatal(err)
		}
		ports = append(ports, p)
	}
	if got := Of(state.New(&config.Config{}), ports).Objects; len(got) != 1 || got[0].Text != ports[0].String() {
		t.Errorf("got %v, want only tun0", got)
	}
}
