package frames

import (
	"fmt"

	"towtank/internal/invariant"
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

// checkEncryption checks a frame on the fabric. Whoever sends it, it counts against the node that made the tunnel packet: the
// receiver may have decrypted that and passed it on.
func (c *Checker) checkEncryption(from string, p *packet.Packet) {
	tunnel := readableTunnel(p)
	if tunnel == nil {
		c.checkTunnelBypass(c.world.Node(from), p)
		return
	}
	for _, n := range c.world.Nodes() {
		if n.Up() && n.Netns().HasAddress(tunnel.Src) && n.EnforcesEncryption() {
			failure := ClearTextFailure(n.Name(), from+" sends a tunnel packet of the node unencrypted", p)
			encryptionCheck.Decide(c.judge, frame{Packet: tunnel, cluster: c.cluster, node: n}, failure)
		}
	}
}

// checkTunnelBypass checks a frame that is no tunnel packet. It does not use the setting clusterCIDRs, but where Pods are.
func (c *Checker) checkTunnelBypass(n *sim.Node, p *packet.Packet) {
	if n == nil || !p.IsIP() || !n.EnforcesEncryption() {
		return
	}
	var failure *invariant.Failure
	if c.cluster.PodNetwork(p.Dst) != nil {
		failure = ClearTextFailure(n.Name(), "a packet for a Pod leaves the node outside the tunnel", p)
	}
	encryptionCheck.Decide(c.judge, frame{Packet: p, cluster: c.cluster, node: n}, failure)
}

// Unauthenticated checks a packet that leaves a node's switch, and came out of an unencrypted tunnel packet or
// from an external host that used a Pod's address.
func (c *Checker) Unauthenticated(n *sim.Node, p *packet.Packet) {
	const why = "the switch delivers what came unencrypted, in a tunnel packet or from a Pod's address"
	if n.EnforcesEncryption() {
		c.judge.Decide(EncryptionRule, ClearTextFailure(n.Name(), why, p))
	}
}

// ClearTextFailure returns the failure of an unencrypted packet. It is reported once for each reason.
func ClearTextFailure(node, why string, p *packet.Packet) *invariant.Failure {
	return &invariant.Failure{Node: node, Detail: fmt.Sprintf("%s: %s", why, p), Cause: why}
}
