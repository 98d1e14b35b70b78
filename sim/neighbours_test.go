package sim

import (
	"strings"
	"testing"

	"towtank/sim/packet"
)

// A new Pod connects to another Pod on its node. Only the two Pods and the gateway may see its ARP requests. On a real
// node with 100 Pods, Open vSwitch needs 20 ms to flood a request, and forwards nothing meanwhile.
//
//	new ──who has b?──▶ bridge ──▶ b        not to bystander
func TestBystandersGetNoARP(t *testing.T) {
	w := newWorld(t, 1, "n1")
	pod(t, w, "default", "b", "n1", nil)
	pod(t, w, "default", "bystander", "n1", nil)
	settle(t, w)
	b, err := w.PodSource("default/b")
	if err != nil {
		t.Fatal(err)
	}
	asked := false
	for _, s := range w.Traced(func() {
		pod(t, w, "default", "new", "n1", nil)
		settle(t, w)
		from, err := w.PodSource("default/new")
		if err != nil {
			t.Fatal(err)
		}
		r, err := w.Probe(Flow{From: from, To: b.Addr(false), Port: 8080, Proto: packet.ProtoTCP})
		if err != nil || r.Verdict != OK {
			t.Fatalf("%+v, %v", r, err)
		}
	}) {
		asked = asked || strings.Contains(s.Text, " b-")
		if strings.Contains(s.Text, " bystande-") { // its port: see HostInterface
			t.Errorf("the bystander gets a packet: %s: %s", s.Where, s.Text)
		}
	}
	if !asked {
		t.Error("the trace does not name the ports")
	}
}
