package datapath

import (
	"fmt"
	"net/netip"
)

// Connections is an Object that declares which conntrack entries are valid. It mainly serves UDP, SCTP and ICMP, for
// which conntrack cannot see the end of a connection. Some implementations also flush TCP entries.
//
// The object is not stored on the node (see IsEffect). To install the object, the agent flushes the conntrack entries
// that the object makes invalid.
type Connections interface {
	Object
	// Zone returns the conntrack zone that the object covers. Zone 0 is the host's.
	Zone() uint16
	// MadeByFlows reports whether OpenFlow flows alone decide which entries are created. If so, stale entries are
	// flushed as soon as the flows are on the switch, without waiting for the removal of host objects.
	MadeByFlows() bool
	// Outdated returns the tuples to flush when this object replaces oldVersion, an object with the same key. If there
	// was no previous version, oldVersion is nil.
	Outdated(oldVersion Object) []Tuple
	// Ended returns the tuples to flush when the object is deleted.
	Ended() []Tuple
	// Allows reports whether e, an entry that the object covers, may stay in conntrack.
	Allows(e ConntrackEntry) bool
}

// DestinationKey returns the key of the Connections object for one destination in a conntrack zone. The destination is
// the protocol and the original destination address and port of the entry e.
func DestinationKey(zone uint16, e ConntrackEntry) Key {
	return Key{KindConntrack, fmt.Sprintf("zone=%d proto=%d to=%s", zone, e.Proto, e.OrigDst)}
}

// RestKey returns the key of the catch-all Connections object of a conntrack zone. That object covers all destinations
// that have no Connections object of their own.
func RestKey(zone uint16) Key { return Key{KindConntrack, fmt.Sprintf("zone=%d", zone)} }

// SourceKey returns the key of the Connections object for one Pod address. That object covers the host's conntrack
// entries whose original source is podAddr.
func SourceKey(podAddr netip.Addr) Key { return Key{KindConntrack, "from=" + podAddr.String()} }

// Outdated returns the tuples that select the conntrack entries to flush when the given ops are applied. The caller
// must pass only ops that change a Connections object. Outdated only compares each op's old and new version. Use
// Contradicting for the stale entries that only a conntrack dump can reveal.
func Outdated(ops []Op) (tuples []Tuple) {
	for _, op := range ops {
		switch {
		case op.Delete():
			tuples = append(tuples, op.Old.(Connections).Ended()...)
		case !op.Unread || op.Old != nil:
			tuples = append(tuples, op.New.(Connections).Outdated(op.Old)...)
		}
	}
	return tuples
}

const protoTCP = 6

// Contradicting returns the tuples that flush the stale entries among the given conntrack entries. It checks the
// entries against the Connections objects that the ops install, and ignores ops without Op.Unread. An entry is stale if
// such an object covers the entry and does not allow it. TCP entries are never stale.
//
// Up to two objects cover an entry:
//
//   - The object for the entry's destination (DestinationKey). If desiredObject returns nil for that key, the zone's
//     catch-all object (RestKey) is used instead.
//   - In zone 0, the object for the entry's source address (SourceKey).
//
// The function desiredObject must return the object that the agent wants for a key, or nil if there is none.
func Contradicting(ops []Op, entries []ConntrackEntry, desiredObject func(Key) Object) (tuples []Tuple) {
	unread := map[Key]Connections{}
	for _, op := range ops {
		if op.Unread && !op.Delete() {
			unread[op.Key()] = op.New.(Connections)
		}
	}
	selected := map[Tuple]bool{}
	selectIfStale := func(c Connections, e ConntrackEntry, t Tuple) {
		if c != nil && !c.Allows(e) && !selected[t] {
			selected[t] = true
			tuples = append(tuples, t)
		}
	}
	for _, e := range entries {
		if e.Proto == protoTCP {
			continue // the endpoints of a TCP connection detect by themselves that it is broken
		}
		t := Tuple{Zone: e.Zone, Proto: e.Proto, Frontend: e.OrigDst, Backend: e.ReplySrc}
		to := DestinationKey(e.Zone, e)
		if desiredObject(to) == nil {
			to = RestKey(e.Zone)
		}
		narrow := t
		withoutSource := e
		withoutSource.OrigSrc = (netip.AddrPort{})
		if unread[to] != nil && unread[to].Allows(withoutSource) {
			narrow.Source = e.OrigSrc.Addr() // the backend is valid, so flush only this client
		}
		selectIfStale(unread[to], e, narrow)
		if e.Zone == 0 {
			t.Source = e.OrigSrc.Addr()
			selectIfStale(unread[SourceKey(t.Source)], e, t)
		}
	}
	return tuples
}
