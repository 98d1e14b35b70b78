package tables_test

import (
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
)

// A program may fill the exported fields itself and then query them.
func TestFilledByHand(t *testing.T) {
	cfg := &config.Config{NodeName: "n1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.10.1.0/24")}}
	cfg.Defaults()
	node := &corev1.Node{}
	node.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "172.18.0.11"}}
	tb := &tables.Tables{
		Cfg: cfg, Nodes: map[string]*corev1.Node{"n1": node}, Alive: []string{"n1"},
		Synced: map[string]bool{"Node": true},
		Ports:  map[string]datapath.PortEvent{cfg.ToHost.Name: {OFPort: 7}},
	}
	if pipeline.Of(tb).GW != 7 || tb.Spokesman("a") != "n1" || !tb.AllSynced("Node") ||
		len(tables.NodePortAddresses(tb)) != 1 {
		t.Errorf("%+v has the spokesman %q and NodePorts at %v", pipeline.Of(tb), tb.Spokesman("a"),
			tables.NodePortAddresses(tb))
	}
}
