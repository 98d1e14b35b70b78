package pipeline

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/agent/policies/dns"
	policy "towtank/agent/policies/rule"
	"towtank/agent/unit"
	"towtank/datapath"
	of "towtank/datapath/openflow"
)

// Policy rules with domain names allow the addresses that a Pod has received from a trusted resolver. The DNS answer
// never waits for the agent, so the Pod's first packet may arrive before the flow that allows it:
//
//	answer ──▶ 61 Commit ──▶ Pod ──▶ first packet ──▶ 91 to 93 ──denied──▶ 98 PolicyDenied
//	               │ copy                                  ▲                    │
//	               ▼                                       │                    ▼
//	             agent ──▶ clause for the Pod and address ─┘        agent holds it, and sends it again
//
// The agent re-injects every held packet. If policies still deny it, the switch reports it like any other denied
// packet.

// Resolver is a DNS server address whose answers are trusted for rules with domain names.
type Resolver struct {
	Address netip.Addr
	// Proto is TCP or UDP.
	Proto uint8
	// Service is the namespace/name of the Service if Address is a ClusterIP, and "" otherwise. In the second case,
	// replies are not trusted if a Service has translated the connection, because a tenant can give a Service any
	// external IP.
	Service string
	// PortName is the name of the Service's port.
	PortName string
	// Ports are the ports on which the resolver's endpoints listen.
	Ports []uint16
}

// tableAnswers is an OpenFlow table that no packet visits. Its flows store DNS answers, so that the agent can read them
// back after a restart.
const tableAnswers = 99

// The IDs of the meters for DNS answers, and for the denied packets that the agent delays. Each Pod to which a policy
// rule with domain names applies has two meters. Its DNS answers use meterSubjects + 2*ofport, and its denied packets
// use the next ID.
const (
	meterAnswers  = MeterObserved + 1 // DNS answers for all other Pods, while the node is observed
	meterSubjects = meterPods + 256
)

// IsHoldMeter reports whether id is a meter that limits the denied packets of one Pod that are sent to the agent.
func IsHoldMeter(id uint32) bool { return id >= meterSubjects && id%2 == 1 }

// heldPerSecond and heldBurst are the rate and the burst size of the meter for one Pod's denied packets, which the
// agent delays in case a pending DNS answer allows them. A Pod can send many at once, so the burst is well below the
// 1,024 entries of the queue that all packet-ins share. AllAnswers uses the same limits for the DNS answers of Pods to
// which no rule with domain names applies.
const heldPerSecond, heldBurst = 1000, 400

// meteredPacketIn adds a meter with the given limits in packets, and returns the action that sends a packet to the
// agent through that meter.
func meteredPacketIn(l *List, meter uint32, userdata byte, perSecond, burst uint32) of.Controller {
	m, err := of.NewMeter(of.Meter{ID: meter, PktPS: true, Burst: true, Rate: perSecond, BurstSize: burst})
	Add(l, m, err)
	return of.Controller{Userdata: []byte{userdata}, MeterID: meter}
}

// matchReplies matches the replies from the resolver's address on connections that a local Pod has opened. The given
// terms are added to the match.
func (r Resolver) matchReplies(more ...of.Term) []of.Term {
	match := terms(of.IPFamily(r.Address.Is6()), of.CTStateText("-rel+rpl+trk"), ctSource.Is(fromPod),
		of.SrcAddr(r.Address))
	if r.Service == "" {
		match = append(match, ctService.Is(0))
	}
	return append(match, more...)
}

// matchDNSReplies matches the DNS replies from the resolver to local Pods. It is like matchReplies, but also requires
// the resolver's protocol and the source port 53.
func (r Resolver) matchDNSReplies(more ...of.Term) []of.Term {
	return append(r.matchReplies(of.L4(r.Address.Is6(), r.Proto), of.SrcPort(r.Proto, dns.Port)), more...)
}

var anyFragment = of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny))

// copyAnswers adds the flows that send the agent a copy of each DNS reply from the resolver r to the Pod with the given
// address. The action toAgent sends the copy. The Pod still receives the reply.
func copyAnswers(l *List, c uint64, r Resolver, toAgent of.Action, to netip.Addr) {
	flow(l, c, TableCommit, 241, r.matchDNSReplies(of.DstAddr(to)), toAgent, of.Goto(TableOutput))
	if r.Proto == of.ProtoUDP { // flows cannot match the ports of a fragment, so the agent checks them
		flow(l, c, TableCommit, 241, r.matchReplies(of.DstAddr(to), anyFragment), toAgent, of.Goto(TableOutput))
	}
}

// saveSender returns the actions for TableZone that save a packet's source address and the given source port in
// registers, and then send the packet through conntrack. If the resolver is a Service, conntrack replaces the source of
// a DNS reply with the Service's address, so only the registers show the agent which endpoint has replied. They are the
// registers that otherwise hold a picked Service endpoint, which a reply does not need.
func saveSender(v6 bool, port uint16) []of.Action {
	source := of.IPSrc
	if v6 {
		source = of.IPv6Src
	}
	return []of.Action{of.Move(source.All(), regDestination(v6).All()), regPort.Set(uint64(port)),
		of.CT{Zone: zoneMain(v6), NAT: of.StoredNAT(), Table: of.ToTable(TableState)}}
}

// saveResolverEndpoints adds the flows that save the source address and port of packets from the ports on which the
// resolver's endpoints listen (r.Ports). The agent thus learns which endpoint has sent a DNS reply. The given terms are
// added to each match.
func saveResolverEndpoints(l *List, c uint64, r Resolver, priority uint16, more ...of.Term) {
	v6 := r.Address.Is6()
	for _, port := range r.Ports {
		match := append(terms(of.L4(v6, r.Proto), of.SrcPort(r.Proto, port)), more...)
		flow(l, c, TableZone, priority, match, saveSender(v6, port)...)
	}
}

// DomainSubject adds the flows and meters for a sandbox to which a policy rule with domain names applies. The flows
// copy the sandbox's DNS answers to the agent, and reserve source ports for the agent's own DNS queries. If policies
// are enforced, the flows also send the sandbox's denied egress packets to the agent. The agent delays these packets in
// case a pending DNS answer allows them.
func (n *Node) DomainSubject(l *List, c uint64, ofport uint32, ips []netip.Prefix, resolvers []Resolver) {
	// The limit includes empty answers. A DNS search path causes many, and flows cannot tell them from the others.
	replies := uint32(n.Cfg.DomainReplies())
	answer := meteredPacketIn(l, meterSubjects+2*ofport, userdataAnswer, replies, replies)
	for _, ip := range ips {
		reserveAgentPorts(l, c, ip.Addr())
		v6 := ip.Addr().Is6()
		toPod := of.DstAddr(ip.Addr())
		n.noShortcutFor(l, c, of.IPFamily(v6), toPod)
		flow(l, c, TableZone, 210, terms(of.IPFamily(v6), toPod, anyFragment), saveSender(v6, 0)...)
		for _, r := range resolvers {
			if r.Address.Is6() != v6 {
				continue
			}
			saveResolverEndpoints(l, c, r, 210, toPod)
			copyAnswers(l, c, r, answer, ip.Addr())
			if r.Proto == of.ProtoTCP || n.Cfg.ResolveNames {
				divertReplies(l, c, r, answer, ip.Addr())
			}
		}
	}
	if n.Cfg.NetworkPolicy != config.PolicyEnforce {
		return
	}
	hold := meteredPacketIn(l, meterSubjects+2*ofport+1, userdataHeld, heldPerSecond, heldBurst)
	for _, ip := range ips {
		flow(l, c, tablePolicyDenied, 100, terms(of.IPFamily(ip.Addr().Is6()), of.SrcAddr(ip.Addr()),
			of.IPFrag.IsMasked(of.Num(0), of.Num(of.FragAny)), regSource.Is(fromPod),
			regDirection.Is(uint64(policy.Egress)), regReleased.Is(0)), hold)
	}
}

// AllAnswers adds the flows that copy the DNS answers for all Pods to the agent, so that connection records can show
// domain names.
//
// Only unfragmented UDP answers are copied, because a Pod could forge an answer with TCP segments or fragments unless
// it has the flows of DomainSubject. A forged answer would be harmful: if a policy rule with domain names later applies
// to the Pod, the rule trusts the answers that were copied earlier.
func (n *Node) AllAnswers(l *List, c uint64, resolvers []Resolver) {
	answer := meteredPacketIn(l, meterAnswers, userdataAnswer, heldPerSecond, heldBurst)
	for _, r := range resolvers {
		if r.Proto == of.ProtoUDP {
			saveResolverEndpoints(l, c, r, 205)
			flow(l, c, TableCommit, 240, r.matchDNSReplies(), answer, of.Goto(TableOutput))
		}
	}
}

// Release returns the packet-out actions that re-inject a denied packet which the agent has delayed, so that policies
// check the packet again.
//
// The parameter generation is a counter that the caller must advance whenever a DNS answer has allowed a new address.
// The actions write a value derived from it into a register, so that the datapath does not reuse the cached denial of
// an earlier packet.
func Release(generation uint64) []of.Action {
	return []of.Action{regReleased.Set(1 + generation%255), of.Resubmit(TableRoot)}
}

// IsAnswer reports whether a packet-in with this userdata is the copy of a packet from a resolver.
func IsAnswer(userdata []byte) bool { return len(userdata) > 0 && userdata[0] == userdataAnswer }

// Answer is a packet from a DNS resolver that the switch has sent to the agent. Its Route identifies the Pod to which
// the packet was addressed, and the resolver endpoint that sent it.
type Answer struct {
	dns.Packet
	Route Route
}

// AnswerIn parses a packet-in for which IsAnswer is true. The result has its own copy of the data. AnswerIn returns
// false if the packet is not IP.
func AnswerIn(in *of.PacketIn) (a Answer, ok bool) {
	a.Packet, ok = ReadIP(slices.Clone(in.Packet))
	if !ok {
		return a, false
	}
	a.Sender = readDestination(in, a.To.Is6())
	a.Route = Route{Port: uint32(readBits(in, regOut)), MAC: of.MAC(in.Packet), Pod: a.To, Resolver: a.From}
	if !a.Sender.IsUnspecified() {
		a.Route.Endpoint = netip.AddrPortFrom(a.Sender, uint16(readBits(in, regPort)))
	}
	return a, true
}

// EndpointIn returns the address of the Service endpoint to which the object o DNATs, if the object is the DNAT flow of
// an endpoint. For any other object it returns the invalid address.
func EndpointIn(o datapath.Object) (endpoint netip.Addr) {
	if f, isFlow := o.(*of.Flow); isFlow && f.Table() == TableEndpointDNAT {
		for _, action := range f.Actions() {
			if ct, is := action.(of.CT); is && ct.NAT != nil && ct.NAT.Kind == of.NATDst {
				endpoint = ct.NAT.Addr
			}
		}
	}
	return endpoint
}

// IsHeld reports whether a packet-in with this userdata is a denied packet that the agent must delay and then
// re-inject, in case a pending DNS answer allows it.
func IsHeld(userdata []byte) bool { return len(userdata) > 0 && userdata[0] == userdataHeld }

// DomainClause adds the conjunctive match flow for packets from the Pod address way.Client to the address way.Server,
// which the Pod has received in a DNS answer. The flow makes these packets match the destination of the policy rules
// that list the domain name. The parameter conjunctions has one conjunction action for each such rule. The parameter p
// is the rules' common position in the order of evaluation, which gives the table and the priority.
func (n *Node) DomainClause(l *List, c uint64, p policy.Place, way unit.Way, conjunctions []of.Action) {
	n.addClauseFlows(l, c, p, append(matchNetwork(hostPrefix(way.Server), true), of.SrcAddr(way.Client)), conjunctions)
}

// Remembered is a DNS answer in the form that the agent stores in a flow, so that it survives a restart. It records
// that the Pod address Client has received the address Server for the domain name Name, and may use it for Seconds.
type Remembered struct {
	unit.Way
	Name    string
	Seconds uint32
	// Tag is the result of TagOf for the sandbox and Name.
	Tag uint64
}

// TagOf returns a hash of a sandbox's name and a domain name. A stored DNS answer carries the hash (see Remembered), so
// that a later Pod with the same address does not inherit the answer.
func TagOf(sandbox, name string) uint64 {
	sum := sha256.Sum256([]byte(sandbox + " " + name))
	return binary.BigEndian.Uint64(sum[:])
}

// Remember adds a flow that only stores the DNS answer r in the switch, from where RememberedIn reads it after a
// restart of the agent. The data is in a controller action rather than a note action. After a rollback, the agent of an
// earlier release must be able to decode the flow in order to delete it.
func (n *Node) Remember(l *List, c uint64, r Remembered) {
	data := append(binary.BigEndian.AppendUint32([]byte{userdataRemembered}, r.Seconds), r.Name...)
	match := terms(of.IPFamily(r.Client.Is6()), of.SrcAddr(r.Client), of.DstAddr(r.Server), of.Metadata.Is(r.Tag))
	flow(l, c, tableAnswers, 100, match, of.Controller{Userdata: data})
}

// RememberedIn returns the answer that is stored in a flow built by Remember. It returns false for any other object.
func RememberedIn(o datapath.Object) (r Remembered, ok bool) {
	const name = 5 // the offset of the name in the data
	f, isFlow := o.(*of.Flow)
	if !isFlow || f.Table() != tableAnswers || len(f.Actions()) != 1 {
		return r, false
	}
	action, _ := f.Actions()[0].(of.Controller)
	data, m := action.Userdata, f.Match()
	if len(data) <= name || data[0] != userdataRemembered {
		return r, false
	}
	r = Remembered{Name: string(data[name:]), Seconds: binary.BigEndian.Uint32(data[1:])}
	r.Tag = m.Get(of.Metadata).Value.Lo
	r.Client, r.Server = m.Get(of.IPSrc).Value.Addr4(), m.Get(of.IPDst).Value.Addr4()
	if m.Get(of.EthType).Value.Lo == uint64(of.EthTypeIPv6) {
		r.Client, r.Server = m.Get(of.IPv6Src).Value.Addr6(), m.Get(of.IPv6Dst).Value.Addr6()
	}
	return r, true
}
