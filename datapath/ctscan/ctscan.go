// Package ctscan defines how the agent reads conntrack: as a stream of small batches, without TCP, and limited to the
// networks that a change has affected. The drivers and the simulator implement [Scanner].
//
// The handover of an Egress IP needs whole lists, including TCP, and uses the host's OpenConnections instead.
package ctscan

import (
	"net/netip"
	"slices"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// HostZone is the conntrack zone of the host. All other zones belong to the switch.
const HostZone uint16 = 0

// Scanner reads the conntrack entries that the request selects. It returns at once. It then calls visit for each batch
// of entries, and done exactly once at the end. Both run on the caller's event loop.
type Scanner func(r Request, visit func(Batch), done func(error))

// Request selects conntrack entries. It never selects TCP entries, because an open connection cannot change its
// addresses. Nothing may change a Request during its scan.
type Request struct {
	Zones []uint16
	// Scope selects entries by address. It must contain an entry's source or destination, in either direction.
	Scope Scope
	// ExitsOf lists source addresses. The scan looks up the route of each entry of the host whose source is translated
	// to one of them, for a packet that arrives on the device Ingress.
	ExitsOf []netip.Addr
	Ingress string
}

// Selects reports whether the entry e belongs to the result of the request.
func (r Request) Selects(e datapath.ConntrackEntry) bool {
	if e.Proto == openflow.ProtoTCP || !slices.Contains(r.Zones, e.Zone) {
		return false
	}
	return r.Scope.Contains(e.ReplySrc.Addr()) || r.Scope.Contains(e.OrigSrc.Addr()) ||
		r.Scope.Contains(e.OrigDst.Addr()) || r.Scope.Contains(e.ReplyDst.Addr())
}

// NeedsExits reports whether the scan must look up the route of the entry e.
func (r Request) NeedsExits(e datapath.ConntrackEntry) bool {
	source := e.ReplyDst.Addr()
	return e.Zone == HostZone && source != e.OrigSrc.Addr() && slices.Contains(r.ExitsOf, source)
}

// SwitchZones returns the zones of the request that belong to the switch.
func (r Request) SwitchZones() []uint16 {
	return slices.DeleteFunc(slices.Clone(r.Zones), func(zone uint16) bool { return zone == HostZone })
}

// Batch is a part of the result of a scan. It is valid only during the call that receives it.
type Batch struct {
	Entries []datapath.ConntrackEntry
	// Exits has the devices by which the host now routes the requests of an entry; see Request.ExitsOf. A multipath
	// route has several. An entry without a route is missing.
	Exits map[datapath.ConntrackEntry][]string
}

// Add appends the entry e, whose requests leave by the given devices.
func (b *Batch) Add(e datapath.ConntrackEntry, exits []string) {
	b.Entries = append(b.Entries, e)
	if len(exits) == 0 {
		return
	}
	if b.Exits == nil {
		b.Exits = map[datapath.ConntrackEntry][]string{}
	}
	b.Exits[e] = exits
}

// Split returns a Scanner that reads the zones of the switch with inSwitch, and then the host's zone with onHost.
func Split(inSwitch, onHost Scanner) Scanner {
	return func(r Request, visit func(Batch), done func(error)) {
		switchPart, hostPart := r, r
		switchPart.Zones = r.SwitchZones()
		hostPart.Zones = []uint16{HostZone}
		scanHost := func(err error) {
			if err != nil || !slices.Contains(r.Zones, HostZone) {
				done(err)
				return
			}
			onHost(hostPart, visit, done)
		}
		if len(switchPart.Zones) == 0 {
			scanHost(nil)
			return
		}
		inSwitch(switchPart, visit, scanHost)
	}
}

// FromDumps returns a Scanner for drivers that can only dump conntrack as a whole. It looks up no routes.
func FromDumps(sw datapath.Switch, host datapath.Host) Scanner {
	inOneBatch := func(r Request, visit func(Batch), done func(error)) func([]datapath.ConntrackEntry, error) {
		return func(entries []datapath.ConntrackEntry, err error) {
			var b Batch
			for _, e := range entries {
				if r.Selects(e) {
					b.Add(e, nil)
				}
			}
			visit(b)
			done(err)
		}
	}
	return Split(
		func(r Request, visit func(Batch), done func(error)) {
			sw.DumpConntrack(r.Zones, inOneBatch(r, visit, done))
		},
		func(r Request, visit func(Batch), done func(error)) { host.DumpConntrack(inOneBatch(r, visit, done)) })
}
