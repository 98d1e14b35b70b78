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

// departures flushes the conntrack entries of an address that was a peer's on another node, when it has no Pod any more
// or a new one. Known connections are not judged, and the next Pod must not inherit them.
type departures struct {
	*enforcer
	lives reads.Mutable[netip.Addr, int] // another number for each Pod
	last  int
	// A flush reads all of conntrack, so those of a second go together: free addresses wait while paused is set.
	free   []netip.Addr
	paused bool
}

const flushEvery = time.Second

func newDepartures(e *enforcer) *departures {
	d := &departures{enforcer: e, lives: reads.NewTable[netip.Addr, int](e.Graph)}
	e.members.Follow(func(name string, was, is *member, _, _ bool) {
		d.moved(was.addresses(), is.addresses())
		d.track(name)
	})
	e.picked.OnKey(d.track)
	return d
}

// track has the addresses of a member flushed later, if it is a peer.
func (d *departures) track(name string) {
	for _, a := range d.members.Peek(name).addresses() {
		if !isHere(name) && d.picked.Holds(name) && !d.lives.Holds(a) {
			d.begin(a)
		}
	}
}

func (d *departures) begin(a netip.Addr) {
	d.last++
	d.lives.Set(a, d.last)
}

func (d *departures) moved(from, to []netip.Addr) {
	for _, a := range to {
		if d.lives.Holds(a) && !slices.Contains(from, a) {
			d.begin(a)
		}
	}
	for _, a := range from {
		switch {
		case !d.lives.Holds(a) || d.holders.Holds(a):
		case !d.Synced.Holds(boundary.KindPeerPod):
			d.lives.Delete(a)
		default:
			d.free = append(d.free, a)
		}
	}
	d.release()
}

func (d *departures) release() {
	if d.paused || len(d.free) == 0 {
		return
	}
	for _, a := range d.free {
		if !d.holders.Holds(a) {
			d.lives.Delete(a)
		}
	}
	d.free = nil
	d.paused = true
	d.env.Clock.AfterFunc(flushEvery, boundary.Work, func() {
		d.paused = false
		d.release()
	})
}

func (d *departures) render(l *pipeline.List, a netip.Addr) (rank datapath.Precedence) {
	if life, has := d.lives.Lookup(a); has {
		pipeline.Add(l, &connections{a, life, d.enforcer}, nil)
	}
	return rank
}

// connections says that all entries of an address are of one Pod.
type connections struct {
	address netip.Addr
	life    int
	e       *enforcer
}

func (c *connections) Kind() datapath.Kind { return datapath.KindConntrack }

func (c *connections) Key() datapath.Key {
	return datapath.Key{Kind: c.Kind(), Name: "peer=" + c.address.String()}
}

func (c *connections) String() string { return fmt.Sprintf("%s life=%d", c.Key().Name, c.life) }

func (c *connections) Zone() uint16 { return pipeline.ServiceZone(c.address.Is6()) }

func (c *connections) MadeByFlows() bool { return true }

func (c *connections) Outdated(old datapath.Object) []datapath.Tuple {
	if old == nil || old.(*connections).life == c.life {
		return nil
	}
	return c.Ended()
}

func (c *connections) Allows(datapath.ConntrackEntry) bool { return true }

// Ended selects nothing if the Pod is only watched no more.
func (c *connections) Ended() (tuples []datapath.Tuple) {
	if !c.e.Synced.Holds(boundary.KindPeerPod) {
		return nil
	}
	for _, proto := range []uint8{openflow.ProtoTCP, openflow.ProtoUDP, openflow.ProtoSCTP} {
		tuples = append(tuples, datapath.Tuple{Zone: c.Zone(), Proto: proto, Source: c.address},
			datapath.Tuple{Zone: c.Zone(), Proto: proto, Backend: netip.AddrPortFrom(c.address, 0)})
	}
	return tuples
}
