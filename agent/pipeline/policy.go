package pipeline

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	policy "towtank/agent/policies/rule"
	"towtank/datapath"
	of "towtank/datapath/openflow"
)

// Policies check the packets of a connection until it gets a reply, and do so before conntrack commits it. A denied
// connection therefore leaves no entry that a second SYN, or a packet from the other end, could use. Rules match the
// endpoint of a Service, not its address (see addPolicyEndFlows). A node on which no policy selects a Pod has none of
// these flows.
//
//	35 EndpointDNAT ─┐                      egress            ingress
//	                 ├─▶ 90 PolicyStart ──▶ 91 Admin      ┌─▶ 94 Admin      ┌─▶ 97 PolicyAllowed ──▶ 35 or 40 again
//	40 L3Forwarding ─┘                      92 Namespaced │   95 Namespaced │
//	                                        93 Baseline ──┘   96 Baseline ──┘   98 PolicyDenied: reported and dropped
//
// A rule is a conjunction of subjects, peers and ports. Each match has one flow in a table and priority, which lists
// all rules that use the match.

// Priorities in the tables of the policy tiers. Rules have priorities from priorityLastRank upwards (see priorityOf).
const (
	prioritySelf     = 65500
	priorityExempt   = 65400
	priorityClosed   = 65300
	priorityIsolated = 100
	priorityLastRank = 200
)

// maxConjunctions is the maximum number of conjunction actions in a flow. Open vSwitch cannot dump a flow with more
// than 4,085.
const maxConjunctions = 4000

func tableOf(d policy.Direction, t policy.Tier) uint8 {
	return tableEgressAdmin + 3*uint8(d) + uint8(t)
}

func priorityOf(p policy.Place) uint16 { return priorityLastRank + policy.LastRank - p.Rank }

// allowAction returns the action for a connection that policies allow in direction d. If d is Egress, the packet
// continues in the tables with the ingress rules. If d is Ingress, it continues in tablePolicyAllowed.
func allowAction(d policy.Direction) of.Action { return of.Goto(tableOf(d+1, policy.Admin)) }

func denyActions(d policy.Direction, by uint32) []of.Action {
	return []of.Action{regDeniedBy.Set(uint64(by)), regDirection.Set(uint64(d)), of.Goto(tablePolicyDenied)}
}

func regDestination(v6 bool) of.Field {
	if v6 {
		return regEndpoint6.Field
	}
	return regEndpoint4.Field
}

// matchNetwork matches packets whose source address is in the network p. If the flag destination is set, it matches the
// destination address instead.
func matchNetwork(p netip.Prefix, destination bool) []of.Term {
	if destination {
		return terms(of.IPFamily(p.Addr().Is6()), of.Dst(p))
	}
	return terms(of.IPFamily(p.Addr().Is6()), of.Src(p))
}

// addDeniedMeter adds the meter that limits the reports of denied packets to 1,000 a second, if policies are on.
func (n *Node) addDeniedMeter(l *List) {
	if n.Cfg.HasPolicies() {
		m, err := of.NewMeter(of.Meter{ID: meterDenied, PktPS: true, Burst: true, Rate: 1000, BurstSize: 2000})
		Add(l, m, err)
	}
}

// PolicyTables adds the flows that a node needs if policies select any of its Pods. If audit is set, denied packets are
// reported but not dropped.
func (n *Node) PolicyTables(l *List, c uint64, audit bool) {
	pickAgain := []of.Action{regPolicyChecked.Set(0), regLearned.Set(0), regReportable.Set(0), regLB.Set(lbSelect),
		of.Resubmit(TableServiceLB)}
	flow(l, c, TableServiceLB, 2, terms(regLB.Is(lbSelected)), regLearned.Set(1), of.Goto(TableEndpointDNAT))
	flow(l, c, TableEndpointDNAT, 201, terms(regLB.Is(lbSelected), regPolicyChecked.Is(0)), regPolicyChecked.Set(1),
		of.Goto(tablePolicyStart))
	flow(l, c, TableEndpointDNAT, 191, terms(regLB.Is(lbSelected)), pickAgain...)
	flow(l, c, tablePolicyStart, 220, terms(regLB.Is(lbSelected)), pickAgain...) // a DSR fragment whose node has left
	for _, v6 := range n.Cfg.Families() {
		addPolicyStartFlows(l, c, v6)
		addPolicyEndFlows(l, c, v6)
		flow(l, c, tableOf(policy.Ingress, policy.Admin), priorityExempt, n.matchNodeTraffic(v6),
			allowAction(policy.Ingress))
	}
	// Egress rules apply only to packets from local Pods. The host passes such a packet to the bridge a second time if
	// its endpoint is another Service.
	flow(l, c, tableEgressAdmin, priorityExempt, terms(regSource.Is(fromTunnel)), allowAction(policy.Egress))
	for _, noEndpoint := range []uint64{0, lbSelect} {
		flow(l, c, tableEgressAdmin, priorityExempt, terms(regSource.Is(fromGateway), regLB.Is(noEndpoint)),
			allowAction(policy.Egress))
	}
	for table := uint8(tableEgressAdmin); table < tablePolicyAllowed; table++ {
		flow(l, c, table, 0, nil, of.Goto(table+1))
	}
	flow(l, c, tablePolicyAllowed, 0, nil, of.Resubmit(TableL3Forwarding))

	report := of.Controller{Userdata: []byte{userdataDenied}, MeterID: meterDenied}
	if audit {
		for _, v6 := range n.Cfg.Families() {
			for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
				flow(l, c, tablePolicyDenied, 200, terms(of.IPFamily(v6), regDirection.Is(uint64(d))), report,
					endpointToHeader(v6), regReportable.Set(0), of.Resubmit(tableOf(d+1, policy.Admin)))
			}
		}
		return
	}
	// A client's learned endpoint may be gone, and so no longer match any peer. Without a new pick, the client would be
	// denied for hours.
	flow(l, c, tablePolicyDenied, 200, terms(regLearned.Is(1), regLB.Is(lbSelected)), pickAgain...)
	flow(l, c, tablePolicyDenied, 0, nil, report)
}

// addPolicyStartFlows adds the flows that prepare a packet for matching by policy rules. They load the packet's
// protocol and destination port into registers. If a Service endpoint has been picked, they write its address into the
// header as the destination.
func addPolicyStartFlows(l *List, c uint64, v6 bool) {
	ip := of.IPFamily(v6)
	next := of.Goto(tableEgressAdmin)
	for _, proto := range []uint8{of.ProtoTCP, of.ProtoUDP, of.ProtoSCTP} {
		protocol := regProto.Set(uint64(proto))
		flow(l, c, tablePolicyStart, 230, matchNewToEndpoint(of.L4(v6, proto)), endpointToHeader(v6), protocol, next)
		flow(l, c, tablePolicyStart, 200, terms(of.L4(v6, proto)), protocol,
			of.Move(of.DstPortField(proto).All(), regPort), next)
	}
	flow(l, c, tablePolicyStart, 190, terms(ip), next)
	// Flows cannot match the ports of a fragment, but a move action can read them from the first fragment. Later
	// fragments skip the rules, and wait for the first one in the ct action that commits them.
	later := of.Num(of.FragAny | of.FragLater)
	flow(l, c, tablePolicyStart, 210, terms(ip, of.IPFrag.IsMasked(later, later)), of.Goto(tablePolicyAllowed))
}

// matchNewToEndpoint matches the new connections for which a Service endpoint has been picked. The given terms are
// added to the match.
func matchNewToEndpoint(more ...of.Term) []of.Term {
	return append(more, of.CTStateText("+new+trk"), regLB.Is(lbSelected))
}

func headerDestination(v6 bool) of.Range {
	if v6 {
		return of.IPv6Dst.All()
	}
	return of.IPDst.All()
}

func endpointToHeader(v6 bool) of.Action {
	return of.Move(regDestination(v6).All(), headerDestination(v6))
}

// addPolicyEndFlows adds the flows that run after the policies' verdict. They restore the Service address as the
// packet's destination, and copy a denied packet's real destination to a register for the report to the agent.
//
// The destination needs restoring because addPolicyStartFlows has replaced a Service's address with the picked
// endpoint's address. The two changes cancel out, so the datapath does not rewrite the packet. Policy rules match the
// header, and not a copy in a register, so that one megaflow serves a whole destination network. Copying the
// destination would make the megaflow match a single address.
func addPolicyEndFlows(l *List, c uint64, v6 bool) {
	ip := of.IPFamily(v6)
	dialled := of.CTNwDst
	if v6 {
		dialled = of.CTIPv6Dst
	}
	restore := of.Move(dialled.All(), headerDestination(v6))
	flow(l, c, tablePolicyAllowed, 200, matchNewToEndpoint(ip), restore, of.Resubmit(TableEndpointDNAT))
	flow(l, c, tablePolicyDenied, 261, matchNewToEndpoint(ip, regReportable.Is(0)), restore, regReportable.Set(1),
		of.Resubmit(tablePolicyDenied))
	flow(l, c, tablePolicyDenied, 260, terms(ip, regReportable.Is(0)),
		of.Move(headerDestination(v6), regDestination(v6).All()), regReportable.Set(1), of.Resubmit(tablePolicyDenied))
}

// PolicySubject adds the flows that send the new connections in direction d of the Pod with the given address through
// the policy tables. If isIsolated is set, connections that no rule decides are denied. If failClosed is set,
// connections are denied whatever the rules say. Neither flag denies a connection from the Pod to itself, or from the
// node's own processes to the Pod.
func (n *Node) PolicySubject(l *List, c uint64, a netip.Addr, d policy.Direction, isIsolated, failClosed bool) {
	unchecked := terms(of.IPFamily(a.Is6()), of.CTStateText("+new+trk"), regPolicyChecked.Is(0), of.DstAddr(a))
	if d == policy.Egress {
		unchecked = append(unchecked[:3], regSource.Is(fromPod), of.SrcAddr(a))
	}
	flow(l, c, TableL3Forwarding, 230+uint16(d), unchecked, regPolicyChecked.Set(1), of.Goto(tablePolicyStart))
	n.noShortcutFor(l, c, matchNetwork(hostPrefix(a), d == policy.Ingress)...)
	// A Pod's packets to itself come from the gateway if it connects to one of its own host ports.
	for _, source := range []uint64{fromPod, fromGateway} {
		flow(l, c, tableOf(d, policy.Admin), prioritySelf,
			append(matchNetwork(hostPrefix(a), true), regSource.Is(source), of.SrcAddr(a)), allowAction(d))
	}
	switch subject := matchNetwork(hostPrefix(a), d == policy.Ingress); {
	case failClosed:
		flow(l, c, tableOf(d, policy.Admin), priorityClosed, subject, denyActions(d, policy.Closed)...)
	case isIsolated:
		flow(l, c, tableOf(d, policy.Namespaced), priorityIsolated, subject, denyActions(d, policy.Isolated)...)
	}
}

// PolicyMatches returns a function that reports whether an object is a flow that matches exactly the given address, as
// the source or as the destination. The function does not check that the flow belongs to policies.
func PolicyMatches(a netip.Addr) func(datapath.Object) bool {
	var wanted [][]of.FieldMatch
	asSource := matchNetwork(hostPrefix(a), false)
	asDestination := matchNetwork(hostPrefix(a), true)
	for _, match := range [][]of.Term{asSource, asDestination} {
		if f, err := of.NewFlow(0, 0, 0).Match(match...).Build(); err == nil {
			wanted = append(wanted, f.Match().Fields())
		}
	}
	return func(o datapath.Object) bool {
		f, isFlow := o.(*of.Flow)
		return isFlow && slices.ContainsFunc(wanted, func(fields []of.FieldMatch) bool {
			return !slices.ContainsFunc(fields, func(m of.FieldMatch) bool { return f.Match().Get(m.Field) != m })
		})
	}
}

// OnlyItsAddresses adds the flow that drops packets which are sent to a Pod's MAC address, but to none of the Pod's IP
// addresses. Policies identify the Pod by its IP addresses, but Linux would also accept broadcast and multicast
// destinations.
func (n *Node) OnlyItsAddresses(l *List, c uint64, mac of.MAC) {
	flow(l, c, TableL2Forwarding, 205, terms(regDest.Is(toGateway), of.EthDst.IsMAC(mac)))
}

// PolicyRule adds the flow that applies a policy rule's verdict, p.Verdict, when all clauses of the rule's OpenFlow
// conjunction match. The parameter id is the conjunction's ID.
func (n *Node) PolicyRule(l *List, c uint64, p policy.Place, id uint32) {
	table := tableOf(p.Direction, p.Tier)
	actions := [...][]of.Action{
		policy.Deny:  denyActions(p.Direction, id),
		policy.Pass:  {of.Goto(table + 1)},
		policy.Allow: {allowAction(p.Direction)},
	}[p.Verdict]
	flow(l, c, table, priorityOf(p), terms(of.ConjID.Is(uint64(id))), actions...)
}

// PolicyClause adds the conjunctive match flows for one match that several policy rules may share. The flows have the
// given conjunction actions, one for each rule. The parameter p is the rules' position in the order of evaluation. The
// match consists of up to two conditions:
//
//   - If network is valid, the packet's source address is in that network. If the flag destination is set, the
//     destination address is tested instead.
//   - If ports.Proto is not 0, the packet has that protocol and a destination port in the range. The caller must pass a
//     range that one value and mask can express.
func (n *Node) PolicyClause(l *List, c uint64, p policy.Place, network netip.Prefix, destination bool,
	ports policy.Ports,
	conjunctions []of.Action,
) {
	var match []of.Term
	if network.IsValid() {
		match = matchNetwork(network, destination)
	}
	if ports.Proto != 0 {
		match = append(match, regProto.Is(uint64(ports.Proto)))
		if mask := ^(ports.Last - ports.First); mask != 0 {
			match = append(match, regPort.Field.IsMasked(of.Num(uint64(ports.First)), of.Num(uint64(mask))))
		}
	}
	n.addClauseFlows(l, c, p, match, conjunctions)
}

func (n *Node) addClauseFlows(l *List, c uint64, p policy.Place, match []of.Term, rules []of.Action) {
	// A flow holds a limited number of conjunctions, but Open vSwitch combines the clauses of all matching flows of one
	// priority. Further flows get a distinct match from a term on regZero that is always true.
	part := uint64(0)
	for chunk := range slices.Chunk(rules, cmp.Or(n.Cfg.Thresholds.Conjunctions, maxConjunctions)) {
		chunkMatch := slices.Clip(match)
		if part > 0 {
			chunkMatch = append(chunkMatch, regZero.IsMasked(of.Num(0), of.Num(part)))
		}
		flow(l, c, tableOf(p.Direction, p.Tier), priorityOf(p), chunkMatch, chunk...)
		part++
	}
}

// Denied returns the denied connection that a packet-in reports. It returns false unless the packet-in has an IP packet
// that policies have denied. That includes a denied packet that the agent must delay for a pending DNS answer (see
// IsHeld).
func Denied(in *of.PacketIn) (d policy.Drop, ok bool) {
	const ethType, ip = 12, 14 // offsets in a frame
	frame := in.Packet
	isDenied := len(in.Userdata) > 0 && in.Userdata[0] == userdataDenied
	if (!isDenied && !IsHeld(in.Userdata)) || len(frame) < ip+20 {
		return d, false
	}
	if kind := binary.BigEndian.Uint16(frame[ethType:]); kind != of.EthTypeIPv4 && kind != of.EthTypeIPv6 {
		return d, false // behind a VLAN tag, the sender could choose the bytes that are read as its address
	}
	bitsOf := func(r of.Range) uint64 { return readBits(in, r) }
	d = policy.Drop{
		Direction: policy.Direction(bitsOf(regDirection)), By: uint32(bitsOf(regDeniedBy)),
		Proto: uint8(bitsOf(regProto)),
		From:  netip.AddrFrom4([4]byte(frame[ip+12:])), To: in.Get(regEndpoint4.Field).Addr4(),
	}
	if v6 := uint16(frame[ethType])<<8|uint16(frame[ethType+1]) == of.EthTypeIPv6; v6 && len(frame) >= ip+40 {
		d.From = netip.AddrFrom16([16]byte(frame[ip+8:]))
		d.To = readDestination(in, true)
	}
	if policy.ProtocolName(d.Proto) == "" {
		d.Proto = 0
	} else {
		d.Port = uint16(bitsOf(regPort))
	}
	return d, true
}
