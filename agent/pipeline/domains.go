package pipeline

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/agent/internal/dns"
	policy "towtank/agent/internal/rule"
	"towtank/datapath"
	of "towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// Rules with domain names allow the addresses that a Pod has received from a trusted resolver. The answer itself never
// waits for the agent, so the Pod's first packet may be faster than the flow that allows it:
//
//	answer ──▶ 61 Commit ──▶ Pod ──▶ first packet ──▶ 91 to 93 ──denied──▶ 98 PolicyDenied
//	               │ copy                                  ▲                    │
//	               ▼                                       │                    ▼
//	             agent ──▶ clause for the Pod and address ─┘        agent holds it, and sends it again
//
// The agent sends every held packet again. If policies still deny it, the switch reports it like any other.

// Resolver is an address whose answers are trusted.
type Resolver struct {
	Address netip.Addr
	// Proto is TCP or UDP.
	Proto uint8
	// Service is the namespace/name for a ClusterIP. Any other address is not trusted if a Service has taken the
	// connection, because a tenant can give a Service any external IP.
	Service string
	// PortName is the name of the Service's port.
	PortName string
	// Ports are the ports of its endpoints.
	Ports []uint16
}

// tableAnswers is visited by no packet. Its flows store what the agent has learned from DNS, for the next agent.
const tableAnswers = 99

// Each subject has a meter for its answers and one for its denied packets, by the number of its port.
const (
	meterAnswers  = MeterObserved + 1 // of all other Pods, while the node is observed
	meterSubjects = meterPods + 256
)

// IsHoldMeter reports whether a meter limits the denied packets that one Pod sends to the agent.
func IsHoldMeter(id uint32) bool { return id >= meterSubjects && id%2 == 1 }

// The limits of a Pod's denied packets, which it can send all at once, leave room in the queue of 1,024 that all
// packet-ins share. Those of the answers for Pods without rules are the same, because such answers are only shown.
const heldPerSecond, heldBurst = 1000, 400

// meteredPacketIn adds a meter.
func meteredPacketIn(l *List, meter uint32, userdata byte, perSecond, burst uint32) of.Controller {
	m, err := of.NewMeter(of.Meter{ID: meter, PktPS: true, Burst: true, Rate: perSecond, BurstSize: burst})
	Add(l, m, err)
	return of.Controller{Userdata: []byte{userdata}, MeterID: meter}
}

// matchReplies matches the replies of a resolver, on connections that a Pod of this node has opened.
func (r Resolver) matchReplies(more ...of.Term) []of.Term {
	match := terms(of.IPFamily(r.Address.Is6()), of.CTStateText("-rel+rpl+trk"), ctSource.Is(fromPod),
		of.SrcAddr(r.Address))
	if r.Service == "" {
		match = append(match, ctService.Is(0))
	}
	return append(match, more...)
}

func (r Resolver) matchDNSReplies(more ...of.Term) []of.Term {
	return append(r.matchReplies(of.L4(r.Address.Is6(), r.Proto), of.SrcPort(r.Proto, dns.Port)), more...)
}

var anyFragment = of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny))

// copyAnswers adds the flows that copy those replies to the agent.
func copyAnswers(l *List, c uint64, r Resolver, toAgent of.Action, to netip.Addr) {
	flow(l, c, TableCommit, 241, r.matchDNSReplies(of.DstAddr(to)), toAgent, of.Goto(TableOutput))
	if r.Proto == of.ProtoUDP { // no match sees the ports of a fragment, so the agent checks them
		flow(l, c, TableCommit, 241, r.matchReplies(of.DstAddr(to), anyFragment), toAgent, of.Goto(TableOutput))
	}
}

// saveSender returns the actions of table 21 that also save the source of a packet, before conntrack translates it.
// They use the registers of the endpoint, which a reply does not need.
func saveSender(v6 bool, port uint16) []of.Action {
	source := of.IPSrc
	if v6 {
		source = of.IPv6Src
	}
	return []of.Action{of.Move(source.All(), regDestination(v6).All()), regPort.Set(uint64(port)),
		of.CT{Zone: zoneMain(v6), NAT: of.StoredNAT(), Table: of.ToTable(TableState)}}
}

// saveResolverEndpoints adds the flows by which the agent learns which endpoint of a resolver has sent a packet.
func saveResolverEndpoints(l *List, c uint64, r Resolver, priority uint16, more ...of.Term) {
	v6 := r.Address.Is6()
	for _, port := range r.Ports {
		match := append(terms(of.L4(v6, r.Proto), of.SrcPort(r.Proto, port)), more...)
		flow(l, c, TableZone, priority, match, saveSender(v6, port)...)
	}
}

// DomainSubject adds the flows and meters for a sandbox to which a rule with domain names applies.
func (n *Node) DomainSubject(l *List, c uint64, ofport uint32, ips []netip.Prefix, resolvers []Resolver) {
	replies := uint32(n.Cfg.DomainReplies()) // no match can tell the empty ones, of which a search path causes many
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

// AllAnswers adds the flows that copy the answers for all Pods, so that records of their connections can show names.
// Such an answer counts if a rule applies later. So segments and fragments are left out: only the flows of
// DomainSubject keep a Pod from forging an answer with them.
func (n *Node) AllAnswers(l *List, c uint64, resolvers []Resolver) {
	answer := meteredPacketIn(l, meterAnswers, userdataAnswer, heldPerSecond, heldBurst)
	for _, r := range resolvers {
		if r.Proto == of.ProtoUDP {
			saveResolverEndpoints(l, c, r, 205)
			flow(l, c, TableCommit, 240, r.matchDNSReplies(), answer, of.Goto(TableOutput))
		}
	}
}

// Release is how the agent sends a held packet again. The generation has to change whenever an address has been
// allowed: the datapath may still have cached the denial of an earlier packet with the same registers.
func Release(generation uint64) []of.Action {
	return []of.Action{regReleased.Set(1 + generation%255), of.Resubmit(TableRoot)}
}

// IsAnswer reports whether a packet-in with this userdata is the copy of a packet from a resolver.
func IsAnswer(userdata []byte) bool { return len(userdata) > 0 && userdata[0] == userdataAnswer }

// Answer is such a packet.
type Answer struct {
	dns.Packet
	Route Route
}

// AnswerIn returns the packet in such a packet-in, with a copy of its data. It returns false if that is not IP.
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

// EndpointIn returns the endpoint to which a flow of a Service translates. It is invalid for any other object.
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

// IsHeld reports whether a packet-in with this userdata is a denied packet that the agent has to send again.
func IsHeld(userdata []byte) bool { return len(userdata) > 0 && userdata[0] == userdataHeld }

// DomainClause adds the flow by which a connection from a Pod to an address is a peer of rules.
func (n *Node) DomainClause(l *List, c uint64, p policy.Place, way unit.Way, rules []of.Action) {
	n.addClauseFlows(l, c, p, append(matchNetwork(hostPrefix(way.Server), true), of.SrcAddr(way.Client)), rules)
}

// Remembered says that a Pod has received an address for a name, and may use it for so long.
type Remembered struct {
	unit.Way
	Name    string
	Seconds uint32
	// Tag is TagOf the sandbox and the name.
	Tag uint64
}

// TagOf returns a hash that ties a name to a sandbox, so that a later Pod with the same address inherits nothing.
func TagOf(sandbox, name string) uint64 {
	sum := sha256.Sum256([]byte(sandbox + " " + name))
	return binary.BigEndian.Uint64(sum[:])
}

// Remember adds the flow that stores an answer. The data is in a controller action, and not in a note, because released
// agents have to decode the flow in order to delete it after a rollback.
func (n *Node) Remember(l *List, c uint64, r Remembered) {
	data := append(binary.BigEndian.AppendUint32([]byte{userdataRemembered}, r.Seconds), r.Name...)
	match := terms(of.IPFamily(r.Client.Is6()), of.SrcAddr(r.Client), of.DstAddr(r.Server), of.Metadata.Is(r.Tag))
	flow(l, c, tableAnswers, 100, match, of.Controller{Userdata: data})
}

// RememberedIn returns what a flow of Remember has stored. It returns false for any other object.
func RememberedIn(o datapath.Object) (r Remembered, ok bool) {
	const name = 5 // its offset in the data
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
