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

// tunnelNeighbours models the userspace datapath's own table of the MAC addresses of tunnel next hops. The table is
// independent of the kernel's. It learns from ARP replies, gratuitous ARP, neighbour advertisements and tunnel packets.
// Only ovs-vswitchd learns, so a frame that matches a cached datapath flow does not update an entry. An entry that is
// in use is never verified again.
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

// uplinkFlow is the key of a cached datapath flow for frames that arrive on the uplink. For a tunnel packet, the key
// does not include the source IP address.
type uplinkFlow struct {
	from     packet.MAC
	src, dst netip.Addr
}

// lookup returns the MAC address of a neighbour, and restarts the idle timeout of its entry. It returns false if the
// entry is missing or has expired.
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

// age returns how long ago the table learned that the given IP address has the given MAC address. It returns 0 if the
// table has a different MAC address.
func (t *tunnelNeighbours) age(a netip.Addr, mac packet.MAC) time.Duration {
	if e := t.entries.values[a]; e.mac == mac {
		return t.now().Sub(e.learned)
	}
	return 0
}

// snoop learns from a received frame that the given IP address has the given MAC address. flow is the frame's key in
// the datapath's flow cache. If that flow is cached, ovs-vswitchd does not see the frame, so a live entry stays
// unchanged.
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

// reset empties the neighbour table and the flow cache, as a restart of ovs-vswitchd does.
func (t *tunnelNeighbours) reset() { *t = tunnelNeighbours{now: t.now} }

// undoableMap is a map that logs its changes during World.Peek, so that they can be rolled back.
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

// undo rolls back all changes since u.peeking was set, and clears that flag.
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
