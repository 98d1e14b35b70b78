//go:build linux

package netns

import (
	"maps"
	"net"
	"net/netip"
	"os"
	"testing"
)

// directCluster begins a scenario with direct server return, and an endpoint on each of three nodes.
const directCluster = `option loadBalancerMode=dsr ip=dual
nodes n1 n2 n3
external ext
pod default/a node=n2 app=web
pod default/b node=n3 app=web
pod default/c node=n1 app=web
apply web.yaml
`

// TestRollingUpdateKeepsLearnedFlows updates the agents of a release one by one, and rolls them back. UDP exchanges
// with direct server return and clients with session affinity must keep their endpoints, whichever version they began
// under. Each round adds an endpoint after opening them, so that a new selection would move many of them.
func TestRollingUpdateKeepsLearnedFlows(t *testing.T) {
	current, release := currentAndRelease(t)
	for _, affinity := range []string{"None", "ClientIP"} {
		t.Run(affinity, func(t *testing.T) {
			c := raceNodes(t, &release, directCluster+`pod-ready default/b false
pod-ready default/c false
settle
`+balancedService(affinity), "a", "b", "c")
			ext := c.external("ext")
			var exchanges []*exchange
			had := map[netip.Addr]map[string]bool{}
			for round, to := range []*programs{&current, &release} {
				for i := range 20 {
					at := netip.AddrPortFrom(balancers[i%2], 80)
					exchanges = append(exchanges, openExchange(t, ext.space, at))
					if affinity == "ClientIP" {
						client := addClient(t, ext, 20*round+i, at.Addr().Is6())
						had[client] = burst(t, ext.space, client, at)
					}
				}
				requestAll(t, exchanges, 1)
				setReady(t, c, []string{"b", "c"}[round], true)
				c.programs = to
				replaceAgents(t, c, func() { requestAll(t, exchanges, 1) })
				if n := countMoved(exchanges); n > 0 {
					t.Errorf("round %d: %d of %d exchanges changed their endpoint", round, n, len(exchanges))
				}
				for client, first := range had {
					at := netip.AddrPortFrom(balancers[0], 80)
					if client.Is6() {
						at = netip.AddrPortFrom(balancers[1], 80)
					}
					if now := burst(t, ext.space, client, at); !maps.Equal(now, first) {
						t.Errorf("round %d: client %s had %v and now has %v", round, client, first, now)
					}
				}
			}
		})
	}
}

// TestRollingUpdateKeepsDirectConnections does the same with TCP connections by direct server return. On the kernel's
// datapath it does not roll back, because a release cannot read the entries that conntrack has for them.
func TestRollingUpdateKeepsDirectConnections(t *testing.T) {
	current, release := currentAndRelease(t)
	c := raceNodes(t, &release, directCluster+`pod-ready default/c false
settle
`+balancedService("None"))
	for _, pod := range []string{"a", "b", "c"} {
		serveLoad(t, podOf(t, c, "default/"+pod).space)
	}
	rounds := []*programs{&current, &release}
	if onKernel() {
		rounds = rounds[:1]
	}
	var open []net.Conn
	for round, to := range rounds {
		for range 16 {
			open = append(open, dialLoad(t, c.external("ext").space, netip.AddrPortFrom(balancers[0], 80).String()))
		}
		setReady(t, c, "c", round == 0)
		c.programs = to
		replaceAgents(t, c, func() {
			for _, conn := range open {
				requestLoad(t, conn)
			}
		})
	}
}

// currentAndRelease returns the programs of the working tree, and those in the directory TOWTANK_RELEASE.
func currentAndRelease(t *testing.T) (current, release programs) {
	dir := os.Getenv("TOWTANK_RELEASE")
	if dir == "" {
		t.Skip("part of make compat, which builds the releases")
	}
	current, release = *currentPrograms(t), *programsIn(dir)
	release.settings = storedSettings(t, recommendedValues)
	current.agentFlags = nil
	release.agentFlags = nil
	release.peer = current.peer
	return current, release
}

// replaceAgents restarts the agents one by one with the cluster's present programs, and calls check after each.
func replaceAgents(t *testing.T, c *cluster, check func()) {
	for _, m := range c.nodes() {
		m.killAgent()
		if err := m.startAgent(); err != nil {
			t.Fatal(err)
		}
		mustSettle(t, c)
		check()
	}
}
