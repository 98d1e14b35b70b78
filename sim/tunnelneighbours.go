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
	entries undoable[netip.Addr, tunnelNeighbour]
	flows   undoable[uplinkFlow, time.Time] // when each cached flow last matched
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
	e, known := t.entries.of[a]
	if !known || t.now().Sub(e.used) > tunnelIdle {
		return packet.MAC{}, false
	}
	e.used = t.now()
	t.entries.set(a, e)
	return e.mac, true
}

// set stores a MAC address, as ovs-appctl tnl/neigh/set does.
func (t *tunnelNeighbours) set(a netip.Addr, mac packet.MAC) {
	e := t.entries.of[a]
	e.used = t.now()
	if e.mac != mac {
		e.mac, e.learned = mac, t.now()
	}
	t.entries.set(a, e)
}

// age returns for how long an address has had a MAC address in the table, or 0 if it has another one.
func (t *tunnelNeighbours) age(a netip.Addr, mac packet.MAC) time.Duration {
	if e := t.entries.of[a]; e.mac == mac {
		return t.now().Sub(e.learned)
	}
	return 0
}

// snoop learns the MAC address of a from a frame, unless a cached flow handles the frame.
func (t *tunnelNeighbours) snoop(flow uplinkFlow, a netip.Addr, mac packet.MAC) {
	now := t.now()
	matched, cached := t.flows.of[flow]
	if e, known := t.entries.of[a]; !cached || now.Sub(matched) > flowIdle || !known || now.Sub(e.used) > tunnelIdle {
		t.set(a, mac)
	}
	t.flows.set(flow, now)
	if len(t.flows.of) > t.sweepAt && !t.flows.peeking {
		maps.DeleteFunc(t.flows.of, func(_ uplinkFlow, at time.Time) bool { return now.Sub(at) > flowIdle })
		t.sweepAt = max(64, 2*len(t.flows.of))
	}
}

func (t *tunnelNeighbours) beginPeek() { t.entries.peeking, t.flows.peeking = true, true }

func (t *tunnelNeighbours) endPeek() {
	t.entries.undo()
	t.flows.undo()
}

// forget empties the table and the cache, as a restart of ovs-vswitchd does.
func (t *tunnelNeighbours) forget() { *t = tunnelNeighbours{now: t.now} }

// undoable is a map whose changes during a peek can be taken back.
type undoable[K comparable, V any] struct {
	of      map[K]V
	peeking bool
	before  []formerEntry[K, V]
}

type formerEntry[K comparable, V any] struct {
	key     K
	value   V
	existed bool
}

func (u *undoable[K, V]) set(key K, value V) {
	if u.of == nil {
		u.of = map[K]V{}
	}
	if u.peeking {
		was, existed := u.of[key]
		u.before = append(u.before, formerEntry[K, V]{key, was, existed})
	}
	u.of[key] = value
}

// undo ends a peek.
func (u *undoable[K, V]) undo() {
	for i := len(u.before) - 1; i >= 0; i-- {
		if e := u.before[i]; e.existed {
			u.of[e.key] = e.value
		} else {
			delete(u.of, e.key)
		}
	}
	u.peeking = false
	u.before = u.before[:0]
}
