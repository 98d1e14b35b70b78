package datapath

import (
	"fmt"
	"maps"
	"slices"
)

// Kind is the type of a datapath object, such as flow or route. The declarations of KindLink and the other Kind
// variables define the properties of each kind.
type Kind string

// The kinds of objects. Each line gives the stage that puts (creates or updates) such an object, the stage that deletes
// it, and the class of its writes. Within a stage, objects are put in the order of these lines, and deleted in the
// reverse order.
//
// Flow, group and meter texts are in ovs-ofctl syntax, host texts in the syntax of ip, ipset, iptables-save and sysctl.
var (
	KindLink      = registerKind("link", StageHostAdd, StageHostDelete, ClassLink)       // network device
	KindSysctl    = registerKind("sysctl", StageHostAdd, StageHostDelete, ClassSysctl)   // net.* setting
	KindAddress   = registerKind("address", StageHostAdd, StageHostDelete, ClassAddress) // IP address on a link
	KindNeighbour = registerKind("neigh", StageHostAdd, StageHostDelete, ClassRoute)     // permanent neighbour entry

	// A WireGuard peer is put before its allowed IPs, and they are put before the routes to them.
	KindWireGuardPeer = registerKind("wgpeer", StageHostAdd, StageHostDelete, ClassRoute)
	KindAllowedIP     = registerKind("allowedip", StageHostAdd, StageHostDelete, ClassRoute)

	KindRoute      = registerKind("route", StageHostAdd, StageHostDelete, ClassRoute)       // route
	KindRule       = registerKind("rule", StageHostAdd, StageHostDelete, ClassRoute)        // policy routing rule
	KindIPSet      = registerKind("ipset", StageHostAdd, StageHostDelete, ClassIPSet)       // ipset
	KindIPSetEntry = registerKind("setentry", StageHostAdd, StageHostDelete, ClassIPSet)    // member of an ipset
	KindIPTables   = registerKind("iptables", StageHostAdd, StageHostDelete, ClassIPTables) // iptables rule or chain
	KindHealth     = registerKind("health", StageHostAdd, StageHostDelete, ClassHealth)     // Service health check
	KindLeftover   = registerKind("leftover", StageHostAdd, StageHostDelete, ClassIPTables) // host state from Antrea

	KindPort      = registerKind("port", StagePortAdd, StagePortDelete, ClassPorts)     // OVSDB Port and Interface
	KindMeter     = registerKind("meter", StageMeterAdd, StageMeterDelete, ClassMeters) // OpenFlow meter
	KindGroup     = registerKind("group", StageBundle, StageBundle, ClassSwitch)        // OpenFlow group
	KindFlow      = registerKind("flow", StageBundle, StageBundle, ClassSwitch)         // OpenFlow flow
	KindRound     = registerKind("round", StageBundle, StageBundle, ClassSwitch)        // flows that Antrea left
	KindConntrack = registerKind("conntrack", StageEffects, StageEffects, ClassFlush)   // see Connections

	KindAnnouncement    = registerKind("announce", StageEffects, StageEffects, ClassAnnounce) // gratuitous ARP
	KindTunnelNeighbour = registerKind("resolve", StageEffects, StageEffects, ClassResolve)   // MAC of a tunnel peer
)

// kindInfo holds the properties of a Kind.
type kindInfo struct {
	kind        Kind
	put, delete Stage
	class       Class
	rank        int // position in the table of kinds, from 1
}

var kinds = map[Kind]kindInfo{}

// registerKind records the properties of a kind and returns its name. Objects of the kind are created or updated in
// putStage, and deleted in deleteStage. The order of the calls determines Rank. Only the declarations of the Kind
// variables call registerKind.
func registerKind(name Kind, putStage, deleteStage Stage, class Class) Kind {
	kinds[name] = kindInfo{kind: name, put: putStage, delete: deleteStage, class: class, rank: len(kinds) + 1}
	return name
}

// info returns the properties of k. It panics if k is not registered, which is a programming error.
func (k Kind) info() kindInfo {
	i, ok := kinds[k]
	if !ok {
		panic(fmt.Sprintf("datapath: there is no kind %q", string(k)))
	}
	return i
}

// Kinds returns all kinds, sorted by Rank.
func Kinds() []Kind {
	return slices.SortedFunc(maps.Keys(kinds), func(a, b Kind) int { return Rank(a) - Rank(b) })
}

// StageOf returns the Stage in which objects of kind k are created or updated. If isDelete is true, it returns the
// Stage in which they are deleted.
func StageOf(k Kind, isDelete bool) Stage {
	if isDelete {
		return k.info().delete
	}
	return k.info().put
}

// Rank returns the position of kind k in the order of writes. Within one Stage, objects are created or updated in
// ascending order of rank, and deleted in descending order.
func Rank(k Kind) int { return k.info().rank }

// ClassOf returns the Class of the writes for objects of kind k.
func ClassOf(k Kind) Class { return k.info().class }

// OnSwitch reports whether objects of the kind are written to the Switch.
func OnSwitch(k Kind) bool { s := k.info().put; return StagePortAdd <= s && s <= StageBundle }

// OnHost reports whether objects of the kind are written to the Host.
func OnHost(k Kind) bool { return k.info().put == StageHostAdd }

// IsEffect reports whether objects of kind k are effects. An effect is not stored on the node. It is installed by an
// action, such as a conntrack flush or a gratuitous ARP. Store.Realised does not wait for effects.
func IsEffect(k Kind) bool { return k.info().put == StageEffects }
