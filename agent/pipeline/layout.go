package pipeline

import (
	"towtank/agent/unit"
	"towtank/datapath/openflow"
)

// The OpenFlow tables. The diagram shows the main paths of a packet through them.
//
//	 0 Root ──arp──▶ 1 ARPGuard ──▶ 3 Neighbours ◀── 2 NDGuard ◀──nd── 0
//	   │ip
//	10 Classifier: source and spoof check ──▶ 20 UnSNAT ──▶ 21 Zone (ct) ──▶ 22 State
//	   20 ──▶ 23 Shortcut ──▶ 40, or back to 20: see shortcuts.go
//	   22 new ──▶ 30 PreRouting: resubmit to 31 NodePortMark, 33 ServiceLB
//	              33 ──▶ 32 Affinity (learned only) ──▶ 33   (affinity and DSR)
//	              33 ──group──▶ 35 EndpointDNAT ──▶ 40      (DSR: 35 ──▶ 36 DSR ──▶ tunnel)
//	              33 ──group──▶ 34 ServicePart ──group──▶ 35   (over 25 endpoints)
//	   22 known ─▶ 40 L3Forwarding ──▶ 41 EgressMark ──▶ 42 EgressQoS ─┐
//	                        └──▶ 43 DecTTL ──▶ 50 SNATMark ──▶ 51 SNAT ─┴─▶ 60 L2Forwarding
//	   60 ──▶ 61 Commit ──▶ 70 Output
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
	tableDSRConnection = 24 // see addDSRConntrackFlows
	TablePreRouting    = 30
	TableNodePortMark  = 31
	TableAffinity      = 32 // learned flows only
	TableServiceLB     = 33
	tableServicePart   = 34 // see addWeightedGroup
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
	tableEgressAdmin   = 91 // the first of six tier tables, see tableOf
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

// TableName returns the name of OpenFlow table t, or "" if the pipeline has no such table.
func TableName(t uint8) string { return tableNames[t] }

// The registers in which flows keep the state of a packet.
var (
	// regSource is where the packet entered the bridge: fromTunnel, fromGateway or fromPod.
	regSource = openflow.Reg(0).Range(0, 3)
	// regDest is where the packet is going: toTunnel, toGateway, or 0 for a local Pod.
	regDest          = openflow.Reg(0).Range(4, 7)
	regRouted        = openflow.Reg(0).Range(9, 9)   // the MAC addresses must be rewritten
	regTrackLater    = openflow.Reg(0).Range(10, 11) // conntrack work left for TableCommit, see Shortcuts
	regShortcutTried = openflow.Reg(0).Range(12, 12) // tableShortcut has been searched
	regViaHost       = openflow.Reg(0).Range(13, 13) // the client needs the gateway's address, see addViaHostFlow
	regNoEndpoint    = openflow.Reg(0).Range(14, 14) // no endpoint was found; the packet goes to the agent
	regStrict        = openflow.Reg(0).Range(15, 15) // from a Pod marked by StrictSource
	regMarkInMAC     = openflow.Reg(0).Range(18, 18) // the source MAC address already carries an Egress mark
	regToPort        = openflow.Reg(0).Range(21, 21) // regOut has the output port
	regHandled       = openflow.Reg(0).Range(22, 22) // the agent has re-injected the packet, see fragments.go
	regStandIn       = openflow.Reg(0).Range(23, 23) // only creates a conntrack entry for fragments; is never output
	regPolicyChecked = openflow.Reg(0).Range(24, 24) // the packet has been sent through the policy tables
	regLearned       = openflow.Reg(0).Range(25, 25) // the endpoint comes from a learned flow
	regDirection     = openflow.Reg(0).Range(26, 26) // the direction in which policies denied the packet
	regFirst         = openflow.Reg(0).Range(27, 27) // the first packet of its connection, see Observe
	regReported      = openflow.Reg(0).Range(28, 28) // a copy has been sent to the agent
	regAudited       = openflow.Reg(0).Range(29, 29) // audit mode: policies would have dropped the packet
	regReportable    = openflow.Reg(0).Range(30, 30) // prepared for a report of the denial, see addPolicyEndFlows
	regOut           = openflow.Reg(1).All()
	regPart          = openflow.Reg(2).All() // index of a subgroup (addWeightedGroup), or of a flow of RelayErrors
	regEndpoint4     = openflow.Reg(3).All()
	regEndpoint6     = openflow.XXReg(3).All()
	regPort          = openflow.Reg(4).Range(0, 15)
	regLB            = openflow.Reg(4).Range(16, 18) // state of the load balancer
	regPortLB        = openflow.Reg(4).Range(0, 18)  // regPort and regLB in one match
	regNodePort      = openflow.Reg(4).Range(19, 19) // to a NodePort address
	regExternal      = openflow.Reg(4).Range(21, 21) // to a NodePort, load-balancer or external address
	regDSR           = openflow.Reg(4).Range(22, 22) // the endpoint's node replies to the client, see dsr.go
	regDSRKnown      = openflow.Reg(4).Range(23, 23) // that node has already been chosen for this connection
	regDSRZone       = openflow.Reg(4).Range(24, 24) // the packet has passed through zoneDSR
	regLookedUp      = openflow.Reg(4).Range(25, 25) // TableAffinity has been searched
	regDSRPicked     = openflow.Reg(4).Range(26, 26) // the node was chosen for this packet, and must be committed
	regSearched      = openflow.Reg(4).Range(27, 27) // the search has found no node with the connection, see Search
	regFromLocal     = openflow.Reg(4).Range(28, 28) // from a Pod of this node, or from the node itself
	regMark          = openflow.Reg(5).All()         // Egress mark
	regSegment       = openflow.Reg(6).All()         // the segment of a secondary interface, see Segment.id
	regService       = openflow.Reg(7).All()         // the group that the endpoint was picked from
	regDeniedBy      = openflow.Reg(8).All()         // the reason for a denial, as in rule.Drop.By
	regZero          = openflow.Reg(9)               // is never written, see addClauseFlows
	regProto         = openflow.Reg(10).Range(0, 7)  // the IP protocol, for policies
	regReleased      = openflow.Reg(10).Range(8, 15) // not 0 if the agent has held the packet, see Release
	regAllowedBy     = openflow.Reg(11).All()        // the rule that allowed the packet, see ObservedRule
)

// Values of the register regSource, and of ctSource in ct_mark. They record where a packet entered the bridge.
const (
	fromTunnel  = 1
	fromGateway = 2
	fromPod     = 3
)

// Values of the register regDest, which records where a packet leaves the bridge. The value 0 means a local Pod.
const (
	toTunnel  = 1
	toGateway = 2
)

// MostLearned is the maximum number of learned flows in TableAffinity. The table has a flow for each client of a
// Service with session affinity, and for each direct server return connection that is not recorded in conntrack.
//
// With Kubernetes' default affinity of three hours, the table fills up if a new client arrives every 0.22 s. A full
// table needs about 200 MB of memory. If the switch evicts a client's flow, the client's next connection picks an
// endpoint again.
const MostLearned = 50_000

// Values of the register regLB, which tracks the load balancing of a packet to a Service.
const (
	lbSelect   = 1 // no endpoint has been picked yet
	lbSelected = 2 // the registers hold the endpoint
	lbLearn    = 3 // an endpoint has been picked, and must be stored in a learned flow
)

// The bits of ct_mark in which flows keep the state of a connection.
var (
	ctSource  = openflow.CTMark.Range(0, 3)
	ctService = openflow.CTMark.Range(4, 4) // destination was translated
	ctSNAT    = openflow.CTMark.Range(5, 5) // the source needs translation in the SNAT zone
	ctHairpin = openflow.CTMark.Range(6, 6) // the connection leaves by the port on which it arrived
)

// ServiceMark is the bit of ct_mark that connections to Services carry.
const ServiceMark = 0x10

// Cookie kinds. The top 8 bits of a flow's cookie identify the kind of unit that rendered the flow.
const (
	CookieHost      = unit.CookieHost
	CookieSandbox   = unit.CookieSandbox
	CookieNode      = unit.CookieNode
	CookieService   = unit.CookieService
	CookieAddress   = unit.CookieAddress // an address that several Services share
	CookieEgressIP  = unit.CookieEgressIP
	CookiePodEgress = unit.CookiePodEgress
)

// Cookie returns the cookie for the flows of a unit. It combines the cookie kind with a hash of the unit's name.
func Cookie(kind uint64, name string) uint64 { return unit.Cookie(kind, name) }

// CookieOf returns the OpenFlow cookie for the flows of a unit of the agent's work, such as a Service port. The unit's
// name has the form KIND/KEY. The result is 0 if units of that kind have no flows.
func CookieOf(name string) uint64 { return unit.CookieOf(name) }

// The IDs of the meters that limit packet-ins and relayed ICMP errors. The meters of Egress IPs have IDs that derive
// from their marks (see meterOf).
const (
	MeterRefuse   = 256     // packets to refuse, from the host and other nodes
	meterPods     = 1 << 16 // the first meter for packets to refuse from Pods
	metersForPods = 16      // the number of these meters, a power of two
	meterDenied   = meterPods + metersForPods
	MeterObserved = meterDenied + 1 // copies of allowed connections, see Observe
	meterRelay    = meterPods - 1   // ICMP errors for other nodes, see RelayErrors
)

// UserdataRefuse is the userdata of a packet-in for which no Service endpoint was found. The agent refuses the
// connection. A fragment may have missed its Service only because flows cannot match its ports, so the agent tries to
// open its connection instead (see BeginConnection).
const UserdataRefuse = 1

// userdataDenied marks packet-ins of connections that policies deny.
const userdataDenied = 2

// userdataObserved marks the packet-ins that copy the first packet of a forwarded connection.
const userdataObserved = 3

// Further values for the first byte of a controller action's userdata.
//
//   - userdataAnswer marks a packet-in with a DNS answer.
//   - userdataHeld marks a packet-in with a denied packet that the agent delays, in case a DNS answer allows it.
//   - userdataRemembered marks a flow that stores a DNS answer across a restart of the agent.
const (
	userdataAnswer = 4 + iota
	userdataHeld
	userdataRemembered
)

// TablePolicyDenied is the table that reports and drops the packets that policies deny.
const TablePolicyDenied = tablePolicyDenied
