//go:build linux

package daemon

import (
	"net/netip"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/state"
	"towtank/agent/shell"
)

// gateways tracks the gateway addresses of the nodes that this node reaches through a tunnel. A ping to such an address
// passes the other node's switch, and so shows whether that switch forwards.
type gateways struct {
	cfg *config.Config

	mu     sync.Mutex
	byNode map[string]netip.Addr
}

func newGateways(cfg *config.Config) *gateways {
	return &gateways{cfg: cfg, byNode: map[string]netip.Addr{}}
}

// observe updates the stored gateway address of a node if ev is a watch event for its Node. It keeps an address only
// for a node that is reached through a tunnel. It is called with each event of the agent's loop.
func (g *gateways) observe(ev any) {
	e, ok := ev.(boundary.ObjectEvent)
	if !ok || e.Kind != boundary.KindNode {
		return
	}
	object, _ := e.Object.(*corev1.Node)
	node := state.NodeOf(object)
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.byNode, e.Key)
	for _, pods := range node.PodCIDRs {
		v6 := pods.Addr().Is6()
		_, hasFamily := g.cfg.Gateway(v6)
		if transport, ok := node.Transport(v6); ok && hasFamily && g.cfg.NeedsTunnel(transport) {
			g.byNode[e.Key] = config.GatewayOf(pods)
			return
		}
	}
}

// ping implements shell.MembersConfig.PingThroughSwitch.
func (g *gateways) ping(node string) (replied, isSent bool) {
	g.mu.Lock()
	gateway, found := g.byNode[node]
	g.mu.Unlock()
	return found && shell.Ping(gateway), found
}
