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

// SetEncryption changes the setting encryption of a node. It takes effect when the node's agent starts next.
func (w *World) SetEncryption(n *Node, mode string) error {
	if err := w.opts.checkEncryption(mode); err != nil {
		return err
	}
	n.encryption.next = mode
	return nil
}

func (o *Options) checkEncryption(mode string) error {
	c := config.Config{Traffic: config.Traffic(o.Traffic), Encryption: mode, ClusterCIDRs: ClusterCIDRsWith(mode, nil)}
	if c.Encrypts() && o.Datapath != kernelDatapath {
		return fmt.Errorf("encryption %s needs the option datapath=kernel", mode)
	}
	c.Defaults()
	return c.ValidateSettings()
}

// ClusterCIDRsWith returns the clusterCIDRs setting to use with an encryption mode. It returns given, unless that is
// empty and encryption is "required"; then it returns ClusterCIDR for both IP families.
func ClusterCIDRsWith(encryption string, given []netip.Prefix) []netip.Prefix {
	if len(given) > 0 || encryption != config.EncryptionRequired {
		return given
	}
	return []netip.Prefix{ClusterCIDR(false), ClusterCIDR(true)}
}

// Encryption returns the encryption setting of the node's most recently started agent.
func (n *Node) Encryption() string { return cmp.Or(n.encryption.running, config.EncryptionOff) }

// HasEncrypted reports whether any agent of the node has run with encryption. Pods from that time keep their lower MTU.
func (n *Node) HasEncrypted() bool { return n.encryption.ever }

// EnforcesEncryption reports whether the node must neither send nor accept an unencrypted tunnel packet. This begins
// when the node boots with encryption "required", or when an agent with that setting is first ready. It ends when an
// agent starts with another setting.
func (n *Node) EnforcesEncryption() bool {
	e := &n.encryption
	if !e.ready && e.running == config.EncryptionRequired && n.Heard() {
		e.ready, e.readyAt = true, n.world.Now()
	}
	return e.enforced || e.ready
}

// SentBeforeEnforcing reports whether a packet may have waited for its next hop's MAC address since before the node
// enforced encryption. Linux keeps such a packet for up to 3 s, and no rule sees it again.
func (n *Node) SentBeforeEnforcing(p *packet.Packet) bool {
	_, current := n.world.Exchange(p)
	return p.Trace != 0 && !current && !n.encryption.enforced && n.world.Now()-n.encryption.readyAt <= 3*time.Second
}

// GuardsHost reports whether required encryption also covers traffic from the node itself to Pods. After a boot, Linux
// sends that traffic by its default route until an agent has written its rules.
func (n *Node) GuardsHost() bool { return n.EnforcesEncryption() && n.encryption.ready }

// applyEncryptionSetting makes the pending encryption setting the current one. It is called before an agent starts, and
// with boot set when the machine boots.
func (n *Node) applyEncryptionSetting(boot bool) {
	e := &n.encryption
	e.running = e.next
	e.ever = e.ever || n.Encryption() != config.EncryptionOff
	e.enforced = e.running == config.EncryptionRequired && (e.enforced || boot)
	e.ready = e.running == config.EncryptionRequired && e.ready && !boot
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

// leftSwitch is called for each packet that leaves the node's switch by any port.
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

// betweenNodes reports whether a frame on the fabric is a tunnel packet, or goes from one node to another.
func (w *World) betweenNodes(from string, p *packet.Packet) bool {
	if p.Inner != nil && !p.IsICMPError() {
		return true
	}
	return w.Node(from) != nil && slices.ContainsFunc(w.nodeOrder, func(n *Node) bool { return n.mac == p.EthDst })
}

// portUnreachableReply returns the ICMP error with which the kernel answers a decrypted tunnel packet if there is no
// tunnel port. The error quotes the packet. For an unencrypted packet it returns nil, because the error would change
// nothing.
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

// ForgedFrame returns the inner frame of a forged tunnel packet: a UDP datagram to the discard port of pod, from an
// address that is reserved for documentation.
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

// Forge sends ForgedFrame from an external host to a Pod's node, in an unencrypted tunnel packet. It reports whether
// the Pod received the datagram.
func (w *World) Forge(from, pod *Source, v6 bool) (bool, error) {
	if from.Ext == nil || pod.Node == nil || !pod.Addr(v6).IsValid() {
		return false, fmt.Errorf("forge %s -> %s: want an external host, and a Pod that runs", from.Name, pod.Name)
	}
	t, inner := w.traffic, ForgedFrame(pod.Addr(v6))
	t.lastTraceID++
	inner.Trace = t.lastTraceID
	f := &flight{
		id: inner.Trace, result: &Result{}, from: from, src: inner.Src, dialled: inner.Dst, sport: inner.SrcPort,
	}
	t.cur = f
	err := from.NS.Send(pod.Node.tunnels.encapsulate(inner, pod.Node.transport(v6), netip.Addr{}, 0))
	t.cur = nil
	return f.delivered && f.seenDst == pod.Addr(v6), err
}
