package pipeline

import (
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// The tables, in the order in which a packet meets them.
//
//	 0 Root ──arp──▶ 1 ARPGuard ──▶ 3 Neighbours ◀── 2 NDGuard ◀──nd── 0
//	   │ip
//	10 Classifier: who sent it, and may it ──▶ 20 UnSNAT ──▶ 21 Zone (ct) ──▶ 22 State
//	   20 ──▶ 23 Shortcut ──▶ 40, or back to 20: see shortcuts.go
//	   22 new ──▶ 30 PreRouting: resubmit to 31 NodePortMark, 33 ServiceLB
//	              33 ──▶ 32 Affinity (learned only) ──▶ 33   (affinity and DSR)
//	              33 ──group──▶ 35 EndpointDNAT ──▶ 40      (DSR: 35 ──▶ 36 DSR ──▶ tunnel)
//	              33 ──group──▶ 34 ServicePart ──group──▶ 35   (over 25 endpoints)
//	   22 known ─▶ 40 L3Forwarding ──▶ 41 EgressMark ──▶ 42 EgressQoS ─┐
//	                        └──▶ 43 DecTTL ──▶ 50 SNATMark ──▶ 51 SNAT ─┴─▶ 60 L2Forwarding ──▶ 61 Commit ──▶ 70 Output
//	 0 Root ──from a secondary interface of a Pod──▶ 80 Segment
//	35, 40 ──new, if policies apply──▶ 90 to 98: see policy.go
const (
	TableRoot          = 0
	TableARPGuard      = 1
	TableNDGuard       = 2
	TableNeighbours    = 3
	TableClassifier    = 10
	TableUnSNAT        = 20
	TableZone          = 21
	TableState         = 22
	tableShortcut      = 23 // see Shortcuts
	tableDSRConnection = 24 // see dsrConnections
	TablePreRouting    = 30
	TableNodePortMark  = 31
	TableAffinity      = 32 // learned flows only
	TableServiceLB     = 33
	tableServicePart   = 34 // see spread
	TableEndpointDNAT  = 35
	TableDSR           = 36
	tableDSRSearch     = 37 // see Search
	tableDSRCommit     = 38
	TableL3Forwarding  = 40
	TableEgressMark    = 41
	TableEgressQoS     = 42
	TableDecTTL        = 43
	TableSNATMark      = 50
	TableSNAT          = 51
	TableL2Forwarding  = 60
	TableCommit        = 61
	TableOutput        = 70
	TableSegment       = 80 // secondary interfaces of Pods

	tablePolicyStart   = 90
	tableEgressAdmin   = 91 // the first of six, see tableOf
	tablePolicyAllowed = 97
	tablePolicyDenied  = 98
)

var tableNames = map[uint8]string{
	TableRoot: "Root", TableARPGuard: "ARPGuard", TableNDGuard: "NDGuard",
	TableNeighbours: "Neighbours", TableClassifier: "Classifier",
	TableUnSNAT: "UnSNAT", TableZone: "Zone", TableState: "State", TablePreRouting: "PreRouting",
	TableNodePortMark: "NodePortMark", TableAffinity: "Affinity", TableServiceLB: "ServiceLB",
	tableServicePart: "ServicePart", tableShortcut: "Shortcut",
	tableDSRConnection: "DSRConnection", tableDSRSearch: "DSRSearch", tableDSRCommit: "DSRCommit",
	TableEndpointDNAT: "EndpointDNAT", TableDSR: "DSR", TableL3Forwarding: "L3Forwarding",
	TableEgressMark: "EgressMark",
	TableEgressQoS:  "EgressQoS", TableDecTTL: "DecTTL", TableSNATMark: "SNATMark", TableSNAT: "SNAT",
	TableL2Forwarding: "L2Forwarding", TableCommit: "Commit", TableOutput: "Output", TableSegment: "Segment",
	tableAnswers:     "Answers",
	tablePolicyStart: "PolicyStart", tablePolicyAllowed: "PolicyAllowed", tablePolicyDenied: "PolicyDenied",
	tableEgressAdmin: "EgressAdmin", tableEgressAdmin + 1: "EgressNetworkPolicy",
	tableEgressAdmin + 2: "EgressBaseline",
	tableEgressAdmin + 3: "IngressAdmin", tableEgressAdmin + 4: "IngressNetworkPolicy",
	tableEgressAdmin + 5: "IngressBaseline",
}

// TableName returns the name of a table, "" if it is not ours.
func TableName(t uint8) string { return tableNames[t] }

// Registers. Every range is used for one thing only.
var (
	regSource        = openflow.Reg(0).Range(0, 3)
	regDest          = openflow.Reg(0).Range(4, 7)
	regRouted        = openflow.Reg(0).Range(9, 9)   // MAC addresses are to be rewritten
	regTrackLater    = openflow.Reg(0).Range(10, 11) // see Shortcuts
	regShortcutTried = openflow.Reg(0).Range(12, 12) // tableShortcut has been searched
	regViaHost       = openflow.Reg(0).Range(13, 13) // see viaHost
	regNoEndpoint    = openflow.Reg(0).Range(14, 14) // refuse
	regStrict        = openflow.Reg(0).Range(15, 15) // see StrictSource
	regMarkInMAC     = openflow.Reg(0).Range(18, 18) // the source MAC carries a mark already
	regToPort        = openflow.Reg(0).Range(21, 21) // reg1 is where it goes
	regHandled       = openflow.Reg(0).Range(22, 22) // from the agent, which did what it can: see fragments
	regStandIn       = openflow.Reg(0).Range(23, 23) // begins a connection for fragments, and goes nowhere
	regPolicyChecked = openflow.Reg(0).Range(24, 24) // by the policies
	regLearned       = openflow.Reg(0).Range(25, 25) // the endpoint is that of a learned flow
	regDirection     = openflow.Reg(0).Range(26, 26) // in which policies have denied it
	regFirst         = openflow.Reg(0).Range(27, 27) // the first packet of its connection, see Observe
	regReported      = openflow.Reg(0).Range(28, 28) // the agent has got a copy
	regAudited       = openflow.Reg(0).Range(29, 29) // policies would have dropped it
	regReportable    = openflow.Reg(0).Range(30, 30) // see addPolicyEndFlows
	regOut           = openflow.Reg(1).All()
	regPart          = openflow.Reg(2).All() // see spread
	regEndpoint4     = openflow.Reg(3).All()
	regEndpoint6     = openflow.XXReg(3).All()
	regPort          = openflow.Reg(4).Range(0, 15)
	regLB            = openflow.Reg(4).Range(16, 18) // state of the load balancer
	regPortLB        = openflow.Reg(4).Range(0, 18)  // port and state in one match
	regNodePort      = openflow.Reg(4).Range(19, 19) // to a NodePort address
	regExternal      = openflow.Reg(4).Range(21, 21) // to a NodePort, load-balancer or external address
	regDSR           = openflow.Reg(4).Range(22, 22) // the endpoint's node is to answer the client itself
	regDSRKnown      = openflow.Reg(4).Range(23, 23) // and was picked for this connection before
	regDSRZone       = openflow.Reg(4).Range(24, 24) // the packet has passed zoneDSR
	regLookedUp      = openflow.Reg(4).Range(25, 25) // TableAffinity has been searched
	regDSRPicked     = openflow.Reg(4).Range(26, 26) // the node was picked for this packet, and is to be committed
	regSearched      = openflow.Reg(4).Range(27, 27) // no node has the connection, see Search
	regFromLocal     = openflow.Reg(4).Range(28, 28) // from a Pod of this node, or from the node
	regMark          = openflow.Reg(5).All()         // Egress mark
	regSegment       = openflow.Reg(6).All()         // see Segment
	regService       = openflow.Reg(7).All()         // the group that the endpoint was picked from
	regDeniedBy      = openflow.Reg(8).All()         // see rule.Drop
	regZero          = openflow.Reg(9)               // is never written, see PolicyClause
	regProto         = openflow.Reg(10).Range(0, 7)  // for policies
	regReleased      = openflow.Reg(10).Range(8, 15) // not 0 if the agent has held it, see Release
	regAllowedBy     = openflow.Reg(11).All()        // see ObservedRule
)

// Values of regSource and of the same bits of ct_mark.
const (
	fromTunnel  = 1
	fromGateway = 2
	fromPod     = 3
)

// Values of regDest.
const (
	toTunnel  = 1
	toGateway = 2
)

// MostLearned is how many flows TableAffinity may have: one for each client of a Service with session affinity, and one
// for each connection by direct server return that conntrack cannot remember. That is a new client every 0.2 s for the
// three hours of Kubernetes' default, and some 200 MB of memory at the most. For a client whose flow had to go, an
// endpoint is picked anew.
const MostLearned = 50_000

// Values of regLB.
const (
	lbSelect   = 1 // no endpoint yet
	lbSelected = 2 // the registers name the endpoint
	lbLearn    = 3 // picked, to be remembered
)

// Bits of ct_mark.
var (
	ctSource  = openflow.CTMark.Range(0, 3)
	ctService = openflow.CTMark.Range(4, 4) // destination was translated
	ctSNAT    = openflow.CTMark.Range(5, 5) // source is to be translated
	ctHairpin = openflow.CTMark.Range(6, 6) // leaves by the port it came from
)

// ServiceMark is the bit of ct_mark that connections to Services carry.
const ServiceMark = 0x10

// Cookie kinds: the uppermost 8 bits of a cookie say which kind of unit made the flow.
const (
	CookieHost      = unit.CookieHost
	CookieSandbox   = unit.CookieSandbox
	CookieNode      = unit.CookieNode
	CookieService   = unit.CookieService
	CookieAddress   = unit.CookieAddress // an address that several Services share
	CookieEgressIP  = unit.CookieEgressIP
	CookiePodEgress = unit.CookiePodEgress
)

// Cookie returns the cookie of flows of a unit: its kind, and the hash of its name.
func Cookie(kind uint64, name string) uint64 { return unit.Cookie(kind, name) }

// CookieOf returns the cookie that the flows of a unit have, 0 if a unit of its kind has none.
func CookieOf(name string) uint64 { return unit.CookieOf(name) }

// Meters that are not an Egress mark: of packets that go to the agent, see toAgent.
const (
	MeterRefuse   = 256     // from the host and other nodes
	meterPods     = 1 << 16 // the first of those from Pods
	metersForPods = 16      // a power of two
	meterDenied   = meterPods + metersForPods
	MeterObserved = meterDenied + 1 // copies of allowed connections, see Observe
	meterRelay    = meterPods - 1   // ICMP errors for other nodes, see RelayErrors
)

// UserdataRefuse marks packet-ins of connections that are to be refused, or to begin if they are fragments.
const UserdataRefuse = 1

// userdataDenied marks packet-ins of connections that policies deny.
const userdataDenied = 2

// userdataObserved marks the copies of allowed connections.
const userdataObserved = 3

// These mark the copies of DNS answers, the denied packets that the agent holds, and the flows that store answers.
const (
	userdataAnswer = 4 + iota
	userdataHeld
	userdataRemembered
)

// TablePolicyDenied is the table that reports and drops what policies deny.
const TablePolicyDenied = tablePolicyDenied
