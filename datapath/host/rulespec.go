package host

import "net/netip"

// RuleSpec is a parsed iptables rule: the part after "-A CHAIN". The matches are evaluated in order, and a packet must
// satisfy all of them.
type RuleSpec struct {
	Family   Family
	Src, Dst NetMatch
	In, Out  LinkMatch
	Proto    ProtoMatch
	Matches  []Match
	Target   Target // if nil, the rule only counts packets
}

// NetMatch is the iptables match on a source (-s) or destination (-d) network. A zero Prefix matches every address.
type NetMatch struct {
	Prefix netip.Prefix
	Not    bool
}

// LinkMatch is the iptables match on the incoming (-i) or outgoing (-o) interface. An empty Name matches every
// interface. A Name that ends in "+" matches every interface whose name has that prefix.
type LinkMatch struct {
	Name string
	Not  bool
}

// ProtoMatch is the iptables match on the IP protocol (-p). If Num is 0, it matches every protocol.
type ProtoMatch struct {
	Num uint8
	Not bool
}

// Match is an iptables match extension (-m): one of the Match… types.
type Match interface{ args() []string }

// PortRange is a range of ports, FIRST:LAST. The zero value matches every port.
type PortRange struct {
	First, Last uint16
	Set, Not    bool
}

// MatchPorts is the iptables match on ports and TCP flags (-m tcp, -m udp or -m sctp).
type MatchPorts struct {
	Proto    uint8
	Src, Dst PortRange
	// FlagsMask and Flags are --tcp-flags (bits FIN 1, SYN 2, RST 4, PSH 8, ACK 16); mask 0: none.
	FlagsMask, Flags uint8
	FlagsNot         bool
}

// MatchMultiport is the iptables match on a list of ports (-m multiport). Side is the name of its option: "sports",
// "dports" or "ports".
type MatchMultiport struct {
	Side  string
	Ports []PortRange
	Not   bool
}

// MatchICMP is the iptables match on the ICMP type and code (-m icmp or -m icmp6). A Code of -1 matches every code.
type MatchICMP struct {
	Type uint8
	Code int
	Not  bool
}

// MatchSet is the iptables match on membership in an ipset (-m set --match-set). Dirs holds "src" or "dst" for each
// part of the set's elements, such as the address and the port.
type MatchSet struct {
	Name string
	Dirs []string
	Not  bool
}

// MatchMark is the iptables match on the packet mark (-m mark). If Conn is set, it matches the connection mark instead
// (-m connmark).
type MatchMark struct {
	Value, Mask uint32
	Not, Conn   bool
}

// MatchMAC is the iptables match on the source MAC address (-m mac --mac-source).
type MatchMAC struct {
	MAC MAC
	Not bool
}

// CTState is a set of conntrack states.
type CTState uint8

// The states of -m conntrack --ctstate, in the order in which iptables-save prints them.
const (
	CTInvalid CTState = 1 << iota
	CTNew
	CTRelated
	CTEstablished
	CTUntracked
	CTSNAT
	CTDNAT
)

var ctStateNames = []string{"INVALID", "NEW", "RELATED", "ESTABLISHED", "UNTRACKED", "SNAT", "DNAT"}

// MatchConntrack is the iptables match on a packet's conntrack entry (-m conntrack). A field with a zero value matches
// every packet. Legacy is set if the rule uses the older form -m state --state.
type MatchConntrack struct {
	States    CTState
	StatesNot bool
	Proto     ProtoMatch
	OrigSrc   NetMatch
	OrigDst   NetMatch
	ReplySrc  NetMatch
	ReplyDst  NetMatch
	OrigSPort PortRange
	OrigDPort PortRange
	Dir       string // ORIGINAL or REPLY
	Legacy    bool
}

// MatchAddrType is the iptables match on the address type (-m addrtype). Src and Dst are LOCAL, UNICAST, BROADCAST or
// MULTICAST. An empty string matches every address.
type MatchAddrType struct {
	Src, Dst          string
	SrcNot, DstNot    bool
	LimitIn, LimitOut bool
}

// MatchComment is the comment of an iptables rule (-m comment). It matches every packet.
type MatchComment struct{ Text string }

// Target is the action of an iptables rule (-j or -g): one of the Target… types.
type Target interface{ targetArgs() []string }

// TargetVerdict is one of the iptables targets ACCEPT, DROP and RETURN.
type TargetVerdict struct{ Name string }

// TargetJump is an iptables target that continues in another chain. With -j CHAIN, processing returns to the current
// chain afterwards. With -g CHAIN (Goto is set), it does not return there.
type TargetJump struct {
	Chain string
	Goto  bool
}

// TargetReject is the iptables target REJECT. The field With is the value of --reject-with.
type TargetReject struct{ With string }

// TargetMark is the iptables target MARK --set-xmark. It sets the packet mark to (mark &^ Mask) ^ Value.
type TargetMark struct{ Value, Mask uint32 }

// TargetConnmark is the iptables target CONNMARK. Op selects the operation:
//
//   - "set": ctmark = (ctmark &^ CTMask) ^ Value
//   - "save": ctmark = (ctmark &^ CTMask) ^ (mark & NFMask)
//   - "restore": mark = (mark &^ NFMask) ^ (ctmark & CTMask)
type TargetConnmark struct {
	Op             string
	Value          uint32
	NFMask, CTMask uint32
}

// TargetNAT is one of the iptables targets SNAT, DNAT and MASQUERADE.
type TargetNAT struct {
	Kind        string
	Addr        netip.Addr // none for MASQUERADE, and for a bare port
	Ports       PortRange
	Random      bool
	RandomFully bool
	Persistent  bool
}

// TargetNotrack is the iptables target CT --notrack, which exempts a packet from connection tracking.
type TargetNotrack struct{}

// TargetLog is the iptables target LOG or TRACE. Neither affects the packet. Args holds the options, unparsed.
type TargetLog struct {
	Name string
	Args []string
}

// JumpsTo returns the chain that the rule jumps or goes to, "" if it does not.
func (r *RuleSpec) JumpsTo() string {
	if j, ok := r.Target.(TargetJump); ok {
		return j.Chain
	}
	return ""
}
