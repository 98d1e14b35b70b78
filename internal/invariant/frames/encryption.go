package check

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim"
	"towtank/sim/packet"
)

// Invariant 14: with encryption required, no tunnel packet of a node can be read on the fabric, and the node delivers
// none that arrived unencrypted. It sends nothing to a Pod outside the tunnel.

// readableTunnel returns the tunnel packet that a frame is, or that it quotes in an ICMP error; nil if there is none.
func readableTunnel(p *packet.Packet) *packet.Packet {
	for ; p.Inner != nil; p = p.Inner {
		if !p.IsICMPError() {
			return p
		}
	}
	return nil
}

// inClear checks a frame on the fabric. Whoever sends it, it counts against the node that made the tunnel packet: the
// receiver may have decrypted that and passed it on.
func (c *Checker) inClear(from string, p *packet.Packet) {
	tunnel := readableTunnel(p)
	if tunnel == nil {
		c.pastTheTunnel(c.w.Node(from), p)
		return
	}
	for _, n := range c.w.Nodes() {
		if n.Up() && n.Netns().HasAddress(tunnel.Src) && n.EnforcesEncryption() && !n.SentBeforeEnforcing(tunnel) {
			c.unencrypted(n, from+" sends a tunnel packet of the node unencrypted", p)
		}
	}
}

// pastTheTunnel checks a frame that is no tunnel packet. It does not use the setting clusterCIDRs, but where Pods are.
func (c *Checker) pastTheTunnel(n *sim.Node, p *packet.Packet) {
	if n == nil || !p.IsIP() || !n.EnforcesEncryption() || c.podNetwork(p.Dst) == nil {
		return
	}
	e, known := c.w.Exchange(p)
	if n.GuardsHost() || known && c.podNetwork(e.Src) != nil {
		c.unencrypted(n, "a packet for a Pod leaves the node outside the tunnel", p)
	}
}

// unauthenticated checks a packet that leaves a node's switch, and came out of an unencrypted tunnel packet or
// from an external host that used a Pod's address.
func (c *Checker) unauthenticated(n *sim.Node, p *packet.Packet) {
	if n.EnforcesEncryption() {
		c.unencrypted(n, "the switch delivers what came unencrypted, in a tunnel packet or from a Pod's address", p)
	}
}

func (c *Checker) unencrypted(n *sim.Node, why string, p *packet.Packet) {
	c.pending = append(c.pending, c.badFrames.Unencrypted(n.Name(), why, p)...)
}

// Unencrypted returns a failure of invariant 14, once for each node and reason.
func (b BadFrames) Unencrypted(node, why string, p *packet.Packet) []Result {
	k := badFrame{node: node, why: why}
	if b[k] {
		return nil
	}
	b[k] = true
	return []Result{{ID: 14, Node: node, Detail: fmt.Sprintf("%s: %s", why, p)}}
}

// hasNoPeer reports whether encryption is required, and no node has all the static addresses of an Egress. Its status
// then names no node for which the others could encrypt.
func (c *Checker) hasNoPeer(eg *v1beta1.Egress) bool {
	requires := func(n *sim.Node) bool { return n.Encryption() == config.EncryptionRequired }
	hasAll := func(n *sim.Node) bool {
		return !slices.ContainsFunc(eg.Spec.EgressIPs, func(text string) bool {
			a, err := netip.ParseAddr(text)
			return err == nil && !n.Netns().HasAddress(a)
		})
	}
	nodes := c.w.Nodes()
	return len(eg.Spec.ExternalIPPools) == 0 && slices.ContainsFunc(nodes, requires) &&
		!slices.ContainsFunc(nodes, hasAll)
}

// withoutKeys is dump with the names of nodes in place of their current public keys, which change with every boot.
func withoutKeys(n *sim.Node, nodes []*sim.Node) []item {
	owner := func(key string) string {
		i := slices.IndexFunc(nodes, func(o *sim.Node) bool { return o.Netns().WireGuard().PublicKey == key })
		if i < 0 {
			return key
		}
		return "of-" + nodes[i].Name()
	}
	items := dump(n)
	for i := range items {
		var renamed datapath.Object
		switch o := items[i].obj.(type) {
		case host.WireGuardPeer:
			o.PublicKey = owner(o.PublicKey)
			renamed = o
		case host.AllowedIP:
			o.PublicKey = owner(o.PublicKey)
			renamed = o
		default:
			continue
		}
		items[i] = item{renamed.Key(), renamed}
	}
	return items
}
