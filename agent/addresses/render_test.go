package addresses_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"towtank/agent/addresses"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/egress"
	"towtank/agent/rendertest"
	"towtank/datapath"
)

func newConcerns(env *concern.Env) []*concern.Concern {
	held := addresses.New(env)
	return []*concern.Concern{held.Concern, egress.New(env, held)}
}

// TestRender compares the objects that this concern renders for a small node with a golden file.
func TestRender(t *testing.T) {
	rendertest.Check(t, "node.txt", rendertest.New(t, newConcerns).Text())
}

// An Egress moves to another pool that has the same address and the same node, but another VLAN. Nothing prevents pools
// from overlapping (see docs/plugin/egress.md).
func TestOtherPoolOfTheSameAddress(t *testing.T) {
	n := rendertest.New(t, newConcerns)
	n.Cfg.MaxEgressIPsPerNode = 1
	n.Handle(boundary.MembersEvent{Alive: []string{"n1"}})
	for _, vlan := range []int{20, 21} {
		n.Apply(t, fmt.Sprintf(`kind: ExternalIPPool
metadata: {name: p%d}
spec:
  ipRanges: [{start: 192.168.20.50, end: 192.168.20.59}]
  subnetInfo: {gateway: 192.168.20.1, prefixLength: 24, vlan: %[1]d}
  nodeSelector: {}`, vlan))
	}
	for _, vlan := range []int{20, 21} {
		n.Apply(t, fmt.Sprintf(`kind: Egress
metadata: {name: moves, generation: %d}
spec: {appliedTo: {podSelector: {}}, externalIPPool: p%[1]d, egressIP: 192.168.20.50}`, vlan))
		if text, want := n.Converge(t), fmt.Sprintf("192.168.20.50/24 dev ext.%d ", vlan); !strings.Contains(text, want) {
			t.Errorf("in pool p%d, want %q, got:\n%s", vlan, want, text)
		}
	}
}

// The kernel hands whole TCP packets to a meter, of up to 64 KB: four of them have to fit into the burst.
func TestBurstFitsTheKernelsPackets(t *testing.T) {
	for kind, want := range map[string]string{"netdev": "burst_size=100", "system": "burst_size=2100"} {
		n := rendertest.New(t, newConcerns)
		n.SetFeatures(datapath.Features{Datapath: kind})
		n.Apply(t, `kind: Egress
metadata: {name: slow}
spec: {appliedTo: {podSelector: {}}, egressIP: 172.18.0.50, bandwidth: {rate: 1M, burst: 100k}}`)
		if text := n.Text(); !strings.Contains(text, want) {
			t.Errorf("datapath %s: want %s, got:\n%s", kind, want, text)
		}
	}
}

// The old holder drops the address as soon as the status names the new holder, whose claim may not have arrived yet.
func TestStatusArrivesBeforeTheClaim(t *testing.T) {
	n := rendertest.New(t, newConcerns)
	n.Cfg.MaxEgressIPsPerNode = 1
	n.Apply(t, `kind: Node
metadata: {name: n3, labels: {gateway: "yes"}}
status: {addresses: [{type: InternalIP, address: 172.18.0.13}]}
---
kind: ExternalIPPool
metadata: {name: p}
spec: {ipRanges: [{start: 172.18.0.60, end: 172.18.0.60}], nodeSelector: {matchLabels: {gateway: "yes"}}}`)
	expect := func(claimed string, term uint64, inStatus, neighbour string) {
		t.Helper()
		n.Handle(boundary.MembersEvent{Alive: []string{"n1", "n2", "n3"}, Joined: true,
			Claims: []boundary.Claim{{IP: netip.MustParseAddr("172.18.0.60"), Holder: claimed, Term: term}}})
		n.Apply(t, `kind: Egress
metadata: {name: moves}
spec: {appliedTo: {podSelector: {matchLabels: {app: server}}}, externalIPPool: p, egressIP: 172.18.0.60}
status: {egressIP: 172.18.0.60, egressNode: `+inStatus+`}`)
		if text := n.Text(); !strings.Contains(text, " 172.18.0.60 "+neighbour+"\n") {
			t.Errorf("want the tunnel neighbour %q, got:\n%s", neighbour, text)
		}
	}
	expect("n2", 1, "n2", "node=n2 term=1")
	expect("n2", 1, "n3", "node=n2 term=1 successor=n3")
	expect("n3", 2, "n3", "node=n3 term=2")
}
