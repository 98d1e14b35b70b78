//go:build linux

package daemon

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/membership"
	"towtank/agent/pipeline"
	"towtank/agent/shell"
	"towtank/agent/shell/ping"
	"towtank/agent/state"
	"towtank/datapath/openflow"
)

// gateways pings the gateway addresses of other nodes through the tunnel. Such a ping passes the other node's switch,
// and so shows whether that switch forwards.
type gateways struct {
	cfg *config.Config
	// pipeline returns this node's ports, or nil if they are unknown.
	pipeline  func() *pipeline.Node
	packetOut packetSender

	mu     sync.Mutex
	byNode map[string]gateway
	// hasReplied has the gateways that have replied to a packet-out, by node name.
	hasReplied map[string]gateway
}

type packetSender func(port uint32, actions []openflow.Action, frame []byte) error

// gateway is the gateway address of another node, and the end of the tunnel that leads to it.
type gateway struct{ addr, transport netip.Addr }

func newGateways(cfg *config.Config, ports func() *pipeline.Node, packetOut packetSender) *gateways {
	return &gateways{
		cfg:        cfg,
		pipeline:   ports,
		packetOut:  packetOut,
		byNode:     map[string]gateway{},
		hasReplied: map[string]gateway{},
	}
}

// observe updates the stored gateway of a node if ev is a watch event for its Node. It prefers an IP family whose route
// uses the tunnel. It is called with each event of the agent's loop.
func (g *gateways) observe(ev any) {
	e, ok := ev.(boundary.ObjectEvent)
	if !ok || e.Kind != boundary.KindNode || !g.cfg.HasTunnel() {
		return
	}
	object, _ := e.Object.(*corev1.Node)
	node := state.NodeOf(object)
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.byNode, e.Key)
	if object == nil {
		delete(g.hasReplied, e.Key)
	}
	for _, pods := range node.PodCIDRs {
		v6 := pods.Addr().Is6()
		_, hasFamily := g.cfg.Gateway(v6)
		if transport, ok := node.Transport(v6); ok && hasFamily {
			g.byNode[e.Key] = gateway{config.GatewayOf(pods), transport}
			if g.cfg.NeedsTunnel(transport) {
				return
			}
		}
	}
}

// ping implements shell.MembersConfig.PingThroughSwitch. It sends the requests as packet-outs. A host firewall may drop
// their replies, because the host has seen no request. An ordinary ping therefore decides until a gateway has replied
// once.
func (g *gateways) ping(node string) (replied, isSent bool) {
	g.mu.Lock()
	to, found := g.byNode[node]
	hasReplied := g.hasReplied[node] == to
	g.mu.Unlock()
	if !found {
		return false, false
	}
	replied, isSent = g.pingByPacketOut(to)
	switch {
	case replied:
		g.mu.Lock()
		g.hasReplied[node] = to
		g.mu.Unlock()
		return true, true
	case isSent && hasReplied:
		return false, true
	case g.cfg.NeedsTunnel(to.transport):
		return shell.Ping(to.addr), true
	}
	return false, false
}

func (g *gateways) pingByPacketOut(to gateway) (replied, isSent bool) {
	ports := g.pipeline()
	if ports == nil || ports.GW == 0 || ports.TUN == 0 {
		return false, false
	}
	from, _ := g.cfg.Gateway(to.addr.Is6())
	const tunnelIDs = 1 << 24
	tunnelID := rand.Uint32N(tunnelIDs)
	return ping.AnswersBy(from, to.addr, func(id uint16) error {
		request := membership.SwitchPing{From: from, To: to.addr, Peer: to.transport, ID: id, TunnelID: tunnelID}
		actions, frame := ports.PingThroughTunnel(request)
		return g.packetOut(ports.GW, actions, frame)
	}), true
}

// currentPipeline asks the loop for this node's ports. It returns nil if the loop does not answer within a second.
func (n *node) currentPipeline() *pipeline.Node {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	result := make(chan *pipeline.Node, 1)
	if n.q.Do(ctx, func() { result <- pipeline.Of(n.loop.Env().State) }) {
		return <-result
	}
	return nil
}
