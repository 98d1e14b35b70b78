package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// departures flushes the conntrack entries of a Pod of another node when it has lost its address, if it ever was a peer
// here. Known connections are not judged, and the next Pod with the address must not inherit them.
type departures struct {
	*enforcer
	peers reads.Mutable[string, []netip.Addr]
	// A flush reads all of conntrack, so those of a second go together: due wait while paused is set.
	due    []string
	paused bool
}

const flushEvery = time.Second

func newDepartures(e *enforcer) *departures {
	d := &departures{enforcer: e, peers: reads.NewTable[string, []netip.Addr](e.Graph)}
	e.picked.OnKey(func(name string) {
		if m := e.members.Peek(name); m != nil && !isHere(name) && !d.peers.Holds(name) {
			d.peers.Set(name, m.Addresses)
		}
	})
	e.members.Follow(func(name string, _, m *member, _, has bool) {
		if d.peers.Holds(name) && (!has || !slices.Equal(m.Addresses, d.peers.Peek(name))) {
			d.due = append(d.due, name)
			d.release()
		}
	})
	return d
}

func (d *departures) release() {
	if d.paused || len(d.due) == 0 {
		return
	}
	for _, name := range d.due {
		if m := d.members.Peek(name); m != nil {
			d.peers.Set(name, m.Addresses)
		} else {
			d.peers.Delete(name)
		}
	}
	d.due, d.paused = nil, true
	d.env.Clock.AfterFunc(flushEvery, boundary.Work, func() {
		d.paused = false
		d.release()
	})
}

func (d *departures) render(l *pipeline.List, name string) (rank datapath.Precedence) {
	for _, a := range d.peers.Get(name) {
		pipeline.Add(l, &connections{a, name, d.enforcer}, nil)
	}
	return rank
}

// connections says that a peer has an address.
type connections struct {
	address netip.Addr
	pod     string
	e       *enforcer
}

func (c *connections) Kind() datapath.Kind { return datapath.KindConntrack }

func (c *connections) Key() datapath.Key { return datapath.Key{Kind: c.Kind(), Name: c.String()} }

func (c *connections) String() string {
	return fmt.Sprintf("zone=%d peer=%s of=%s", c.Zone(), c.address, c.pod)
}

func (c *connections) Zone() uint16 { return pipeline.ServiceZone(c.address.Is6()) }

func (c *connections) MadeByFlows() bool { return true }

func (c *connections) Outdated(datapath.Object) []datapath.Tuple { return nil }

func (c *connections) Allows(datapath.ConntrackEntry) bool { return true }

// Ended selects nothing if the entries may be those of another Pod by now, or if the Pod is only watched no more.
func (c *connections) Ended() (tuples []datapath.Tuple) {
	if c.e.holders.Holds(c.address) || !c.e.Synced.Holds(boundary.KindPeerPod) {
		return nil
	}
	for _, proto := range []uint8{openflow.ProtoTCP, openflow.ProtoUDP, openflow.ProtoSCTP} {
		tuples = append(tuples, datapath.Tuple{Zone: c.Zone(), Proto: proto, Source: c.address},
			datapath.Tuple{Zone: c.Zone(), Proto: proto, Backend: netip.AddrPortFrom(c.address, 0)})
	}
	return tuples
}
