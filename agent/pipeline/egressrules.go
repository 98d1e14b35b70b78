package pipeline

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// The priorities of the nat rules that EgressRules adds to chainEgress, in order. The rule of priority egressPorts also
// matches the tunnel's source port. The packet mark selects the Egress IP. An old iptables may drop the match on the
// packet mark (see the function rule), so both rules match the connection mark too.
const (
	egressPorts  = bandEgress - 10
	egressSource = bandEgress - 5
)

// The priorities of the mangle rules that drop new connections whose mark belongs to no Egress IP.
const (
	prioritySkipNotNew  = bandFailClosed + 20
	priorityKnownMark   = bandFailClosed + 30
	priorityUnknownMark = bandFailClosed + 40
)

// EgressRules adds the iptables rules for the Egress IP ip, which this node holds. The mangle rules recognise the given
// packet mark, and the nat rules SNAT the marked connections to the Egress IP.
func (n *Node) EgressRules(l *List, ip netip.Addr, mark uint16) {
	v6 := ip.Is6()
	gateway := n.Cfg.ToHost.Name
	value := fmt.Sprintf("%#x/%#x", mark, MarkMask)
	if n.MarkInMAC {
		markRule(l, v6, bandMarkMAC,
			"-i %s -m mac --mac-source %s -m conntrack --ctstate NEW -j MARK --set-xmark %s",
			gateway, MarkMAC(mark), value)
	} else {
		n.dropUnknownMarks(l, v6)
		markRule(l, v6, priorityKnownMark, "-m connmark --mark %s -j RETURN", value)
	}
	both := "-m mark --mark " + value + " -m connmark --mark " + value
	if from := n.fromTunnelPort(); from != "" {
		rule(l, v6, "nat", chainEgress, egressPorts, "! -o %s %s %s -j SNAT --to-source %s", gateway, from, both,
			withEphemeralPorts(ip))
	}
	rule(l, v6, "nat", chainEgress, egressSource, "! -o %s %s -j SNAT --to-source %s", gateway, both, ip)
}

// dropUnknownMarks adds the iptables rules that drop a new connection whose Egress mark has no SNAT rules, so that the
// connection does not leave with the node's address. SNAT rules are missing if the host has rejected them, or if Antrea
// set the mark.
//
// The drop rules are for the kernel datapath. They are added together with each flow or rule for a mark, not with the
// node's basic setup. The basic setup is installed before the Egresses are known, so there the rules would cut off
// Egress traffic during an upgrade.
func (n *Node) dropUnknownMarks(l *List, v6 bool) {
	n.saveMark(l, v6)
	markRule(l, v6, prioritySkipNotNew, "-m conntrack ! --ctstate NEW -j RETURN")
	markRule(l, v6, priorityUnknownMark,
		"-i %s -m mark ! --mark 0x0/%#x -m connmark ! --mark 0x0/%#[2]x -j DROP", n.Cfg.ToHost.Name, MarkMask)
}

// DropsUnknownMarks reports whether the object o is needed to drop connections with an unknown Egress mark. Such an
// object is a mangle rule with one of the priorities that dropUnknownMarks uses, the chain of these rules, or the jump
// to that chain. These objects must outlive every flow that sets a mark.
func DropsUnknownMarks(o datapath.Object) bool {
	t, ok := o.(host.IPTables)
	if !ok || t.Table != "mangle" {
		return false
	}
	needed := t.Rule == "" || slices.Contains([]int{bandSave, prioritySkipNotNew, priorityUnknownMark}, t.Priority)
	return (t.Chain == chainMark && needed) || t.Chain == "PREROUTING"
}

// EgressMarkOf returns the Egress IP and the packet mark in a SNAT rule that EgressRules has built, in this or an
// earlier release. It recognises the SNAT rules with the priorities bandEgress and egressSource, and returns false for
// any other rule.
func EgressMarkOf(t host.IPTables) (netip.Addr, Mark, bool) {
	hasSNATPriority := t.Priority == bandEgress || t.Priority == egressSource
	if t.Table != "nat" || t.Chain != chainEgress || !hasSNATPriority {
		return netip.Addr{}, Mark{}, false
	}
	spec := t.Spec()
	if spec == nil {
		return netip.Addr{}, Mark{}, false
	}
	to, _ := spec.Target.(host.TargetNAT)
	for _, match := range spec.Matches {
		if m, ok := match.(host.MatchMark); ok && to.Addr.IsValid() {
			return to.Addr, Mark{uint16(m.Value), uint16(m.Mask)}, true
		}
	}
	return netip.Addr{}, Mark{}, false
}
