package ovs_test

import (
	"context"
	"strings"
	"testing"

	"towtank/datapath/ovs"
)

// With the userspace datapath, tunnels need a bridge that has the node's address. Without it, NoTunnels is set.
func TestTunnelsNeedABridge(t *testing.T) {
	l := start(t)
	if err := l.server.AddPlainBridge("uplink0", nil); err != nil {
		t.Fatal(err)
	}
	wantByLink := map[string]string{
		"": "", "uplink0": "", "eth0": "eth0, which has the node's address, is not an OVS bridge",
	}
	for link, want := range wantByLink {
		cfg := l.cfg
		cfg.NeighbourBridge = link
		s, err := ovs.Connect(context.Background(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		if got := s.Features().NoTunnels; !strings.HasSuffix(got, want) || (got == "") != (want == "") {
			t.Errorf("uplink %q: %q, want %q", link, got, want)
		}
		s.Close()
	}
}
