package frames

import (
	"fmt"

	"towtank/internal/scenarios/invariant"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file checks invariant 14. On a node that requires encryption, no tunnel packet is readable on the network, no
// tunnel packet that arrived unencrypted is delivered, and no packet for a Pod bypasses the tunnel.

// readableTunnel returns p if it is an unencrypted tunnel packet, or the tunnel packet that p quotes in an ICMP error.
// Otherwise it returns nil.
func readableTunnel(p *packet.Packet) *packet.Packet {
	for ; p.Inner != nil; p = p.Inner {
		if !p.IsICMPError() {
			return p
		}
	}
	return nil
}

// checkEncryption checks a frame that the machine from sends on the network. A readable tunnel packet counts against
// the node that created it, not against the sender, because the receiver may have decrypted and forwarded it.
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

// checkTunnelBypass checks that p, which n sends outside a tunnel, is not addressed to a Pod. It uses the actual Pod
// networks, not the setting clusterCIDRs.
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

// Unauthenticated is called when the switch of n delivers a packet that came from an unencrypted tunnel packet, or from
// an external host that used a Pod's address. It reports a failure if n enforces encryption.
func (c *Checker) Unauthenticated(n *sim.Node, p *packet.Packet) {
	const why = "the switch delivers what came unencrypted, in a tunnel packet or from a Pod's address"
	if n.EnforcesEncryption() {
		c.judge.Decide(EncryptionRule, ClearTextFailure(n.Name(), why, p))
	}
}

// ClearTextFailure returns the failure for the unencrypted packet p. It is reported once for each node and value of
// why.
func ClearTextFailure(node, why string, p *packet.Packet) *invariant.Failure {
	return &invariant.Failure{Node: node, Detail: fmt.Sprintf("%s: %s", why, p), Cause: why}
}
