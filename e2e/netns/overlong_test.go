//go:build linux

package netns

import (
	"testing"

	"towtank/scenarios"
	"towtank/sim"
	"towtank/sim/packet"
)

// The kernel reassembles a datagram before policies deny it, and the switch reports all of it. The longest ones do not
// fit into an OpenFlow message.
func TestLongestDeniedDatagrams(t *testing.T) {
	if !onKernel() {
		t.Skip("for the kernel's datapath: make test-encryption")
	}
	c := nodesOf(t, twoPods+`apply deny.yaml
settle
-- deny.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Egress]}
`)
	log := c.machine("n1").agent.Log
	before := log.String()
	for _, size := range []int{65300, 65450, 65535} {
		r, err := c.Probe(scenarios.Flow{
			From: scenarios.Machine{Name: "default/a"}, To: podOf(t, c, "default/b").addr(false), Port: 8080,
			Proto: packet.ProtoUDP, Size: size,
		})
		if err != nil || r.Verdict != sim.Drop || r.Note != "" {
			t.Fatalf("%d bytes: got %s (%s): %v", size, r.Verdict, r.Note, err)
		}
	}
	if after := log.String(); after != before {
		t.Errorf("the agent has logged:\n%s", after[len(before):])
	}
}
