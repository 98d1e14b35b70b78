package pipeline

import "towtank/datapath/host"

// chainAccept has the rules that accept Pod traffic, if the host's own rules come before them.
const chainAccept = "TOWTANK-ACCEPT" // filter

// addForwardRules lets the host forward Pod traffic, whatever the policy of its chain FORWARD is. Our rules that drop always
// come first, because a rule of the host might accept their packets.
//
//	default           TOWTANK-FORWARD (drop, accept) ──▶ the host's rules ──▶ its final REJECT or policy
//	hostRulesFirst    TOWTANK-FORWARD (drop) ──▶ the host's rules ──▶ TOWTANK-ACCEPT ──▶ its final REJECT or policy
func (n *Node) addForwardRules(l *List, v6 bool) {
	gateway, pods := n.Cfg.ToHost.Name, setName(setPods, v6)
	accepting := chainForward
	early := "ACCEPT"
	hook(l, family(v6), "filter", "FORWARD", chainForward)
	if n.Cfg.HostRulesFirst {
		accepting = chainAccept
		early = "RETURN"
		hookAt(l, family(v6), "filter", "FORWARD", chainAccept, host.Last)
	}
	// A packet pays for every rule that it passes, so the most frequent ones leave the chain at its top. A rule that
	// may drop one of them needs a band before bandFrequent.
	rule(l, v6, "filter", chainForward, bandFrequent, "-i %s -m conntrack --ctstate ESTABLISHED -j %s", gateway, early)
	rule(l, v6, "filter", chainForward, bandFrequent, "! -i %s -o %[1]s -j %s", gateway, early)
	// What the kernel does not know as a connection is not translated: it would leave with the address of a Pod, or
	// with one that exists only between bridge and host.
	for _, src := range podSourceMatches(v6) {
		rule(l, v6, "filter", chainForward, bandFailClosed-bandMasquerade,
			"-i %s -m conntrack --ctstate INVALID %s -m set ! --match-set %s dst -j DROP", gateway, src, pods)
	}
	rule(l, v6, "filter", accepting, bandMasquerade, "-i %s -j ACCEPT", gateway)
	rule(l, v6, "filter", accepting, bandMasquerade, "-o %s -j ACCEPT", gateway)
	// Without a tunnel, replies to the Pods of other nodes pass by, from link to link.
	rule(l, v6, "filter", accepting, bandMasquerade, "-m set --match-set %s src -j ACCEPT", pods)
	rule(l, v6, "filter", accepting, bandMasquerade, "-m set --match-set %s dst -j ACCEPT", pods)
}
