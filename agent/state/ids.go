package state

import (
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
)

// Groups allocates OpenFlow group IDs. A group is identified by its owner, which has two parts: the name of the unit of
// the agent's work that uses the group, such as a Service port, and the group's role in that unit, such as "cluster" or
// "local".
//
// The ID is the hash of the owner, so it is the same in every run. After a collision, the next free ID is used. After a
// restart, the method Keep lets owners retain the IDs that their flows already use.
type Groups struct {
	byOwner     map[groupOwner]uint32
	byID        map[uint32]groupOwner
	rolesByUnit map[string][]string // the roles for which each unit has an ID
	// reservedCookies maps each ID that a dump showed in use to the cookie of the flows that use it.
	reservedCookies map[uint32]uint64
	// draining maps each freed ID to its last owner, and freedByUnit lists those IDs by unit. No other owner gets such
	// an ID until the unit is realised.
	draining    map[uint32]groupOwner
	freedByUnit map[string][]uint32
	// unitBits, if positive, reduces the hash of a unit's name to this many bits, so that tests can force collisions.
	unitBits int
}

// groupOwner identifies an OpenFlow group by the unit that uses it, such as a Service port, and by its role in that
// unit, such as "cluster" or "local".
type groupOwner struct{ unit, role string }

// String returns "unit#role", the text that is hashed to compute the group ID.
func (o groupOwner) String() string { return o.unit + "#" + o.role }

// NewGroups returns an empty allocator.
func NewGroups() *Groups {
	return &Groups{
		byOwner: map[groupOwner]uint32{}, byID: map[uint32]groupOwner{}, rolesByUnit: map[string][]string{},
		reservedCookies: map[uint32]uint64{},
		draining:        map[uint32]groupOwner{}, freedByUnit: map[string][]uint32{},
	}
}

// Keep reserves the group ID for the unit whose flows have the given OpenFlow cookie. Call it for the groups found on
// the switch, so that each unit gets the same IDs after a restart.
func (g *Groups) Keep(id uint32, cookie uint64) { g.reservedCookies[id] = cookie }

// Kept returns the OpenFlow cookie for which the method Keep has reserved the group ID, or 0 if the ID is not reserved.
func (g *Groups) Kept(id uint32) uint64 { return g.reservedCookies[id] }

// groupIDMask keeps ids in the range that OpenFlow allows (OFPG_MAX is 0xffffff00) and positive.
const groupIDMask = 0x7fffffff

// ID returns the ID of the group that the named unit uses for the given role, such as "cluster" or "local". It
// allocates an ID if needed. The cookie is the OpenFlow cookie of the unit's flows. An ID that the method Keep has
// reserved for that cookie is preferred.
func (g *Groups) ID(unit, role string, cookie uint64) uint32 {
	owner := groupOwner{unit, role}
	if id, ok := g.byOwner[owner]; ok {
		return id
	}
	hashed := owner
	if g.unitBits > 0 {
		hashed.unit = fmt.Sprint(hashOf(unit) % (1 << g.unitBits))
	}
	first := hashOf(hashed.String()) & groupIDMask
	id := first
	for range maxReservedProbes {
		if c, ok := g.reservedCookies[id]; ok && c == cookie && g.byID[id] == (groupOwner{}) {
			return g.assign(id, owner)
		}
		id = (id + 1) & groupIDMask
	}
	for id = first; ; id = (id + 1) & groupIDMask {
		allocated := g.byID[id] != (groupOwner{})
		freedByOther := g.draining[id] != (groupOwner{}) && g.draining[id] != owner
		if id == 0 || allocated || freedByOther {
			continue
		}
		if c, ok := g.reservedCookies[id]; ok && c != cookie {
			continue
		}
		return g.assign(id, owner)
	}
}

func hashOf(text string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(text))
	return h.Sum32()
}

// Of returns the ID of the group that the named unit uses for the given role, such as "cluster" or "local". It returns
// 0 if none is allocated.
func (g *Groups) Of(unit, role string) uint32 { return g.byOwner[groupOwner{unit, role}] }

// Unit returns the name of the unit to which the group ID is allocated, or "" if the ID is free.
func (g *Groups) Unit(id uint32) string { return g.byID[id].unit }

// maxReservedProbes limits the search of Groups.ID for a group ID that was reserved with Groups.Keep. The search tries
// this many consecutive IDs, starting at the hash of the unit and role.
const maxReservedProbes = 16

func (g *Groups) assign(id uint32, owner groupOwner) uint32 {
	delete(g.draining, id)
	g.byOwner[owner] = id
	g.byID[id] = owner
	g.rolesByUnit[owner.unit] = append(g.rolesByUnit[owner.unit], owner.role)
	return id
}

// FreeUnit frees all group IDs of the named unit. The IDs can be allocated for other groups only after the method
// Settled has been called for that unit.
func (g *Groups) FreeUnit(unit string) {
	for _, role := range g.rolesByUnit[unit] {
		owner := groupOwner{unit, role}
		id := g.byOwner[owner]
		delete(g.byOwner, owner)
		delete(g.byID, id)
		delete(g.reservedCookies, id)
		g.draining[id] = owner
		g.freedByUnit[unit] = append(g.freedByUnit[unit], id)
	}
	delete(g.rolesByUnit, unit)
}

// Settled makes the group IDs that the named unit has freed available for other groups. Call it when the switch has
// acknowledged all changes of the unit, because no group or flow uses those IDs then.
func (g *Groups) Settled(unit string) {
	for _, id := range g.freedByUnit[unit] {
		if g.draining[id].unit == unit {
			delete(g.draining, id)
		}
	}
	delete(g.freedByUnit, unit)
}

// Len returns the number of allocated IDs.
func (g *Groups) Len() int { return len(g.byOwner) }

// Marks allocates a packet mark for each Egress IP on this node. It picks the lowest free mark, starting at 1.
type Marks struct {
	byIP   map[netip.Addr]uint16
	byMark map[uint16]netip.Addr
	// draining has the marks that are freed or held, and cannot be allocated until Settled finds them unused.
	draining map[uint16]bool
	limit    int
	// waiting has the IPs whose allocation failed. They move to retry when a mark becomes available.
	waiting, retry map[netip.Addr]bool
}

// NewMarks returns an empty allocator of at most limit marks.
func NewMarks(limit int) *Marks {
	return &Marks{
		byIP:     map[netip.Addr]uint16{},
		byMark:   map[uint16]netip.Addr{},
		draining: map[uint16]bool{},
		limit:    limit,
		waiting:  map[netip.Addr]bool{},
	}
}

// Adopt records that the given Egress IP already uses the given packet mark on the node. It does nothing if the mark is
// 0, or if the IP or the mark is already allocated.
func (m *Marks) Adopt(ip netip.Addr, mark uint16) {
	if mark == 0 || m.byIP[ip] != 0 || m.byMark[mark].IsValid() {
		return
	}
	m.byIP[ip] = mark
	m.byMark[mark] = ip
}

// Mark returns the packet mark of the given Egress IP, and allocates one if needed. If all marks are in use, it returns
// an error and remembers the IP for TakeRetry.
func (m *Marks) Mark(ip netip.Addr) (uint16, error) {
	if mark := m.byIP[ip]; mark != 0 {
		return mark, nil
	}
	for i := 1; i <= m.limit; i++ {
		mark := uint16(i)
		if m.byMark[mark].IsValid() || m.draining[mark] {
			continue
		}
		m.byIP[ip] = mark
		m.byMark[mark] = ip
		delete(m.waiting, ip)
		return mark, nil
	}
	m.waiting[ip] = true
	return 0, fmt.Errorf("egress IP %s: all %d marks of this node are in use", ip, m.limit)
}

// Lookup returns the packet mark of the given Egress IP, or 0 if it has none.
func (m *Marks) Lookup(ip netip.Addr) uint16 { return m.byIP[ip] }

// IP returns the Egress IP to which the given packet mark is allocated, and whether there is one.
func (m *Marks) IP(mark uint16) (netip.Addr, bool) { ip, ok := m.byMark[mark]; return ip, ok }

// Free frees the packet mark of the given Egress IP. The mark can be reused only after the method Settled has found
// that no flow or rule uses it.
func (m *Marks) Free(ip netip.Addr) {
	if mark := m.byIP[ip]; mark != 0 {
		delete(m.byIP, ip)
		delete(m.byMark, mark)
		m.draining[mark] = true
	}
}

// Hold blocks the allocation of each packet mark for which shouldHold returns true. A mark stays blocked until the
// method Settled finds that no flow or rule uses it.
func (m *Marks) Hold(shouldHold func(mark uint16) bool) {
	for i := 1; i <= m.limit; i++ {
		if shouldHold(uint16(i)) {
			m.draining[uint16(i)] = true
		}
	}
}

// Cooling reports whether any packet marks are blocked by Free or Hold, and have not yet been made available again by
// the method Settled.
func (m *Marks) Cooling() bool { return len(m.draining) > 0 }

// Settled makes the packet marks that are blocked by Free or Hold available again. A mark stays blocked if the function
// isUsed reports that a flow or rule on the node still uses it. If any mark becomes available, the next TakeRetry
// returns the IPs whose allocation has failed.
func (m *Marks) Settled(isUsed func(mark uint16) bool) {
	before := len(m.draining)
	maps.DeleteFunc(m.draining, func(mark uint16, _ bool) bool { return !isUsed(mark) })
	if len(m.draining) == before {
		return
	}
	//determinism:ignore each is only moved
	for ip := range m.waiting {
		if m.retry == nil {
			m.retry = map[netip.Addr]bool{}
		}
		m.retry[ip] = true
	}
	clear(m.waiting)
}

// TakeRetry returns the sorted Egress IPs for which the method Mark has failed, and which may get a packet mark now
// because one has become free. It then forgets these IPs, so the next call does not return them again.
func (m *Marks) TakeRetry() []netip.Addr {
	if len(m.retry) == 0 {
		return nil
	}
	ips := slices.SortedFunc(maps.Keys(m.retry), netip.Addr.Compare)
	m.retry = nil
	return ips
}

// All returns the Egress IPs that have a packet mark, sorted.
func (m *Marks) All() []netip.Addr {
	var ips []netip.Addr
	for ip := range m.byIP {
		ips = append(ips, ip)
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	return ips
}

// Owners returns all allocated group IDs, keyed by "unit#role".
func (g *Groups) Owners() map[string]uint32 {
	all := make(map[string]uint32, len(g.byOwner))
	//determinism:ignore owners have different texts: no key comes twice
	for o, id := range g.byOwner {
		all[o.String()] = id
	}
	return all
}
