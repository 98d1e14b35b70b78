package membership

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"towtank/agent/boundary"
)

// level is the protocol level of this agent. It increases when agents begin to rely on a new behaviour of their peers.
// Releases since 0.6 have this level.
const level = 5

// Metadata is the text that an agent advertises about itself in the memberlist, in the form "LEVEL:READINESS".
type Metadata string

// Leaving is the metadata of a node that leaves, because memberlist does not expose whether a member has left on
// purpose or has failed.
const Leaving Metadata = "leaving"

// MetadataOf returns the metadata of an agent with the given readiness.
func MetadataOf(r boundary.Readiness) Metadata { return Metadata(fmt.Sprintf("%d:%s", level, r)) }

// recordMetadata stores the metadata that memberlist has reported for the named node.
func (g *Gossip) recordMetadata(name string, metadata Metadata) {
	if name == g.cfg.Node {
		g.own.advertised = metadata
	}
	g.updatePeer(name, func(p *peer) { p.readMetadata(metadata) })
	g.markChanged()
}

// readMetadata stores the readiness from the metadata, or else marks the peer as older.
func (p *peer) readMetadata(metadata Metadata) {
	if metadata == Leaving {
		return
	}
	text, readiness, _ := strings.Cut(string(metadata), ":")
	peerLevel, _ := strconv.Atoi(text) // The earliest releases advertise no level.
	p.isOlder = peerLevel < level
	if !p.isOlder {
		p.setReadiness(boundary.Readiness(readiness))
	}
}

func (p *peer) setReadiness(r boundary.Readiness) { p.readiness, p.hasReadiness = r, true }

// assumedReadiness returns the peer's readiness. A peer that has advertised none counts as boundary.Recovering, so that
// it keeps the addresses that it has, and gets no other while a ready node can take it.
func (p peer) assumedReadiness() boundary.Readiness {
	if !p.hasReadiness || p.isOlder {
		return boundary.Recovering
	}
	return p.readiness
}

// ownMetadata is what this node wants to advertise, and how far that has got.
type ownMetadata struct {
	readiness boundary.Readiness
	isLeaving bool
	// advertised is this node's metadata according to memberlist.
	advertised Metadata
	// discarded counts the updates that memberlist has discarded since the metadata last changed.
	discarded int
	retry     *timer
}

// memberlist silently discards an update of the metadata if this node refutes a suspicion at the same moment, which is
// likely at the end of a partition. An update is therefore repeated until memberlist reports the new metadata.
const (
	// maxImmediateUpdates limits the attempts without a pause, because the agent's loop waits for them.
	maxImmediateUpdates = 100
	// updateRetryDelay is the pause before each further attempt.
	updateRetryDelay = time.Second
)

// Metadata returns the metadata that this node should advertise.
func (g *Gossip) Metadata() Metadata {
	if g.own.isLeaving {
		return Leaving
	}
	return MetadataOf(g.own.readiness)
}

// SetReadiness advertises whether this node can hold addresses from pools.
func (g *Gossip) SetReadiness(now time.Time, r boundary.Readiness) {
	g.now = now
	g.own.readiness = r
	g.detector.SetOwnReadiness(r)
	if !g.isStopped {
		g.advertise()
		g.checkSwitchesOf(g.claims.All()) // This node's own switch may have been down until now.
	}
}

// Leave is like Stop, but also advertises that this node leaves on purpose.
func (g *Gossip) Leave(now time.Time) {
	g.Stop(now)
	g.own.isLeaving = true
	g.advertise()
}

func (g *Gossip) advertise() {
	g.own.discarded = 0
	g.own.retry.stop()
	g.output.Advertise = true
}

// AdvertiseDone reports that the caller has carried out Output.Advertise. The update is repeated unless memberlist has
// passed the new metadata to MemberAlive.
func (g *Gossip) AdvertiseDone(now time.Time) {
	g.now = now
	g.own.retry.stop()
	if g.own.advertised == g.Metadata() {
		return
	}
	g.own.discarded++
	if g.own.discarded < maxImmediateUpdates {
		g.output.Advertise = true
		return
	}
	if g.own.discarded == maxImmediateUpdates {
		g.output.AdvertiseFailed = true
	}
	g.own.retry = g.after(updateRetryDelay, func() { g.output.Advertise = true })
}
