//go:build linux

package netns

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"towtank/agent"
	"towtank/agent/config"
	"towtank/datapath/modes"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

func (c *cluster) setEncryption(t lang.Encryption) error {
	return c.onMachine(t.Node.Name, "encryption", func(m *machine) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.encryption = t.Mode
		return nil
	})
}

// options returns the scenario options for the node's next agent process, with the node's own settings. The
// caller holds m.mu.
func (m *machine) options() lang.Options {
	o := m.c.opts
	o.Encryption = cmp.Or(m.encryption, o.Encryption)
	o.NoSNAT = o.NoSNAT && !m.settingsOff[underlay.NoSNAT]
	if m.settingsOff[underlay.TransportInterface] {
		o.TransportInterface = ""
	}
	return o
}

// missingHandshake checks the encryption status e that the node's agent reports. It returns an error if the agent has
// not published its key, or if some other node has had no WireGuard handshake with this node. The cluster is not
// settled while a handshake is missing, because the agent may write a route after the handshake.
//
// It returns nil if encryption is off, after a partition or packet loss, and while a fault disturbs any node.
func (m *machine) missingHandshake(e *agent.Encryption) error {
	if e == nil || e.Mode == config.EncryptionOff || m.c.hadNetworkFault() || !m.c.allQuiet() {
		return nil
	}
	if !e.Published {
		return fmt.Errorf("node %s: its public key is not published", m.name)
	}
	for _, p := range e.Peers {
		if p.State == agent.PeerNoHandshake && m.c.machine(p.Node) != nil {
			return fmt.Errorf("node %s: it has had no handshake with %s", m.name, p.Node)
		}
	}
	return nil
}

// encryptionRequirement describes which traffic a node must encrypt: its tunnel packets, and its traffic to Pods. The
// fields correspond to EnforcesEncryption and GuardsHost of sim.Node.
type encryptionRequirement struct{ tunnels, toPods bool }

// setRequirement sets which traffic the wireChecker expects the named node to encrypt from now on. It does not
// configure the node.
func (w *wireChecker) setRequirement(node string, must encryptionRequirement) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requirements[node] = must
}

// checkEncrypted records a violation of invariant 14 if packet p should have been encrypted but was not. The sender is
// the name of the node that sent the packet. The caller must hold w.mu.
func (w *wireChecker) checkEncrypted(sender string, p *packet.Packet) {
	hasDst := func(pods netip.Prefix) bool { return pods.Contains(p.Dst) }
	pods := slices.Concat(w.opts.pods, w.c.opts.ClusterCIDRs)
	if w.requirements[sender].toPods && p.IsIP() && slices.ContainsFunc(pods, hasDst) {
		const why = "a packet for a Pod leaves the node outside the tunnel"
		w.violations = append(w.violations, w.reported.Unencrypted(sender, why, p)...)
	}
	tunnel := p
	if p.IsICMPError() && p.Inner != nil {
		tunnel = p.Inner
	}
	if tunnel.Proto != packet.ProtoUDP || (tunnel.DstPort != vxlanPort && tunnel.DstPort != genevePort) {
		return
	}
	for node, must := range w.requirements {
		if must.tunnels && w.hadAddress(node, tunnel.Src, time.Now()) {
			why := sender + " sends a tunnel packet of the node unencrypted"
			w.violations = append(w.violations, w.reported.Unencrypted(node, why, p)...)
		}
	}
}

// forgedWait is how long Forge waits for its datagram before it concludes that the datagram was dropped.
const forgedWait = time.Second

// Forge tests whether an external host, the origin, can inject traffic into the tunnel. The host sends a hand-built
// Geneve or VXLAN packet to the given Pod's node, through an ordinary UDP socket. Forge reports whether the inner
// datagram reached the Pod.
func (c *cluster) Forge(origin, pod runner.Machine, v6 bool) (bool, error) {
	sender, err := c.source(origin)
	if err != nil {
		return false, err
	}
	target, err := c.source(pod)
	if err != nil {
		return false, err
	}
	if sender.x == nil || target.pod == "" || target.space == nil {
		return false, fmt.Errorf("forge %s -> %s: want an external host, and a Pod that runs", origin.Name, pod.Name)
	}
	inner := sim.ForgedFrame(target.addr(v6))
	frame, err := packet.Marshal(inner)
	if err != nil {
		return false, err
	}
	header, port := []byte{0, 0, 0x65, 0x58, 0, 0, 0, 0}, uint16(genevePort) // RFC 8926: Ethernet, VNI 0
	if c.opts.TunnelType == modes.TunnelVXLAN {
		header, port = []byte{8, 0, 0, 0, 0, 0, 0, 0}, vxlanPort // RFC 7348
	}
	var listener, out net.Conn
	err = target.space.Do(func() (err error) {
		listener, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(inner.Dst, inner.DstPort)))
		return err
	})
	if err != nil {
		return false, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	defer func() { _ = listener.Close() }()
	err = sender.space.Do(func() (err error) {
		out, err = net.Dial("udp", netip.AddrPortFrom(target.m.describe().Addr(v6), port).String())
		return err
	})
	if err == nil {
		_, err = out.Write(append(header, frame...))
		err = errors.Join(err, out.Close(), listener.SetReadDeadline(time.Now().Add(forgedWait)))
	}
	if err == nil {
		_, err = listener.Read(make([]byte, 1))
	}
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return false, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	return err == nil, nil
}
