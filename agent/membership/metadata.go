package membership

import (
	"strings"
	"time"

	"towtank/agent/boundary"
)

// Level is the protocol level of a release. It increases when agents begin to rely on a new behaviour of their peers.
type Level string

// The protocol levels. The earliest releases advertise none.
const (
	// LevelPingsAlone is the level of agents that do not take turns to ping a silent node, as agents of all later
	// levels do. They place shared addresses as later levels do.
	LevelPingsAlone Level = "1"
	// LevelHashOnly is the level of release 0.3. Its agents choose the node for an address by a hash, without regard to
	// the nodes' readiness or to the present holder.
	LevelHashOnly Level = "2"
	// LevelClaimless is the level of release 0.4. Its agents also advertise their readiness, but send no claims.
	LevelClaimless Level = "3"
	// LevelGradeless is the level of release 0.5. Its agents also send claims for the addresses that they hold, but the
	// claims have no boundary.Grade.
	LevelGradeless Level = "4"
	// CurrentLevel is the level of this release. Each claim has a boundary.Grade, which says how suitable its holder
	// is.
	CurrentLevel Level = "5"
)

// OlderLevels lists the levels before CurrentLevel that Config.Level supports.
var OlderLevels = []Level{LevelHashOnly, LevelClaimless, LevelGradeless}

// HasClaims reports whether agents of this level send and read claims. The empty level stands for CurrentLevel.
func (l Level) HasClaims() bool { return l == "" || l > LevelClaimless }

// Metadata is the text that an agent advertises about itself in the memberlist. It is "LEVEL:READINESS" from
// LevelClaimless, only the level before that, and empty in the earliest releases.
type Metadata string

// Leaving is the metadata of a node that leaves, because memberlist does not expose whether a member has left on
// purpose or has failed.
const Leaving Metadata = "leaving"

// MetadataOf returns the metadata of an agent of the given level, which must be LevelClaimless or later.
func MetadataOf(level Level, r boundary.Readiness) Metadata {
	return Metadata(string(level) + ":" + string(r))
}

func (m Metadata) hasReadiness() bool { return strings.Contains(string(m), ":") }

func (m Metadata) sharesPings() bool {
	return m != "" && m != Metadata(LevelPingsAlone) && m != Leaving
}

// recordMetadata stores the metadata that memberlist has reported for the named node.
func (g *Gossip) recordMetadata(name string, metadata Metadata) {
	if name == g.cfg.Node {
		g.own.advertised = metadata
	}
	g.updatePeer(name, func(p *peer) {
		p.isLevelless = metadata == ""
		p.readMetadata(metadata)
	})
	g.markChanged()
}

// readMetadata stores the level and the readiness from the metadata. If it has no readiness, the stored readiness is
// deleted, unless the node is leaving.
func (p *peer) readMetadata(metadata Metadata) {
	if level, readiness, found := strings.Cut(string(metadata), ":"); found {
		p.level = Level(level)
		p.setReadiness(boundary.Readiness(readiness))
	} else if metadata != Leaving {
		p.forgetReadiness()
	}
}

func (p *peer) setReadiness(r boundary.Readiness) { p.readiness, p.hasReadiness = r, true }

func (p *peer) forgetReadiness() { p.readiness, p.hasReadiness = boundary.Ready, false }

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
	switch {
	case g.own.isLeaving:
		return Leaving
	case g.cfg.Level < LevelClaimless:
		return Metadata(g.cfg.Level)
	}
	return MetadataOf(g.cfg.Level, g.own.readiness)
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
