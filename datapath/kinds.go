package datapath

import (
	"fmt"
	"maps"
	"slices"
)

// Kind names a sort of object. All that is decided by the kind of an object is in its line below.
type Kind string

// The kinds of objects: the stages in which one is put (made or changed) and deleted, and the class that its writes
// belong to. Within a stage objects are put in the order of these lines, and deleted in the opposite one.
//
// Flow, group and meter texts are in ovs-ofctl syntax, host texts in the syntax of ip, ipset, iptables-save and sysctl.
var (
	KindLink      = registerKind("link", StageHostAdd, StageHostDelete, ClassLink)       // network device
	KindSysctl    = registerKind("sysctl", StageHostAdd, StageHostDelete, ClassSysctl)   // net.* setting
	KindAddress   = registerKind("address", StageHostAdd, StageHostDelete, ClassAddress) // IP address on a link
	KindNeighbour = registerKind("neigh", StageHostAdd, StageHostDelete, ClassRoute)     // permanent neighbour entry

	// A peer comes before its addresses, and those before the routes that lead packets to them.
	KindWireGuardPeer = registerKind("wgpeer", StageHostAdd, StageHostDelete, ClassRoute)
	KindAllowedIP     = registerKind("allowedip", StageHostAdd, StageHostDelete, ClassRoute)

	KindRoute      = registerKind("route", StageHostAdd, StageHostDelete, ClassRoute)       // route
	KindRule       = registerKind("rule", StageHostAdd, StageHostDelete, ClassRoute)        // policy routing rule
	KindIPSet      = registerKind("ipset", StageHostAdd, StageHostDelete, ClassIPSet)       // ipset
	KindIPSetEntry = registerKind("setentry", StageHostAdd, StageHostDelete, ClassIPSet)    // member of an ipset
	KindIPTables   = registerKind("iptables", StageHostAdd, StageHostDelete, ClassIPTables) // one iptables or ip6tables rule
	KindHealth     = registerKind("health", StageHostAdd, StageHostDelete, ClassHealth)     // health check listener of a Service
	KindLeftover   = registerKind("leftover", StageHostAdd, StageHostDelete, ClassIPTables) // what Antrea left on the host
	KindPort       = registerKind("port", StagePortAdd, StagePortDelete, ClassPorts)        // a row of OVSDB's Port and Interface
	KindMeter      = registerKind("meter", StageMeterAdd, StageMeterDelete, ClassMeters)    // OpenFlow meter
	KindGroup      = registerKind("group", StageBundle, StageBundle, ClassSwitch)           // OpenFlow group
	KindFlow       = registerKind("flow", StageBundle, StageBundle, ClassSwitch)            // OpenFlow flow
	KindRound      = registerKind("round", StageBundle, StageBundle, ClassSwitch)           // flows that Antrea left
	KindConntrack  = registerKind("conntrack", StageEffects, StageEffects, ClassFlush)      // where connections may lead

	KindAnnouncement    = registerKind("announce", StageEffects, StageEffects, ClassAnnounce) // gratuitous ARP
	KindTunnelNeighbour = registerKind("resolve", StageEffects, StageEffects, ClassResolve)   // MAC of a tunnel's far end
)

// kindInfo is the line of a kind.
type kindInfo struct {
	kind        Kind
	put, delete Stage
	class       Class
	rank        int // the number of the line, from 1
}

var kinds = map[Kind]kindInfo{}

// registerKind adds a line; it is only called above.
func registerKind(name Kind, put, del Stage, class Class) Kind {
	kinds[name] = kindInfo{kind: name, put: put, delete: del, class: class, rank: len(kinds) + 1}
	return name
}

// info returns the line of a kind. A kind without one is a mistake in the program: there is no default to guess.
func (k Kind) info() kindInfo {
	i, ok := kinds[k]
	if !ok {
		panic(fmt.Sprintf("datapath: there is no kind %q", string(k)))
	}
	return i
}

// Kinds returns all kinds by their rank.
func Kinds() []Kind {
	return slices.SortedFunc(maps.Keys(kinds), func(a, b Kind) int { return Rank(a) - Rank(b) })
}

// StageOf returns the stage in which an object of the kind is put (made or changed) or deleted.
func StageOf(k Kind, del bool) Stage {
	if del {
		return k.info().delete
	}
	return k.info().put
}

// Rank orders kinds inside a stage: an object is put after those of a lower rank and deleted before them.
func Rank(k Kind) int { return k.info().rank }

// ClassOf returns the class of writes of objects of a kind.
func ClassOf(k Kind) Class { return k.info().class }

// OnSwitch reports whether objects of the kind are written to the Switch.
func OnSwitch(k Kind) bool { s := k.info().put; return StagePortAdd <= s && s <= StageBundle }

// OnHost reports whether objects of the kind are written to the Host.
func OnHost(k Kind) bool { return k.info().put == StageHostAdd }

// IsEffect reports whether objects of the kind say what must follow from the others, as Connections do. No node holds
// them, and a unit is realised without them.
func IsEffect(k Kind) bool { return k.info().put == StageEffects }
