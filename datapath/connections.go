package datapath

import (
	"fmt"
	"net/netip"
)

// Connections is an object that says where connections may lead which have no end that conntrack could see: those of
// UDP, SCTP and ICMP. No node holds such an object. It is there as long as no entry of conntrack contradicts it: to put
// it is to flush the entries that do.
type Connections interface {
	Object
	// Zone is the zone of conntrack that it is about, 0 that of the kernel.
	Zone() uint16
	// MadeByFlows reports whether flows alone decide which entries are made. What contradicts it is then flushed as soon
	// as the flows are on the switch, and does not wait for what is removed from the host.
	MadeByFlows() bool
	// Outdated selects what must be flushed when it takes the place of old, for which the same entries were made
	// before. If old is nil nothing was said of them.
	Outdated(old Object) []Tuple
	// Ended selects what must be flushed when nothing takes its place.
	Ended() []Tuple
	// Allows reports whether an entry that it is about may stay.
	Allows(e ConntrackEntry) bool
}

// DestinationKey is the key of the object that is about the connections to an address and port.
func DestinationKey(zone uint16, e ConntrackEntry) Key {
	return Key{KindConntrack, fmt.Sprintf("zone=%d proto=%d to=%s", zone, e.Proto, e.OrigDst)}
}

// RestKey is the key of the object that is about the connections of a zone which no other object is about.
func RestKey(zone uint16) Key { return Key{KindConntrack, fmt.Sprintf("zone=%d", zone)} }

// SourceKey is the key of the object that is about the connections of a Pod's address in the kernel.
func SourceKey(from netip.Addr) Key { return Key{KindConntrack, "from=" + from.String()} }

// Outdated returns what is to be flushed for ops of Connections, less what can only be told by the entries that there
// are.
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

// Contradicting returns what is to be flushed for the ops of Connections that are Unread, by the entries that there
// are. Wanted tells what is wanted for a key: it is the object of the Store.
func Contradicting(ops []Op, entries []ConntrackEntry, wanted func(Key) Object) (tuples []Tuple) {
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
			continue // its ends see for themselves that it leads nowhere
		}
		t := Tuple{Zone: e.Zone, Proto: e.Proto, Frontend: e.OrigDst, Backend: e.ReplySrc}
		to := DestinationKey(e.Zone, e)
		if wanted(to) == nil {
			to = RestKey(e.Zone)
		}
		narrow := t
		withoutSource := e
		withoutSource.OrigSrc = (netip.AddrPort{})
		if unread[to] != nil && unread[to].Allows(withoutSource) {
			narrow.Source = e.OrigSrc.Addr() // only its source can be wrong
		}
		selectIfStale(unread[to], e, narrow)
		if e.Zone == 0 {
			t.Source = e.OrigSrc.Addr()
			selectIfStale(unread[SourceKey(t.Source)], e, t)
		}
	}
	return tuples
}
