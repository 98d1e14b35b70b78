package policies

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// peerFlusher flushes the conntrack entries of a peer Pod on another node when the Pod's address is released or passes
// to a new Pod. Policies are not checked for established connections, so the next Pod with the address must not inherit
// the old Pod's connections.
type peerFlusher struct {
	*enforcer
	generations reads.Mutable[netip.Addr, *peerConnections] // replaced whenever a new Pod gets the address
	last        int
	// A flush reads all of conntrack, so flushes are batched: while paused is set, released addresses collect in free.
	free   []netip.Addr
	paused bool
}

const flushEvery = time.Second

func newPeerFlusher(e *enforcer) *peerFlusher {
	d := &peerFlusher{enforcer: e, generations: reads.NewTable[netip.Addr, *peerConnections](e.Graph)}
	e.members.Follow(func(name string, was, is *member, _, _ bool) {
		d.addressesChanged(name, was.addresses(), is.addresses())
		d.track(name)
	})
	e.selectedBy.OnKey(d.track)
	return d
}

// track starts to track the addresses of the named Pod (a key of enforcer.members), if the Pod is on another node and a
// policy's selector matches it. Only tracked addresses have their conntrack entries flushed when they are released or
// reused.
func (d *peerFlusher) track(name string) {
	for _, a := range d.members.Peek(name).addresses() {
		if !isLocal(name) && d.selectedBy.Holds(name) && !d.generations.Holds(a) {
			d.nextGeneration(a)
		}
	}
}

func (d *peerFlusher) nextGeneration(a netip.Addr) {
	d.last++
	d.generations.Set(a, &peerConnections{address: a, generation: d.last})
}

func (d *peerFlusher) addressesChanged(name string, from, to []netip.Addr) {
	for _, a := range to {
		if d.generations.Holds(a) && !slices.Contains(from, a) {
			d.nextGeneration(a)
		}
	}
	for _, a := range from {
		switch {
		case !d.generations.Holds(a) || d.owners.Holds(a):
		case !isLocal(name) && !d.isWatched(namespaceOf(name)):
			d.generations.Peek(a).unwatched = true
			d.generations.Delete(a)
		default:
			d.free = append(d.free, a)
		}
	}
	d.release()
}

func (d *peerFlusher) release() {
	if d.paused || len(d.free) == 0 {
		return
	}
	for _, a := range d.free {
		if !d.owners.Holds(a) {
			d.generations.Delete(a)
		}
	}
	d.free = nil
	d.paused = true
	d.env.Clock.AfterFunc(flushEvery, boundary.Work, func() {
		d.paused = false
		d.release()
	})
}

func (d *peerFlusher) render(l *pipeline.List, a netip.Addr) (rank datapath.Precedence) {
	if connections, has := d.generations.Lookup(a); has {
		pipeline.Add(l, connections, nil)
	}
	return rank
}

// peerConnections is a datapath object that stands for the conntrack entries of one Pod on another node, identified by
// its address. The entries are flushed when the object is removed, or when its generation changes because a new Pod has
// the address.
type peerConnections struct {
	address    netip.Addr
	generation int
	unwatched  bool // the Pod may still exist, but its watch has stopped
}

func (c *peerConnections) Kind() datapath.Kind { return datapath.KindConntrack }

func (c *peerConnections) Key() datapath.Key {
	return datapath.Key{Kind: c.Kind(), Name: "peer=" + c.address.String()}
}

func (c *peerConnections) String() string {
	return fmt.Sprintf("%s life=%d", c.Key().Name, c.generation)
}

func (c *peerConnections) Zone() uint16 { return pipeline.ServiceZone(c.address.Is6()) }

func (c *peerConnections) MadeByFlows() bool { return true }

func (c *peerConnections) Outdated(old datapath.Object) []datapath.Tuple {
	if old == nil || old.(*peerConnections).generation == c.generation {
		return nil
	}
	return c.Ended()
}

func (c *peerConnections) Allows(datapath.ConntrackEntry) bool { return true }

// Ended returns the conntrack tuples to flush when the Pod no longer has the address: TCP, UDP and SCTP connections
// from and to that address. It returns none if the agent has merely stopped watching the Pod.
func (c *peerConnections) Ended() (tuples []datapath.Tuple) {
	if c.unwatched {
		return nil
	}
	for _, proto := range []uint8{openflow.ProtoTCP, openflow.ProtoUDP, openflow.ProtoSCTP} {
		tuples = append(tuples, datapath.Tuple{Zone: c.Zone(), Proto: proto, Source: c.address},
			datapath.Tuple{Zone: c.Zone(), Proto: proto, Backend: netip.AddrPortFrom(c.address, 0)})
	}
	return tuples
}
