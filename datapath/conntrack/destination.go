// Package conntrack implements datapath.Connections: the effects that declare which conntrack entries are valid, so
// that the agent can flush stale ones. Destination and Rest cover Services; Source and EgressIP cover Egress. Start
// reading at Destination.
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

// NewDestination returns the Destination for the address and port to in a conntrack zone. The order of backends does
// not matter. With no backends, no connection is valid. It returns an error if to or proto is not set.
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

// Barring returns a copy of d that also forbids connections from any of sources to any of backends. It returns d itself
// if either list is empty.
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

// Key identifies d by its zone, protocol and destination.
func (d *Destination) Key() datapath.Key { return d.key }

// String returns zone=Z proto=P to=ADDRESS:PORT backends=ADDRESS:PORT,…
func (d *Destination) String() string { return d.text }

// Zone returns the conntrack zone. Zone 0 is the host's.
func (d *Destination) Zone() uint16 { return d.zone }

// MadeByFlows returns false, because the host's iptables rules also translate destinations.
func (d *Destination) MadeByFlows() bool { return false }

// BarsMore reports whether d forbids a pair of source and backend (see Barring) that old did not forbid. Old may be
// nil. Outdated does not select such connections, because they are rare. Instead, the caller dumps conntrack and calls
// Allows.
func (d *Destination) BarsMore(old datapath.Object) bool {
	was, _ := old.(*Destination)
	for _, b := range d.barredBackends {
		if slices.ContainsFunc(d.barredSources, func(a netip.Addr) bool { return was == nil || !was.bars(a, b) }) {
			return true
		}
	}
	return false
}

// Outdated selects the connections to backends that old has and d lacks. If old is nil, it selects the untranslated
// connections to d's address. Clients created them before the Service existed, and they would never reach a backend.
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

// Ended selects all connections to d's address and port.
func (d *Destination) Ended() []datapath.Tuple {
	return []datapath.Tuple{d.leadingTo(netip.AddrPort{})}
}

// Allows reports whether e leads to one of d's backends and is not barred. In zone 0 it allows every entry with a
// translated destination, because other software on the host may translate the same address.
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
