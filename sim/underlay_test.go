package sim

import (
	"strings"
	"testing"

	"towtank/sim/kube"
)

// With the userspace datapath, tunnels do not work if the uplink is in no OVS bridge. As soon as there is a second
// node, the agent reports this in its readiness and in an Event.
func TestTunnelsThatLeadNowhere(t *testing.T) {
	w, err := New(optionsWith(func(o *Options) { o.PlainUplinks = true }))
	if err != nil {
		t.Fatal(err)
	}
	add := func(name string) *Node {
		n, err := w.AddNode(name)
		if err != nil {
			t.Fatal(err)
		}
		settle(t, w)
		return n
	}
	n1 := add("n1")
	if why := loopOf(n1.agent).Unready(); why != "" {
		t.Errorf("a node alone is not ready: %s", why)
	}
	add("n2")
	if why := loopOf(n1.agent).Unready(); !strings.Contains(why, "no bridge of Open vSwitch") {
		t.Errorf("not ready because %q", why)
	}
	found := false
	for _, e := range w.Kube.Events(kube.KindNode, "", "n1") {
		found = found || e.Reason == "NoTunnels"
	}
	if !found {
		t.Error("no Event says that tunnels lead nowhere")
	}
	pod(t, w, "default", "a", "n1", nil)
	pod(t, w, "default", "b", "n2", nil)
	settle(t, w)
	a, _ := w.PodSource("default/a")
	b, _ := w.PodSource("default/b")
	if r := probe(t, w, a, b.Addr(false).String(), 8080); r.Verdict != Drop {
		t.Errorf("%+v", r)
	}
}
