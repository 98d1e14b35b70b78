package sim

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/services/proxyhealth"
	"towtank/datapath/kubeproxy"
	"towtank/sim/host"
	"towtank/sim/packet"
)

// proxyHealthRetry is how long an agent waits before it tries again to open the port. agent/shell/daemon uses the same
// value.
const proxyHealthRetry = 10 * time.Second

// serveProxyHealth opens kube-proxy's health port, if the agent replaces kube-proxy. It waits while another process has
// the port.
//
// The agent listens on each transport address, and not on the wildcard address. Only other processes do that, which is
// how kubeProxySeam.Listens tells them from the agent.
func (p *proc) serveProxyHealth() {
	n := p.node
	if !n.world.opts.ProxyAll || n.world.opts.ServiceProxyName != "" {
		return
	}
	if (n).ProgramName() == "kube-proxy" || n.hasWildcardListener(kubeproxy.HealthPort) {
		clockSeam{p}.AfterFunc(proxyHealthRetry, boundary.Background, p.serveProxyHealth)
		return
	}
	for _, v6 := range []bool{false, true} {
		if addr := n.transport(v6); addr.IsValid() {
			p.proxyHealthAddrs = append(p.proxyHealthAddrs, addr)
		}
	}
	p.setProxyHealthHandler(p.answerProxyHealth)
}

// setProxyHealthHandler opens the agent's sockets on kube-proxy's health port, or closes them if handler is nil.
func (p *proc) setProxyHealthHandler(handler host.Handler) {
	for _, addr := range p.proxyHealthAddrs {
		p.node.ns.ListenOn(addr, packet.ProtoTCP, kubeproxy.HealthPort, handler)
	}
}

// answerProxyHealth returns the response to GET /healthz. A paused agent accepts the connection, but does not respond.
func (p *proc) answerProxyHealth(*packet.Packet) *packet.Packet {
	if p.paused {
		return &packet.Packet{}
	}
	loop := loopOf(p)
	if loop.NotServing() != "" || proxyhealth.WhyLeaving(loop.Env().ThisNode()) != "" {
		return &packet.Packet{Payload: "HTTP/1.1 503 Service Unavailable\r\n\r\n"}
	}
	return &packet.Packet{Payload: "HTTP/1.1 200 OK\r\n\r\n"}
}

// hasWildcardListener reports whether a process listens on the TCP port on all addresses of the node.
func (n *Node) hasWildcardListener(port uint16) bool {
	return n.ns.Listens(netip.AddrPortFrom(netip.Addr{}, port), packet.ProtoTCP)
}
