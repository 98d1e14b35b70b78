package sim

import (
	"maps"
	"net/netip"
	"time"

	"towtank/sim/packet"
)

const (
	// tunnelIdle is how long OVS keeps a tunnel neighbour that is not used (tnl-neigh-cache.c).
	tunnelIdle = 15 * time.Minute
	// flowIdle is how long the datapath keeps a cached flow that no packet matches (other_config:max-idle).
	flowIdle = 10 * time.Second
)

// tunnelNeighbours is the userspace datapath's own table of MAC addresses, which is independent of the kernel's. It
// learns from ARP replies, gratuitous ARP, neighbour advertisements and tunnel packets. Only ovs-vswitchd learns, so a
// frame that matches a cached flow teaches it nothing. It never checks an entry that is in use.
type tunnelNeighbours struct {
	now     func() time.Time
	entries undoableMap[netip.Addr, tunnelNeighbour]
	flows   undoableMap[uplinkFlow, time.Time] // when each cached flow last matched
	sweepAt int
}

type tunnelNeighbour struct {
	mac           packet.MAC
	learned, used time.Time
}

// uplinkFlow has the fields that a cached flow matches. For a tunnel packet, they do not include the source address.
type uplinkFlow struct {
	from     packet.MAC
	src, dst netip.Addr
}

// lookup returns the MAC address of a neighbour, and keeps its entry alive.
func (t *tunnelNeighbours) lookup(a netip.Addr) (packet.MAC, bool) {
	e, known := t.entries.values[a]
	if !known || t.now().Sub(e.used) > tunnelIdle {
		return packet.MAC{}, false
	}
	e.used = t.now()
	t.entries.set(a, e)
	return e.mac, true
}

// set stores a MAC address, as ovs-appctl tnl/neigh/set does.
func (t *tunnelNeighbours) set(a netip.Addr, mac packet.MAC) {
	e := t.entries.values[a]
	e.used = t.now()
	if e.mac != mac {
		e.mac, e.learned = mac, t.now()
	}
	t.entries.set(a, e)
}

// age returns for how long an address has had a MAC address in the table, or 0 if it has another one.
func (t *tunnelNeighbours) age(a netip.Addr, mac packet.MAC) time.Duration {
	if e := t.entries.values[a]; e.mac == mac {
		return t.now().Sub(e.learned)
	}
	return 0
}

// snoop learns the MAC address of a from a frame, unless a cached flow handles the frame.
func (t *tunnelNeighbours) snoop(flow uplinkFlow, a netip.Addr, mac packet.MAC) {
	now := t.now()
	matched, cached := t.flows.values[flow]
	e, known := t.entries.values[a]
	flowMissed := !cached || now.Sub(matched) > flowIdle
	entryMissing := !known || now.Sub(e.used) > tunnelIdle
	if flowMissed || entryMissing {
		t.set(a, mac)
	}
	t.flows.set(flow, now)
	if len(t.flows.values) > t.sweepAt && !t.flows.peeking {
		maps.DeleteFunc(t.flows.values, func(_ uplinkFlow, at time.Time) bool { return now.Sub(at) > flowIdle })
		t.sweepAt = max(64, 2*len(t.flows.values))
	}
}

func (t *tunnelNeighbours) beginPeek() { t.entries.peeking, t.flows.peeking = true, true }

func (t *tunnelNeighbours) endPeek() {
	t.entries.undo()
	t.flows.undo()
}

// reset empties the table and the cache, as a restart of ovs-vswitchd does.
func (t *tunnelNeighbours) reset() { *t = tunnelNeighbours{now: t.now} }

// undoableMap is a map whose changes during a peek can be rolled back.
type undoableMap[K comparable, V any] struct {
	values  map[K]V
	peeking bool
	undoLog []formerEntry[K, V]
}

type formerEntry[K comparable, V any] struct {
	key     K
	value   V
	existed bool
}

func (u *undoableMap[K, V]) set(key K, value V) {
	if u.values == nil {
		u.values = map[K]V{}
	}
	if u.peeking {
		was, existed := u.values[key]
		u.undoLog = append(u.undoLog, formerEntry[K, V]{key, was, existed})
	}
	u.values[key] = value
}

// undo rolls back all changes since peeking was set, and clears that flag.
func (u *undoableMap[K, V]) undo() {
	for i := len(u.undoLog) - 1; i >= 0; i-- {
		if e := u.undoLog[i]; e.existed {
			u.values[e.key] = e.value
		} else {
			delete(u.values, e.key)
		}
	}
	u.peeking = false
	u.undoLog = u.undoLog[:0]
}
