//go:build linux

package netns

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"towtank/datapath/host"
	"towtank/internal/sim/underlay"
	"towtank/sim/packet"
)

// hostSources has the source addresses that a node's own configuration gives to the packets of Pods without an Egress.
type hostSources struct {
	// cardMAC and card are the MAC address and the IP addresses of the second card, if it is in a network.
	cardMAC string
	card    []netip.Addr
	// snatRules are the SNAT rules of other software.
	snatRules []*host.RuleSpec
}

// addCardAddress records that the second card of the named node has the address a.
func (l *egressSources) addCardAddress(node string, a netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.hostsByNode[node]
	own.cardMAC = macOf(underlay.CardPort(node))
	own.card = append(own.card, a)
	l.hostsByNode[node] = own
}

// ruleCommand matches a command that adds or deletes an iptables rule. The groups are "6" for IPv6, the operation, and
// the rule.
var ruleCommand = regexp.MustCompile(`^ip(6?)tables\S* (?:.* )?-([AID]) \S+ (?:\d+ )?(.*)$`)

// addHostNAT records the SNAT rule that a scenario's shell command adds to the named node, or forgets the rule that the
// command deletes. It ignores all other commands.
func (l *egressSources) addHostNAT(node, command string) {
	m := ruleCommand.FindStringSubmatch(strings.Replace(command, " -t nat", "", 1))
	if m == nil || strings.Contains(command, host.SetPrefix) {
		return
	}
	family := host.V4
	if m[1] != "" {
		family = host.V6
	}
	rule, err := host.ParseRuleSpec(family, m[3])
	if err != nil {
		return // A rule that the judge cannot evaluate justifies no address.
	}
	if nat, _ := rule.Target.(host.TargetNAT); nat.Kind != "SNAT" {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.hostsByNode[node]
	isSame := func(other *host.RuleSpec) bool { return other.String() == rule.String() }
	if m[2] != "D" {
		own.snatRules = append(own.snatRules, rule)
	} else if i := slices.IndexFunc(own.snatRules, isSame); i >= 0 {
		own.snatRules = slices.Delete(own.snatRules, i, i+1)
	}
	l.hostsByNode[node] = own
}

// plainSources returns the addresses with which the frame p of a Pod without an Egress may leave the node. The Pod has
// the address pod, and the addresses in transport are those of the node's first card. A SNAT rule counts if it matches
// the Pod's address, the destination, the protocol and the card, and has no other condition.
func (h hostSources) plainSources(p *packet.Packet, pod netip.Addr, transport []netip.Addr) []netip.Addr {
	link, sources := uplink, slices.Clone(transport)
	if p.EthSrc.String() == h.cardMAC {
		link, sources = underlay.SecondCard, slices.Clone(h.card)
	}
	for _, r := range h.snatRules {
		matches := r.Src.Contains(pod) && r.Dst.Contains(p.Dst) && r.Proto.Matches(p.Proto) && r.Out.Matches(link)
		if matches && !slices.ContainsFunc(r.Matches, isCondition) {
			sources = append(sources, r.Target.(host.TargetNAT).Addr)
		}
	}
	return sources
}

// isCondition reports whether the match extension m can fail.
func isCondition(m host.Match) bool {
	_, isComment := m.(host.MatchComment)
	return !isComment
}
