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

// NewDestination returns the Destination for one Service address and port, the argument to, in a conntrack zone. The
// order of the backends does not matter. With no backends, no connection is valid. It returns an error if the address
// or the protocol is not set.
func NewDestination(zone uint16, proto uint8, to netip.AddrPort, backends []netip.AddrPort) (*Destination, error) {
	if !to.IsValid() || proto == 0 {
		return nil, fmt.Errorf("connections to %s, protocol %d: want an address, a port and a protocol", to, proto)
	}
	d := &Destination{zone: zone, proto: proto, to: to}
	d.backends = slices.SortedFunc(slices.Values(backends), netip.AddrPort.Compare)
	d.key = datapath.DestinationKey(zone, datapath.ConntrackEntry{Proto: proto, OrigDst: to})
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

// BarsMore reports whether the Destination forbids a pair of source and backend (see Barring) that its previous version
// did not forbid. The argument old is that previous version, or nil.
//
// The method Outdated does not select the connections of such pairs, because they are rare. Instead, the caller dumps
// conntrack and checks each entry with Allows.
func (d *Destination) BarsMore(old datapath.Object) bool {
	was, _ := old.(*Destination)
	for _, b := range d.barredBackends {
		if slices.ContainsFunc(d.barredSources, func(a netip.Addr) bool { return was == nil || !was.bars(a, b) }) {
			return true
		}
	}
	return false
}

// Outdated returns the conntrack tuples to flush when the Destination replaces its previous version, old. The tuples
// select the connections to the backends that were removed.
//
// If there is no previous version, the tuples select the untranslated connections to the Service address. Clients
// created these connections before the Service existed, so they would never reach a backend.
func (d *Destination) Outdated(old datapath.Object) []datapath.Tuple {
	if old == nil {
		return []datapath.Tuple{d.leadingTo(d.to)}
	}
	var out []datapath.Tuple
	for _, b := range old.(*Destination).backends {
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

// Allows reports whether the conntrack entry e is valid. The entry must lead to one of the Destination's backends, and
// must not be forbidden by Barring. In zone 0, every entry with a translated destination is valid, because other
// software on the host may translate the same address.
func (d *Destination) Allows(e datapath.ConntrackEntry) bool {
	toValidBackend := d.has(e.ReplySrc) && !d.bars(e.OrigSrc.Addr(), e.ReplySrc)
	translatedOnHost := d.zone == 0 && e.ReplySrc != d.to
	return toValidBackend || translatedOnHost
}

func (d *Destination) has(b netip.AddrPort) bool {
	_, found := slices.BinarySearchFunc(d.backends, b, netip.AddrPort.Compare)
	return found
}

func (d *Destination) leadingTo(backend netip.AddrPort) datapath.Tuple {
	return datapath.Tuple{Zone: d.zone, Proto: d.proto, Frontend: d.to, Backend: backend}
}
