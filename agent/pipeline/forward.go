package pipeline

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/datapath/host"
	"towtank/datapath/kubechains"
)

// chainAccept is the iptables chain that accepts forwarded Pod traffic after the host's own rules have run. It is used
// only with the setting hostRulesFirst.
const chainAccept = "TOWTANK-ACCEPT" // filter

// The priorities of the rules at the top of chainForward. Every rule that a packet passes costs time, so the most
// frequent packets leave the chain there. A rule that may drop one of these packets needs the priority bandForged.
const (
	frequentToBridge   = bandFrequent - 2 // packets from other machines to Pods and Services
	frequentReplies    = bandFrequent - 1 // replies of node ports and external addresses
	frequentFromBridge = bandFrequent     // other open connections from the bridge
	afterFrequent      = bandFrequent + 1
)

// addForwardRules adds the iptables rules that let the host forward Pod traffic, whatever the policy of its FORWARD
// chain. Towtank's DROP rules always come first, because a rule of the host might accept the packets that they drop.
// The position of the ACCEPT rules depends on the setting hostRulesFirst:
//
//	true     TOWTANK-FORWARD (drop) ──▶ the host's rules ──▶ TOWTANK-ACCEPT ──▶ its final REJECT or policy
//	false    TOWTANK-FORWARD (drop, accept) ──▶ the host's rules ──▶ its final REJECT or policy
func (n *Node) addForwardRules(l *List, podCIDR netip.Prefix) {
	v6 := podCIDR.Addr().Is6()
	gateway, pods := n.Cfg.ToHost.Name, setName(setPods, v6)
	accepting := chainForward
	early := "ACCEPT"
	hook(l, family(v6), "filter", "FORWARD", chainForward)
	if n.Cfg.HostRulesFirst {
		accepting = chainAccept
		early = "RETURN"
		hookAt(l, family(v6), "filter", "FORWARD", chainAccept, host.Last)
		// The host's rules have allowed the connection, and must not mistake its replies for packets to a real
		// link-local address.
		rule(l, v6, "filter", chainForward, afterFrequent,
			"-d %s -o %s -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY -j ACCEPT", virtualNet(v6), gateway)
	}
	// The negated addresses leave some rare packets to the rules below.
	rule(l, v6, "filter", chainForward, frequentToBridge, "! -s %s ! -d %s ! -i %s -o %[3]s -j %s", podCIDR,
		ServiceVIP(v6), gateway, early)
	rule(l, v6, "filter", chainForward, frequentFromBridge,
		"! -s %s ! -d %s -i %s -m conntrack --ctstate ESTABLISHED -j %s",
		virtualNet(v6), ServiceVIP(v6), gateway, early)
	// The kernel does not translate packets that conntrack finds invalid. They would leave with a Pod's address, or
	// with a virtual address that exists only between the bridge and the host.
	sources := podSourceMatches(v6)
	if n.Cfg.HostRulesFirst && !v6 {
		sources = append(sources, "-s "+VirtualReserved.String())
	}
	for _, src := range sources {
		rule(l, v6, "filter", chainForward, bandFailClosed-bandMasquerade,
			"-i %s -m conntrack --ctstate INVALID %s -m set ! --match-set %s dst -j DROP", gateway, src, pods)
	}
	if n.Cfg.TrafficMode != config.Encap { // the host's own connections to routed endpoints need translation too
		rule(l, v6, "filter", chainForward, bandFailClosed-bandMasquerade,
			"-s %s ! -o %s -m conntrack --ctstate INVALID -j DROP", ServiceVIP(v6), gateway)
	}
	rule(l, v6, "filter", accepting, bandMasquerade, "-i %s -j ACCEPT", gateway)
	rule(l, v6, "filter", accepting, bandMasquerade, "-o %s -j ACCEPT", gateway)
	// Without a tunnel, the host forwards replies to the Pods of other nodes without passing them through the bridge.
	rule(l, v6, "filter", accepting, bandMasquerade+1, "-m set --match-set %s src -j ACCEPT", pods)
	rule(l, v6, "filter", accepting, bandMasquerade+1, "-m set --match-set %s dst -j ACCEPT", pods)
}

// acceptVirtualSources adds the iptables rules that accept packets from the bridge whose source is still a virtual
// address. Many hosts drop these ranges as bogus sources. There are two kinds of such packets:
//
//   - A reply of a node port or an external address has the address to which the host has DNATed the request.
//   - A connection that a Service sends back to the host has the source ServiceVIP.
//
// The host's rules have seen each of these connections on its way to the bridge, with its real client and the address
// that the client has dialled. In INPUT, only replies are accepted, so that a Service cannot open a port of the node
// that the host's rules close.
func (n *Node) acceptVirtualSources(l *List, v6 bool) {
	if !n.Cfg.AcceptVirtualSources {
		return
	}
	gateway := n.Cfg.ToHost.Name
	const replies = "-s %s -i %s -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY -j ACCEPT"
	targets := virtualNet(false)
	switch {
	case v6:
		targets = virtualTargets6
	case n.Cfg.HostRulesFirst:
		targets = VirtualReserved
	}
	rule(l, v6, "filter", chainInput, bandOurs, replies, targets, gateway)
	if n.Cfg.HostRulesFirst { // otherwise, chainForward accepts all packets from the bridge
		rule(l, v6, "filter", chainForward, frequentReplies, replies, targets, gateway)
		rule(l, v6, "filter", chainForward, bandMasquerade, "-s %s -i %s -j ACCEPT", ServiceVIP(v6), gateway)
	}
}

// skipKubeProxyFilters exempts the packets that the host routes to the bridge from kube-proxy's filter rules. These
// rules describe the Services as they were when kube-proxy was removed. The bridge itself enforces source ranges, and
// rejects connections to a Service without endpoints.
func (n *Node) skipKubeProxyFilters(l *List, v6 bool) {
	c, err := host.NewChain(family(v6), "filter", kubechains.Template)
	Add(l, c, err)
	rule(l, v6, "filter", kubechains.Template, bandOurs, "-o %s -j RETURN", n.Cfg.ToHost.Name)
}
