package connection

import (
	"slices"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/addresses"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/policy"
)

var (
	// FirstPacket is the exemption for a first packet that a userspace switch drops while it resolves the MAC address
	// of a tunnel's next hop. It is used both in the simulator and on real nodes.
	FirstPacket = invariant.NewExemption(invariant.Exemption{
		Name: "first-packet", Kind: invariant.Limit, Doc: "reference/nodes.md#the-userspace-datapath",
		Scenario: "restart/first-packets-to-many-nodes", Mutant: 2701,
		Accepts: "A userspace switch has dropped a packet to ask for a tunnel neighbour, and the retransmission " +
			"passes.",
	})
	lossyLink = invariant.NewExemption(invariant.Exemption{
		Name: "lossy-link", Kind: invariant.Fault,
		Scenario: "judge/testdata/lossy-link", Mutant: 2701,
		Accepts: "The packet ended on a lossy link, or waited for a neighbour behind one.",
	})
	unreachable = invariant.NewExemption(invariant.Exemption{
		Name: "unreachable-machine", Kind: invariant.Fault,
		Scenario: "egress/dies-after-members-came-back", Mutant: 2707,
		Accepts: "The machine that has the packet's next address is off or cut off, or a pool has no router. For an " +
			"address that a healthy node could hold, only until the deadline.",
	})
	unsettledNode = invariant.NewExemption(invariant.Exemption{
		Name: "unsettled-node", Kind: invariant.Fault,
		Scenario: "egress/status-whose-problem", Mutant: 2501,
		Accepts: "The packet has passed another node with a fault or unfinished work, or was dropped on its way to " +
			"one. For an address that a healthy node could hold, only until the deadline.",
	})
	laggingClient = invariant.NewExemption(invariant.Exemption{
		Name: "endpoint-unheard", Kind: invariant.Fault,
		Scenario: "services/pool-address-moves-unheard", Mutant: 2019,
		NotGenerated: "Seeds rarely move an address of an IPPool or replace a key while a node lags.",
		Accepts: "The client's node is not settled, and has not heard on which node the chosen endpoint is. With " +
			"`required`, it may lack that node's key instead.",
	})
	hostFirewall = invariant.NewExemption(invariant.Exemption{
		Name: "host-firewall", Kind: invariant.Fault,
		Scenario: "pods/host-rules-come-first", Mutant: 2901,
		Accepts: "With `hostRulesFirst`, a node's own rule for certain addresses has dropped the packet.",
	})
	overBandwidth = invariant.NewExemption(invariant.Exemption{
		Name: "over-bandwidth", Kind: invariant.Limit, Doc: "reference/egress.md#bandwidth",
		Scenario: "judge/testdata/over-bandwidth", Mutant: 2710,
		Accepts: "A meter has dropped the packet, and has at least the rate and burst of an Egress.",
	})
	refusalRate = invariant.NewExemption(invariant.Exemption{
		Name: "refusal-rate", Kind: invariant.Limit, Doc: "reference/observe.md#limits",
		Scenario: "judge/testdata/refusal-rate", Mutant: 2702,
		NotGenerated: "Seeds do not send that fast.",
		Accepts: "A meter kept the packet from the agent, which would have rejected it or recorded a policy's " +
			"denial.",
	})
	withoutTunnel = invariant.NewExemption(invariant.Exemption{
		Name: "egress-without-tunnel", Kind: invariant.Limit, Doc: "plugin/egress.md#limits",
		Scenario: "egress/no-tunnel-no-egress", Mutant: 2701,
		Accepts: "The mode is `noEncap`, and the Pod's switch has dropped the packet because the holder is another " +
			"node.",
	})
	addressesApart = invariant.NewExemption(invariant.Exemption{
		Name: "static-addresses-apart", Kind: invariant.Limit, Doc: "reference/encryption.md#limits",
		Scenario: "judge/testdata/static-addresses-apart", Mutant: 2701,
		NotGenerated: "Seeds rarely combine several static addresses with encryption.",
		Accepts: "Encryption is required, no node has all static addresses of the Egress, and the packet never " +
			"left, or was refused because its own node does not require encryption.",
	})
	behindServices = invariant.NewExemption(invariant.Exemption{
		Name: "egress-behind-services", Kind: invariant.Limit,
		Doc:      "reference/services.md#addresses-that-have-another-use",
		Scenario: "judge/testdata/egress-behind-services", Mutant: 2703,
		Accepts: "A second Service, another node's node port or kube-proxy has led on a Pod with an Egress. With " +
			"`strictEgress`, a node on the way is not settled.",
	})
	capturedHost = invariant.NewExemption(invariant.Exemption{
		Name: "captured-host", Kind: invariant.Limit, Doc: "reference/services.md#addresses-that-have-another-use",
		Scenario: "services/external-ip-of-a-machine", Mutant: 2011,
		Accepts: "The client or the server is an external host whose address the nodes serve for a Service, or " +
			"the client is a node to which other software has given such an address.",
	})
	unannounced = invariant.NewExemption(invariant.Exemption{
		Name: "unannounced-address", Kind: invariant.Fault,
		Scenario: "foreign/address-by-hand-that-is-refused", Mutant: 2705,
		NotGenerated: "Seeds put static addresses on the uplink.",
		Accepts:      "The Egress IP was put on another link than the uplink by hand, so frames do not find it.",
	})
	subnetMismatch = invariant.NewExemption(invariant.Exemption{
		Name: "subnet-mismatch", Kind: invariant.Fault,
		Scenario: "egress/pool-does-not-match-the-network", Mutant: 3101,
		NotGenerated: "Seeds give a pool the subnet of its network, and seldom lose all nodes with its card.",
		Accepts: "The packet's next address is on another VLAN than its pool or its place on the uplink says, its " +
			"holder has no card in its network, or a pool's gateway is a host that does not route.",
	})
	pathMTU = invariant.NewExemption(invariant.Exemption{
		Name: "path-mtu", Kind: invariant.Gap,
		Scenario: "judge/testdata/path-mtu", Mutant: 2023,
		Accepts: "A node has sent an IPv6 packet that is longer than a Pod's MTU, and was told that it is too big.",
	})
	unrefusedFragment = invariant.NewExemption(invariant.Exemption{
		Name: "fragment-not-rejected", Kind: invariant.Limit, Doc: "reference/services.md#other-limits",
		Scenario: "judge/testdata/fragment-not-rejected", Mutant: 2023,
		Accepts: "A fragmented datagram that should have been rejected has ended in a switch, or its last fragment " +
			"has waited for a neighbour on the way to the dialled address.",
	})
)

// excuse returns an Excuse that accepts a failure under the exemption e if hasCause returns true for the Attempt.
// Unlike invariant.When, it never calls hasCause for an Attempt with the field retried set, and never accepts such an
// Attempt. That field marks a placeholder for a lost first packet, in which all other fields are empty.
func excuse(e *invariant.Exemption, hasCause func(*Attempt) bool) invariant.Excuse[*Attempt] {
	return invariant.When(e, func(a *Attempt) bool { return !a.retried && hasCause(a) })
}

// Allow returns a Check of the rule r for connections. On a failure, the Check first tries the exemptions that any
// connection may need, such as that for a lossy link. It then tries extraExcuses.
func Allow(r *invariant.Rule, extraExcuses ...invariant.Excuse[*Attempt]) invariant.Check[*Attempt] {
	return invariant.Allow(r, append([]invariant.Excuse[*Attempt]{
		invariant.When(FirstPacket, func(a *Attempt) bool { return a.retried }),
		excuse(lossyLink, (*Attempt).endedOnLossyLink),
		excuse(unreachable, (*Attempt).endedBeforeUnreachable),
		excuse(unsettledNode, (*Attempt).metUnsettledNode),
		excuse(addresses.TwoHolders, (*Attempt).metSecondHolder),
		excuse(refusalRate, (*Attempt).wasNotReported),
	}, extraExcuses...)...)
}

var (
	// externalExcuses are the excuses for connections that may leave the cluster.
	externalExcuses = []invariant.Excuse[*Attempt]{
		excuse(overBandwidth, (*Attempt).wasOverBandwidth),
		excuse(withoutTunnel, (*Attempt).lackedTunnel),
		excuse(addressesApart, (*Attempt).lackedPeer),
		excuse(capturedHost, (*Attempt).metCapturedHost),
		excuse(unannounced, (*Attempt).missedUnannounced),
		excuse(subnetMismatch, (*Attempt).endedAtSubnetMismatch),
		excuse(hostFirewall, (*Attempt).endedAtBlocklist),
	}
	serviceExcuses = append(slices.Clone(externalExcuses),
		excuse(behindServices, (*Attempt).wasChainedAtHolder),
		excuse(unrefusedFragment, (*Attempt).wasUnrefusedFragment))

	// OnUnsettledNodes are the excuses for a connection to a Service whose client's node is not settled.
	OnUnsettledNodes = withTypedCommands(append(slices.Clone(serviceExcuses),
		excuse(laggingClient, (*Attempt).endpointNotReceived), excuse(policy.TypedCommand, (*Attempt).metTypedCommand),
		excuse(addresses.Removed, (*Attempt).leftWithFormerAddress))...)

	egressCheck    = Allow(egressRule, withTypedCommands(externalExcuses...)...)
	serviceCheck   = Allow(serviceRule, withTypedCommands(serviceExcuses...)...)
	tenantCheck    = Allow(tenantRule, withTypedCommands(serviceExcuses...)...)
	podCheck       = Allow(podRule, excuse(pathMTU, (*Attempt).wasTooBigForPod))
	icmpErrorCheck = Allow(errorRule)
	stickyCheck    = invariant.Allow(stickyRule, excuse(unsettledNode, (*Attempt).metUnsettledNode),
		excuse(capturedHost, (*Attempt).metCapturedHost))
	dsrSourceCheck = invariant.Allow(directRule, excuse(unsettledNode, (*Attempt).metUnsettledNode))
	sourceCheck    = invariant.Allow(sourceRule, excuse(behindServices, (*Attempt).wasMasqueradedBehindServices),
		excuse(capturedHost, (*Attempt).metCapturedHost), excuse(history.NATRulesRemoved, (*Attempt).missedSourceNAT),
		excuse(holderWithoutClaim, (*Attempt).leftByUnclaimedHolder),
		excuse(displacedAddress, (*Attempt).leftBeforeDisplacement))
	pathCheck = invariant.Allow(pathRule, invariant.When(addresses.TwoHolders, tunnelHop.wentToSecondHolder),
		invariant.When(unannounced, tunnelHop.missedUnannounced))
)
