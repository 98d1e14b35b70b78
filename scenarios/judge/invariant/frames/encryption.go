package frames

import (
	"fmt"

	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file checks invariant 14. On a node that requires encryption, no tunnel packet is readable on the network, no
// tunnel packet that arrived unencrypted is delivered, and no packet for a Pod bypasses the tunnel.

// readableTunnel returns the packet p itself if it is an unencrypted tunnel packet. If p is an ICMP error that quotes
// such a packet, it returns the quoted packet. Otherwise it returns nil.
func readableTunnel(p *packet.Packet) *packet.Packet {
	for ; p.Inner != nil; p = p.Inner {
		if !p.IsICMPError() {
			return p
		}
	}
	return nil
}

// checkEncryption checks that the frame p exposes no traffic of a node that enforces encryption. sender is the name of
// the machine that sends the frame. An unencrypted tunnel packet is blamed on the node that created it, because the
// sender may only have decrypted and forwarded the packet.
func (c *Checker) checkEncryption(sender string, p *packet.Packet) {
	if tunnel := readableTunnel(p); tunnel != nil {
		c.checkReadableTunnel(sender, p, tunnel)
	} else if n := c.world.Node(sender); n != nil && p.IsIP() && n.EnforcesEncryption() {
		c.judge.Record(EncryptionRule, c.judgeTunnelBypass(n, p))
	}
}

// checkReadableTunnel reports a failure if the unencrypted tunnel packet in the frame p is from a node that enforces
// encryption.
func (c *Checker) checkReadableTunnel(sender string, p, tunnel *packet.Packet) {
	for _, n := range c.world.Nodes() {
		if n.Up() && n.Netns().HasAddress(tunnel.Src) && n.EnforcesEncryption() {
			failure := ClearTextFailure(n.Name(), sender+" sends a tunnel packet of the node unencrypted", p)
			f := frame{Packet: tunnel, cluster: c.cluster, node: n}
			c.judge.Record(EncryptionRule, encryptionCheck.Decide(f, failure))
		}
	}
}

// judgeTunnelBypass checks the IP packet p, which node n sends outside a tunnel while it enforces encryption. The
// packet must not be addressed to a Pod. The check uses the actual Pod networks, not the setting clusterCIDRs.
func (c *Checker) judgeTunnelBypass(n *sim.Node, p *packet.Packet) invariant.Verdict {
	var failure *invariant.Failure
	if c.cluster.PodNetwork(p.Dst) != nil {
		failure = ClearTextFailure(n.Name(), "a packet for a Pod leaves the node outside the tunnel", p)
	}
	return encryptionCheck.Decide(frame{Packet: p, cluster: c.cluster, node: n}, failure)
}

// Unauthenticated reports a failure if node n enforces encryption. It must be called when the node's switch delivers an
// unauthenticated packet p. Such a packet came in an unencrypted tunnel packet, or from an external host that used a
// Pod's address.
func (c *Checker) Unauthenticated(n *sim.Node, p *packet.Packet) {
	const why = "the switch delivers what came unencrypted, in a tunnel packet or from a Pod's address"
	if n.EnforcesEncryption() {
		c.judge.Record(EncryptionRule, invariant.Decide(ClearTextFailure(n.Name(), why, p)))
	}
}

// ClearTextFailure returns a failure on the given node for the unencrypted packet p. problem describes what has
// happened. A Judge reports the failure only once for each node and problem.
func ClearTextFailure(node, problem string, p *packet.Packet) *invariant.Failure {
	return &invariant.Failure{Node: node, Detail: fmt.Sprintf("%s: %s", problem, p), Cause: problem}
}
