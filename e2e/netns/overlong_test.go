//go:build linux

package netns

import (
	"testing"

	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
)

// The kernel reassembles a datagram before policies deny it, and the switch reports all of it. The longest ones do not
// fit into an OpenFlow message. An agent that lost its connection over them would read the switch again, and restore
// the flow that this test deletes.
func TestLongestDeniedDatagrams(t *testing.T) {
	if !onKernel() {
		t.Skip("for the kernel's datapath: make test-guest")
	}
	c := nodesOf(t, "option auditEvery=1h\n"+twoPods+`apply deny.yaml
settle
host n1 : ovs-ofctl -O OpenFlow15 del-flows br-int table=42
-- deny.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Egress]}
`)
	before, err := c.machine("n1").lastWrite()
	if err != nil {
		t.Fatal(err)
	}
	for _, size := range []int{65300, 65450, 65535} {
		r, err := c.Probe(runner.Flow{
			From: runner.Machine{Name: "default/a"}, To: podOf(t, c, "default/b").addr(false), Port: 8080,
			Proto: packet.ProtoUDP, Size: size,
		})
		if err != nil || r.Verdict != sim.Drop || r.Note != "" {
			t.Fatalf("%d bytes: got %s (%s): %v", size, r.Verdict, r.Note, err)
		}
	}
	if after, err := c.machine("n1").lastWrite(); err != nil || after != before {
		t.Errorf("the agent has made %d writes: %v", after-before, err)
	}
}
