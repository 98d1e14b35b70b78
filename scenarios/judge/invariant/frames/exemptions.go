package frames

import (
	"net/netip"
	"slices"
	"time"

	"towtank/datapath"
	"towtank/datapath/modes"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/addresses"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// frame is a packet together with the node that sends it.
type frame struct {
	*packet.Packet
	cluster *history.Cluster
	node    *sim.Node
}

var (
	deletedPod = invariant.NewExemption(invariant.Exemption{
		Name: "connection-to-a-deleted-pod", Kind: invariant.Gap,
		Scenario: "judge/testdata/connection-to-a-deleted-pod", Mutant: 2109,
		NotGenerated: "Seeds rarely delete such a Pod on a node with a default route.",
		Accepts: "An open connection goes to an address of an IPPool that no Pod has now, so the host routes it " +
			"outside.",
	})
	kernelSource = invariant.NewExemption(invariant.Exemption{
		Name: "kernel-picks-tunnel-source", Kind: invariant.Limit, Doc: "reference/nodes.md#limits-on-the-host",
		Scenario: "judge/testdata/kernel-picks-tunnel-source", Mutant: 2706,
		NotGenerated: "Seeds add only deprecated IPv6 addresses.",
		Accepts: "In IPv6, the kernel has given a tunnel packet an address that other software has added to the " +
			"node.",
	})
	failingFormerHolder = invariant.NewExemption(invariant.Exemption{
		Name: "former-holder-cannot-write", Kind: invariant.Fault,
		Scenario: "egress/pod-on-a-hanging-former-holder", Mutant: 3202,
		NotGenerated: "Seeds rarely send from such a node.",
		Accepts: "The node has given up the source address, but cannot yet remove the flows, rules and conntrack " +
			"entries that use it: its writes fail, its switch is stopped, or it is still removing the deleted client.",
	})
	copiedConnection = invariant.NewExemption(invariant.Exemption{
		Name: "copied-connection", Kind: invariant.Gap,
		Scenario: "judge/testdata/copied-connection", Mutant: 2806,
		NotGenerated: "Seeds rarely change a Pod's Egress in that moment.",
		Accepts: "The node has copied the packet's connection from the holder of its source address at most 100 ms " +
			"ago, and has yet to add that address.",
	})
	queuedInClear = invariant.NewExemption(invariant.Exemption{
		Name: "queued-before-encryption", Kind: invariant.Limit, Doc: "reference/encryption.md#limits",
		Scenario: "encryption/queued-before-required", Mutant: 2104,
		NotGenerated: "Seeds rarely have a packet waiting in that moment.",
		Accepts:      "A tunnel packet has waited for a neighbour since before `required` applied, for at most 3 s.",
	})
	hostBeforeAgent = invariant.NewExemption(invariant.Exemption{
		Name: "host-before-its-agent", Kind: invariant.Limit, Doc: "reference/encryption.md#limits",
		Scenario: "judge/testdata/host-before-its-agent", Mutant: 2110,
		NotGenerated: "Seeds rarely send from a host in that moment.",
		Accepts:      "The packet is not from a Pod, and no agent has been ready since the node booted.",
	})
)

var (
	sourceCheck = invariant.Allow(SourceRule,
		invariant.When(deletedPod, frame.goesToDeletedPod),
		invariant.When(addresses.Removed, frame.hasRemovedSource),
		invariant.When(failingFormerHolder, frame.hasAbandonedSource),
		invariant.When(copiedConnection, frame.belongsToCopiedConnection),
		invariant.When(history.NATRulesRemoved, frame.missedSourceNAT),
		invariant.When(kernelSource, frame.hasKernelChosenSource))
	withoutNATRulesCheck = invariant.Allow(SourceRule,
		invariant.When(history.NATRulesRemoved, func(struct{}) bool { return true }))
	encryptionCheck = invariant.Allow(EncryptionRule,
		invariant.When(queuedInClear, func(f frame) bool {
			return f.isTunnel() && f.node.SentBeforeEnforcing(f.Packet)
		}),
		invariant.When(hostBeforeAgent, frame.isFromUnguardedHost))
)

// DecideWithoutNATRules returns the verdict of SourceRule on the failure f, for a real node that has sent a frame
// untranslated after a command removed its rules for source NAT.
func DecideWithoutNATRules(f *invariant.Failure) invariant.Verdict {
	return withoutNATRulesCheck.Decide(struct{}{}, f)
}

func (f frame) isTunnel() bool { return f.Inner != nil && !f.IsICMPError() }

// mayBeEstablished reports whether the packet may belong to an existing connection, that is, whether it is not a TCP
// SYN.
func (f frame) mayBeEstablished() bool {
	return f.Proto != packet.ProtoTCP || f.TCPFlags&packet.SYN == 0
}

func (f frame) isFromPod() bool {
	return f.IsIP() && !f.isTunnel() && f.cluster.PodNetwork(f.Src) != nil
}

// hasMachineSource reports whether the frame is an IP packet outside a tunnel, and its source is a routable address
// that is not a Pod's.
func (f frame) hasMachineSource() bool {
	return f.IsIP() && !f.isTunnel() && !f.isFromPod() && !invariant.Unroutable(f.Src)
}

// hasRemovedSource reports whether the packet's source may come from a stale NAT rule for an address that was removed
// from the node. It returns false for a tunnel packet that the node has created, because such rules translate only the
// tunnel packets that the node forwards.
func (f frame) hasRemovedSource() bool {
	forwardedTunnel := f.isTunnel() && f.TTL < sentTTL && !f.node.Netns().HasAddress(f.Src) &&
		!invariant.Unroutable(f.Src) && !(f.Inner.IsIP() && invariant.Unroutable(f.Inner.Src))
	return (f.hasMachineSource() || forwardedTunnel) && f.cluster.MayUseRemovedAddress(f.node, f.Src)
}

// hasAbandonedSource reports whether the node has removed the packet's source address, and its agent cannot finish that
// change. Failed writes or a stopped switch prevent that. So does a client that was deleted while the agent was down:
// the new agent keeps that Pod's flows until the API server confirms the deletion.
func (f frame) hasAbandonedSource() bool {
	cannotWrite := f.cluster.MayBackOff(f.node) || f.node.Told().SwitchDown
	e, known := f.cluster.World.Exchange(f.Packet)
	isFromDeletedPod := known && e.From.Node == f.node && e.From.Pod != "" && !f.cluster.World.PodRuns(e.From.Pod)
	removesClient := isFromDeletedPod && f.cluster.StartedSinceIdle(f.node)
	return f.hasMachineSource() && (cannotWrite || removesClient) && f.cluster.HadSinceIdle(f.node, f.Src)
}

// maxAddressDelay is how long a node may take to add an address after it has copied the address's connections.
const maxAddressDelay = 100 * time.Millisecond

// belongsToCopiedConnection reports whether the node has just copied the packet's connection from another node.
func (f frame) belongsToCopiedConnection() bool {
	if !f.hasMachineSource() || !f.mayBeEstablished() {
		return false
	}
	return slices.ContainsFunc(f.node.RestoredWithin(maxAddressDelay), func(c datapath.OpenConnection) bool {
		return c.Proto == f.Proto && c.ReplyDst == netip.AddrPortFrom(f.Src, f.SrcPort) &&
			c.ReplySrc == netip.AddrPortFrom(f.Dst, f.DstPort)
	})
}

// missedSourceNAT reports whether the packet has a source that the node would have translated, had a command not
// removed its rules. Before a node has its first rules, only its own processes can send, from the gateway's address.
func (f frame) missedSourceNAT() bool {
	if !f.IsIP() || f.isTunnel() || f.hasMachineSource() {
		return false
	}
	return f.cluster.LostNATRules(f.node) || (f.Src == f.node.Gateway(f.Src.Is6()) && f.cluster.AwaitsNATRules(f.node))
}

// goesToDeletedPod reports whether the packet may belong to an existing connection from a Pod to a Pod that is now
// deleted. It considers only destination addresses that an IPPool has allocated. Such a packet leaves the node without
// masquerading, because its destination was a Pod when the connection began. While the node removes that Pod, the
// source may also be a virtual address, which the node's own clients of a Service have.
func (f frame) goesToDeletedPod() bool {
	n := f.node
	if f.IsIP() && !f.isTunnel() && invariant.Unroutable(f.Src) {
		return !n.Idle() && f.mayBeEstablished() && f.cluster.EverPooled(f.Dst) && f.cluster.InTransit(n, f.Dst)
	}
	return f.isFromPod() && f.mayBeEstablished() && f.cluster.EverPooled(f.Dst) &&
		f.cluster.Ever(n, func(v *reference.View) bool {
			home := v.NodeOf(f.Dst)
			return home == "" || (home == n.Name() && !n.HasContainerAt(f.Dst))
		})
}

// hasKernelChosenSource reports whether the kernel datapath has given an IPv6 tunnel packet a source address that other
// software added to the node. Addresses that the agent has configured do not count, because the kernel's source address
// selection (RFC 6724) should never choose them.
func (f frame) hasKernelChosenSource() bool {
	return f.isTunnel() && f.Src.Is6() && f.cluster.World.Options().Datapath == modes.KernelDatapath &&
		f.Src != f.node.Transport(true) && f.node.Netns().HasAddress(f.Src) &&
		!history.AgentConfigured(f.node, f.Src) &&
		!(f.Inner.IsIP() && invariant.Unroutable(f.Inner.Src))
}

func (f frame) isFromUnguardedHost() bool {
	e, known := f.cluster.World.Exchange(f.Packet)
	return !f.isTunnel() && !f.node.GuardsHost() && !(known && f.cluster.PodNetwork(e.Src) != nil)
}
