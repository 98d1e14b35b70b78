package host

import (
	"testing"

	"towtank/sim/packet"
)

// A node probes for an address that it is giving up. If the request had that address as its sender, the neighbours
// would learn the wrong MAC.
func TestConfirmUsesLinkAddressAsSender(t *testing.T) {
	w := newWorld(t)
	node := w.netns("node")
	var requests []packet.Packet
	node.AddLink("e", packet.MAC{2, 0, 0, 0, 0, 1}, 1500, func(p *packet.Packet) { requests = append(requests, *p) })
	w.exec(node, "ip addr add 10.0.0.1/24 dev e")
	w.exec(node, "ip addr add 10.0.0.50/32 dev e")
	node.Confirm("e", addr("10.0.0.50"))
	if len(requests) != 1 || requests[0].ARPSPA != addr("10.0.0.1") {
		t.Errorf("the node sent %v, want one request from 10.0.0.1", requests)
	}
}
