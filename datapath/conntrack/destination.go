// Package conntrack has the objects that say where kept connections may lead: datapath.Connections.
package conntrack

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
)

// Destination says which backends the connections to an address and port may lead to.
type Destination struct {
	zone     uint16
	proto    uint8 // IP protocol number
	to       netip.AddrPort
	backends []netip.AddrPort
	key      datapath.Key
	text     string
	// The connections of barredSources may not lead to barredBackends.
	barredSources  []netip.Addr
	barredBackends []netip.AddrPort
}

// NewDestination returns the object for an address and port in a zone of conntrack; the order of backends does not
// matter. No backends: no connection may be kept.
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

// Barring returns a copy under which the connections of some sources may not lead to some backends.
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

// Key names zone, protocol and destination.
func (d *Destination) Key() datapath.Key { return d.key }

// String returns zone=Z proto=P to=ADDRESS:PORT backends=ADDRESS:PORT,…
func (d *Destination) String() string { return d.text }

// Zone returns the zone of conntrack, 0 for the kernel's.
func (d *Destination) Zone() uint16 { return d.zone }

// MadeByFlows returns false: rules of the host translate, too.
func (d *Destination) MadeByFlows() bool { return false }

// BarsMore reports whether it bars a connection that old did not. Old may be nil. Outdated does not select such
// connections: there are rarely any, so the caller reads the entries and asks Allows.
func (d *Destination) BarsMore(old datapath.Object) bool {
	was, _ := old.(*Destination)
	for _, b := range d.barredBackends {
		if slices.ContainsFunc(d.barredSources, func(a netip.Addr) bool { return was == nil || !was.bars(a, b) }) {
			return true
		}
	}
	return false
}

// Outdated selects what leads to backends that are gone. Who sent to the address before it was served has an entry that
// translates nothing: it would go on into nothing.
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

// Ended selects everything that leads from the address.
func (d *Destination) Ended() []datapath.Tuple {
	return []datapath.Tuple{d.leadingTo(netip.AddrPort{})}
}

// Allows reports whether an entry leads to a backend. In the kernel others may translate the address: that is theirs.
func (d *Destination) Allows(e datapath.ConntrackEntry) bool {
	return (d.has(e.ReplySrc) && !d.bars(e.OrigSrc.Addr(), e.ReplySrc)) || (d.zone == 0 && e.ReplySrc != d.to)
}

func (d *Destination) has(b netip.AddrPort) bool {
	_, found := slices.BinarySearchFunc(d.backends, b, netip.AddrPort.Compare)
	return found
}

func (d *Destination) leadingTo(backend netip.AddrPort) datapath.Tuple {
	return datapath.Tuple{Zone: d.zone, Proto: d.proto, Frontend: d.to, Backend: backend}
}
