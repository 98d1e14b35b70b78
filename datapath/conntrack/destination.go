// Package conntrack implements datapath.Connections. Its objects declare which conntrack entries are valid, so that the
// agent can flush stale entries. The types Destination and Rest cover Services. The types Source and EgressIP cover
// Egress. Start reading at Destination.
package conntrack

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
)

// Destination declares which backends are valid for the connections to one Service address and port.
type Destination struct {
	zone     uint16
	proto    uint8 // IP protocol number
	to       netip.AddrPort
	backends []netip.AddrPort
	key      datapath.Key
	text     string
	// Connections from barredSources to barredBackends are not valid.
	barredSources  []netip.Addr
	barredBackends []netip.AddrPort
}

// NewDestination returns the Destination for a frontend (a Service address and port) in a conntrack zone. The order of
// the backends does not matter, and the list may be empty. It returns an error if the frontend or the protocol is not
// set.
func NewDestination(zone uint16, proto uint8, frontend netip.AddrPort,
	backends []netip.AddrPort) (*Destination, error) {
	if !frontend.IsValid() || proto == 0 {
		return nil, fmt.Errorf("connections to %s, protocol %d: want an address, a port and a protocol",
			frontend, proto)
	}
	d := &Destination{zone: zone, proto: proto, to: frontend}
	d.backends = slices.SortedFunc(slices.Values(backends), netip.AddrPort.Compare)
	d.key = datapath.DestinationKey(zone, datapath.ConntrackEntry{Proto: proto, OrigDst: frontend})
	var b strings.Builder
	b.WriteString(d.key.Name + " backends=")
	for i, a := range d.backends {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(a.String())
	}
	d.text = b.String()
	return d, nil
}

// Barring returns a copy of the Destination that also forbids connections from any of the given sources to any of the
// given backends. It returns the receiver itself if either list is empty.
func (d *Destination) Barring(sources []netip.Addr, backends []netip.AddrPort) *Destination {
	if len(sources) == 0 || len(backends) == 0 {
		return d
	}
	c := *d
	c.barredSources = slices.Compact(slices.SortedFunc(slices.Values(sources), netip.Addr.Compare))
	c.barredBackends = slices.Compact(slices.SortedFunc(slices.Values(backends), netip.AddrPort.Compare))
	c.text += fmt.Sprintf(" barred=%v to %v", c.barredSources, c.barredBackends)
	return &c
}

func (d *Destination) bars(source netip.Addr, backend netip.AddrPort) bool {
	_, found := slices.BinarySearchFunc(d.barredSources, source, netip.Addr.Compare)
	return found && slices.Contains(d.barredBackends, backend)
}

// Kind returns datapath.KindConntrack.
func (d *Destination) Kind() datapath.Kind { return datapath.KindConntrack }

// Key identifies the Destination by its conntrack zone, protocol, and Service address and port.
func (d *Destination) Key() datapath.Key { return d.key }

// String returns the canonical text, "zone=Z proto=P to=ADDRESS:PORT backends=ADDRESS:PORT,…". Any sources and backends
// passed to Barring follow at the end.
func (d *Destination) String() string { return d.text }

// Zone returns the conntrack zone. Zone 0 is the host's.
func (d *Destination) Zone() uint16 { return d.zone }

// MadeByFlows returns false: OpenFlow flows alone do not decide which conntrack entries are created, because the host's
// iptables rules also translate destinations.
func (d *Destination) MadeByFlows() bool { return false }

// BarsMore reports whether the Destination forbids a pair of source and backend (see Barring) that oldVersion did not
// forbid. Pass nil if the Destination has no previous version.
//
// The method Outdated does not select the connections of such pairs, because they are rare. To find them, the caller
// must dump conntrack and check each entry with Allows.
func (d *Destination) BarsMore(oldVersion datapath.Object) bool {
	was, _ := oldVersion.(*Destination)
	for _, b := range d.barredBackends {
		if slices.ContainsFunc(d.barredSources, func(a netip.Addr) bool { return was == nil || !was.bars(a, b) }) {
			return true
		}
	}
	return false
}

// Outdated returns the conntrack tuples to flush when the Destination replaces oldVersion. The tuples select the
// connections to the backends that were removed.
//
// If oldVersion is nil, the tuples select the untranslated connections to the Service address. Clients created these
// connections before the Service existed, so they would never reach a backend.
func (d *Destination) Outdated(oldVersion datapath.Object) []datapath.Tuple {
	if oldVersion == nil {
		return []datapath.Tuple{d.leadingTo(d.to)}
	}
	var out []datapath.Tuple
	for _, b := range oldVersion.(*Destination).backends {
		if !d.has(b) {
			out = append(out, d.leadingTo(b))
		}
	}
	return out
}

// Ended returns the conntrack tuples to flush when the Destination is deleted. They select all connections to its
// Service address and port.
func (d *Destination) Ended() []datapath.Tuple {
	return []datapath.Tuple{d.leadingTo(netip.AddrPort{})}
}

// Allows reports whether the conntrack entry e is valid. An entry is valid in either of two cases:
//
//   - The entry leads to one of the Destination's backends, and Barring has not forbidden that backend for its source.
//   - The Destination is in zone 0, and the entry's destination is translated. Other software on the host may translate
//     the same address.
func (d *Destination) Allows(e datapath.ConntrackEntry) bool {
	toValidBackend := d.has(e.ReplySrc) && !d.bars(e.OrigSrc.Addr(), e.ReplySrc)
	translatedOnHost := d.zone == 0 && e.ReplySrc != d.to
	return toValidBackend || translatedOnHost
}

// HasBackend reports whether matches returns true for the address of any backend.
func (d *Destination) HasBackend(matches func(netip.Addr) bool) bool {
	return slices.ContainsFunc(d.backends, func(b netip.AddrPort) bool { return matches(b.Addr()) })
}

func (d *Destination) has(b netip.AddrPort) bool {
	_, found := slices.BinarySearchFunc(d.backends, b, netip.AddrPort.Compare)
	return found
}

func (d *Destination) leadingTo(backend netip.AddrPort) datapath.Tuple {
	return datapath.Tuple{Zone: d.zone, Proto: d.proto, Frontend: d.to, Backend: backend}
}
