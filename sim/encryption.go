package sim

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/datapath/modes"
	"towtank/sim/host"
	"towtank/sim/packet"
)

// encryption tracks the encryption setting of a node, and since when the node must enforce it.
type encryption struct {
	running, next string // the setting of the latest agent, and of the next one
	enforced      bool   // the node booted with "required"
	ready         bool   // an agent with "required" has been ready since the boot
	// ticking is set while the WireGuard timer is armed. ever is set once the node has used encryption.
	ticking, ever bool
	// readyAt is when ready was set.
	readyAt time.Duration
}

// SetEncryption changes the agent setting "encryption" on node n to mode. The change takes effect when the agent next
// starts, or the node next boots.
func (w *World) SetEncryption(n *Node, mode string) error {
	if err := w.opts.checkEncryption(mode); err != nil {
		return err
	}
	n.encryption.next = mode
	return nil
}

func (o *Options) checkEncryption(mode string) error {
	c := config.Config{TrafficMode: o.TrafficMode, Encryption: mode, ClusterCIDRs: ClusterCIDRsWith(mode, nil)}
	if c.Encrypts() && o.Datapath != modes.KernelDatapath {
		return fmt.Errorf("encryption %s needs the option datapath=kernel", mode)
	}
	c.Defaults()
	return c.ValidateSettings()
}

// ClusterCIDRsWith returns the value of the agent setting clusterCIDRs to use with an encryption mode. Normally the
// result is configuredCIDRs. If configuredCIDRs is empty and encryption is "required", the result is ClusterCIDR for
// both IP families.
func ClusterCIDRsWith(encryption string, configuredCIDRs []netip.Prefix) []netip.Prefix {
	if len(configuredCIDRs) > 0 || encryption != config.EncryptionRequired {
		return configuredCIDRs
	}
	return []netip.Prefix{ClusterCIDR(false), ClusterCIDR(true)}
}

// Encryption returns the encryption setting that took effect at the node's last boot or agent start.
func (n *Node) Encryption() string { return cmp.Or(n.encryption.running, config.EncryptionOff) }

// HasEncrypted reports whether encryption has ever been in effect on the node. Pods that started during that time keep
// their lower MTU.
func (n *Node) HasEncrypted() bool { return n.encryption.ever }

// EnforcesEncryption reports whether the node must neither send nor accept an unencrypted tunnel packet. Enforcement
// begins when the node boots with encryption "required", or when an agent with that value is first ready. It ends when
// the node boots, or an agent starts, with another value.
func (n *Node) EnforcesEncryption() bool {
	e := &n.encryption
	if !e.ready && e.running == config.EncryptionRequired && n.Heard() {
		e.ready, e.readyAt = true, n.world.Now()
	}
	return e.enforced || e.ready
}

// SentBeforeEnforcing reports whether packet p may have been queued before the node began to enforce encryption. Linux
// queues a packet for up to 3 s while it resolves the next hop's MAC address, and then sends it without applying any
// rules again.
func (n *Node) SentBeforeEnforcing(p *packet.Packet) bool {
	_, current := n.world.Exchange(p)
	return p.Trace != 0 && !current && !n.encryption.enforced && n.world.Now()-n.encryption.readyAt <= 3*time.Second
}

// GuardsHost reports whether the node must also encrypt the traffic from its own processes to Pods. That is the case if
// EnforcesEncryption is true, and an agent with encryption "required" has been ready since the node booted. Until an
// agent has written its rules, Linux sends that traffic by the default route.
func (n *Node) GuardsHost() bool { return n.EnforcesEncryption() && n.encryption.ready }

// applyEncryptionSetting makes the pending encryption setting the current one. It is called when the machine boots,
// with isBoot set, and before each start of an agent, with isBoot unset.
func (n *Node) applyEncryptionSetting(isBoot bool) {
	e := &n.encryption
	e.running = e.next
	e.ever = e.ever || n.Encryption() != config.EncryptionOff
	e.enforced = e.running == config.EncryptionRequired && (e.enforced || isBoot)
	e.ready = e.running == config.EncryptionRequired && e.ready && !isBoot
}

// tickWireGuard runs the timers of the node's WireGuard link for as long as it has one.
func (n *Node) tickWireGuard() {
	if n.encryption.ticking || !n.up || n.ns.WireGuard().PublicKey == "" {
		return
	}
	n.encryption.ticking = true
	n.world.queue.After(host.HandshakeRetry, boundary.Background, n.name+"/wireguard", "handshakes", func() {
		n.ns.TickWireGuard()
		n.encryption.ticking = false
		n.tickWireGuard()
	})
}

// leftSwitch is called for each packet that leaves the node's switch by any port. It updates the record of the probe
// that is being sent. If p.Unauthenticated is set, because the packet's sender may be forged, leftSwitch also calls
// World.OnUnauthenticated and clears that field.
func (n *Node) leftSwitch(p *packet.Packet) {
	if p.Unauthenticated && n.world.OnUnauthenticated != nil {
		n.world.OnUnauthenticated(n, p)
	}
	p.Unauthenticated = false
	n.world.traffic.leftSwitch(n.name, p)
}

// isPodSource reports whether an address is in the Pod network of a node.
func (w *World) isPodSource(a netip.Addr) bool {
	return slices.ContainsFunc(w.nodeOrder, func(n *Node) bool {
		return slices.ContainsFunc(n.podCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(a) })
	})
}

// betweenNodes reports whether frame p is a tunnel packet, or goes from a node to a node's MAC address. sender is the
// name of the machine that sends the frame.
func (w *World) betweenNodes(sender string, p *packet.Packet) bool {
	if p.Inner != nil && !p.IsICMPError() {
		return true
	}
	return w.Node(sender) != nil && slices.ContainsFunc(w.nodeOrder, func(n *Node) bool { return n.mac == p.EthDst })
}

// portUnreachableReply returns the ICMP "port unreachable" error for a tunnel packet that arrives on a node without a
// tunnel port. The error quotes the packet. The result is nil unless the packet arrived through WireGuard, because the
// error makes no difference for other packets.
func portUnreachableReply(in *packet.Packet) *packet.Packet {
	if !in.Decrypted {
		return nil
	}
	e := &packet.Packet{Proto: packet.ProtoICMP, ICMPType: packet.ICMPUnreachable, ICMPCode: 3, Inner: in}
	if in.EthType == packet.EthIPv6 {
		e.Proto = packet.ProtoICMPv6
		e.ICMPType = packet.ICMPv6Unreachable
		e.ICMPCode = 4
	}
	e.SetIPs(in.Dst, in.Src)
	return e
}

// ForgedFrame returns the inner frame of a forged tunnel packet. It is a UDP datagram to port 9 (discard) of the given
// Pod address. Its source is an address that is reserved for documentation.
func ForgedFrame(pod netip.Addr) *packet.Packet {
	src := netip.MustParseAddr("192.0.2.66")
	if pod.Is6() {
		src = netip.MustParseAddr("2001:db8::66")
	}
	p := &packet.Packet{
		EthSrc: macOf("forger"), EthDst: packet.MAC(pipeline.VirtualMAC), TTL: 64, Proto: packet.ProtoUDP,
		SrcPort: 50000, DstPort: 9,
	}
	p.SetIPs(src, pod)
	return p
}

// Forge sends an unencrypted tunnel packet from sender, which must be an external host, to the node of the given Pod.
// The packet contains a ForgedFrame for the Pod's address. Forge reports whether the Pod received that frame.
func (w *World) Forge(sender, pod *Source, v6 bool) (bool, error) {
	if sender.Ext == nil || pod.Node == nil || !pod.Addr(v6).IsValid() {
		return false, fmt.Errorf("forge %s -> %s: want an external host, and a Pod that runs", sender.Name, pod.Name)
	}
	t, inner := w.traffic, ForgedFrame(pod.Addr(v6))
	t.lastTraceID++
	inner.Trace = t.lastTraceID
	f := &flight{
		id: inner.Trace, result: &Result{}, from: sender, src: inner.Src, dialled: inner.Dst, sport: inner.SrcPort,
	}
	t.cur = f
	err := sender.NS.Send(pod.Node.tunnels.encapsulate(inner, pod.Node.transport(v6), netip.Addr{}, 0))
	t.cur = nil
	return f.delivered && f.seenDst == pod.Addr(v6), err
}
