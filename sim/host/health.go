package host

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath/host"
	"towtank/sim/packet"
)

// healthListener serves the health check node port of a Service.
type healthListener struct {
	host.Health
	n *Netns
}

func (h *healthListener) addrs() []netip.Addr {
	if h.Addrs == "" {
		return []netip.Addr{{}}
	}
	var out []netip.Addr
	for s := range strings.SplitSeq(h.Addrs, ",") {
		if a, err := netip.ParseAddr(s); err == nil {
			out = append(out, a)
		}
	}
	return out
}

// respond is the Handler that returns the HTTP response of the health check. The response is sent for every request,
// and also in the SYN+ACK, so that a single-packet probe sees the status. While the agent is paused, connections are
// still accepted, but get no HTTP response.
func (h *healthListener) respond(*packet.Packet) *packet.Packet {
	if h.n.healthPaused {
		return &packet.Packet{}
	}
	status, header, body := h.Answer()
	var b strings.Builder
	fmt.Fprintf(&b, "HTTP/1.1 %d %s\r\n", status, map[int]string{200: "OK", 503: "Service Unavailable"}[status])
	for _, k := range slices.Sorted(maps.Keys(header)) {
		fmt.Fprintf(&b, "%s: %s\r\n", k, header[k])
	}
	return &packet.Packet{Payload: b.String() + "\r\n" + body}
}

func (n *Netns) putHealth(o host.Health) error {
	old := n.health[o.Port]
	h := &healthListener{o, n}
	for _, a := range h.addrs() {
		if n.socks.listeners[listenKey{packet.ProtoTCP, o.Port, a}] != nil && old == nil {
			return fmt.Errorf("listen tcp :%d: Address already in use", o.Port)
		}
	}
	n.deleteHealth(o.Port)
	n.health[o.Port] = h
	for _, a := range h.addrs() {
		n.ListenOn(a, packet.ProtoTCP, o.Port, h.respond)
	}
	return nil
}

func (n *Netns) deleteHealth(port uint16) {
	h := n.health[port]
	if h == nil {
		return
	}
	for _, a := range h.addrs() {
		n.ListenOn(a, packet.ProtoTCP, port, nil)
	}
	delete(n.health, port)
}

// PauseHealth sets whether the agent, which serves the health check ports, is paused. While it is paused, the ports
// accept connections but send no HTTP response.
func (n *Netns) PauseHealth(paused bool) { n.healthPaused = paused }

// CloseHealth closes all health check ports, as happens when the agent's process exits.
func (n *Netns) CloseHealth() {
	n.healthPaused = false
	for _, port := range slices.Sorted(maps.Keys(n.health)) {
		n.deleteHealth(port)
	}
}
