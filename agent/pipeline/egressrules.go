package pipeline

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// The rules of chainEgress, in their order. The packet's mark selects the Egress IP, and an old iptables may drop that
// match (see rule), so the connection's mark selects it too.
//
//	priority        matches                                  without -m mark
//	egressPorts     both marks, the tunnel's source port     the same connections
//	egressSource    both marks                               the same connections
//	egressUnmarked  no mark: RETURN                          always returns
//	bandEgress      the packet's mark                        is never reached
//
// Agents up to 0.2.0 read their marks from the last rule, so a rollback needs it.
const (
	egressPorts    = bandEgress - 10
	egressSource   = bandEgress - 5
	egressUnmarked = bandEgress - 1
)

// The places of the rules that drop new connections with a mark that no Egress IP has.
const (
	prioritySkipNotNew  = bandFailClosed + 20
	priorityKnownMark   = bandFailClosed + 30
	priorityUnknownMark = bandFailClosed + 40
)

// EgressRules adds the host's part of an Egress IP that is local: the rule that reads the mark and
// the one that sets the source.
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
	rule(l, v6, "nat", chainEgress, egressUnmarked, "-m mark --mark 0x0/%#x -j RETURN", MarkMask)
	rule(l, v6, "nat", chainEgress, bandEgress, "! -o %s -m mark --mark %s -j SNAT --to-source %s", gateway, value, ip)
}

// dropUnknownMarks keeps a new connection from leaving with the node's address if the rules of its mark are missing:
// they were refused, or the mark is Antrea's. It is for the kernel's datapath, and comes with each unit whose flows set
// a mark. Among the node's own rules it would come before the Egresses are known, and cut them off in an update.
func (n *Node) dropUnknownMarks(l *List, v6 bool) {
	n.saveMark(l, v6)
	markRule(l, v6, prioritySkipNotNew, "-m conntrack ! --ctstate NEW -j RETURN")
	markRule(l, v6, priorityUnknownMark,
		"-i %s -m mark ! --mark 0x0/%#x -m connmark ! --mark 0x0/%#[2]x -j DROP", n.Cfg.ToHost.Name, MarkMask)
}

// DropsUnknownMarks reports whether an object is one of the rules that keep a connection with an unknown mark from
// leaving with the node's address, or their chain. They must outlive every flow that sets a mark.
func DropsUnknownMarks(o datapath.Object) bool {
	t, ok := o.(host.IPTables)
	needed := t.Rule == "" || slices.Contains([]int{bandSave, prioritySkipNotNew, priorityUnknownMark}, t.Priority)
	return ok && t.Table == "mangle" && ((t.Chain == chainMark && needed) || t.Chain == "PREROUTING")
}

// EgressMarkOf reads IP and mark from a rule that EgressRules made, of this agent or an earlier one.
func EgressMarkOf(t host.IPTables) (netip.Addr, Mark, bool) {
	if t.Table != "nat" || t.Chain != chainEgress || (t.Priority != bandEgress && t.Priority != egressSource) {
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
