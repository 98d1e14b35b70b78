package membership

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
)

// Output is the work that the inputs of a Gossip have caused. Its parts may be carried out in any order.
type Output struct {
	// Changed is set if TakeEvent may return a new event.
	Changed bool
	// Broadcast has the claims to spread by gossip.
	Broadcast []boundary.Claim
	Repeats   []Repeat
	Warnings  []Warning
	Requests  []Request
	// Advertise is set if memberlist should broadcast the result of Gossip.Metadata. Call Gossip.AdvertiseDone once
	// memberlist has accepted or discarded the update.
	Advertise bool
	// AdvertiseFailed is set when memberlist has discarded so many updates that further attempts are delayed.
	AdvertiseFailed bool
	// Identified lists the peers that have become incompatible, or that answer again. MustReport lists the peers whose
	// incompatibility needs the attention of an administrator, once for each kind.
	Identified, MustReport []string
}

// Target is a node, and the address at which to contact it.
type Target struct {
	Node string
	Addr netip.Addr
}

// Repeat is a message with claims, to be sent reliably. Its recipient calls Gossip.ReceiveClaims.
type Repeat struct {
	To     Target
	Claims []boundary.Claim
}

// Warning is a message that SilentNode has stopped replying to pings. It may be lost, because other agents warn too.
// Its recipient calls Gossip.ReceiveWarning.
type Warning struct {
	To         Target
	SilentNode string
}

// Request is an operation on the network. The caller must pass its result to Gossip.Done, also if it fails.
type Request struct {
	ID   RequestID
	Kind RequestKind
	To   Target
}

// RequestID identifies a Request among those of one Gossip.
type RequestID uint64

// RequestKind is the operation of a Request.
type RequestKind int

const (
	// Ping sends ICMP echo requests to the target, as Seams.Ping describes. It sets Result.OK if the target replies.
	Ping RequestKind = iota + 1
	// PingThroughSwitch pings through the Open vSwitch of the target, which has no address. It sets Result.Switch.
	PingThroughSwitch
	// ProbeWitnesses probes the router and the API servers. It has no target, and sets Result.Upstream.
	ProbeWitnesses
	// Join exchanges the members and the State with the target's agent. It sets Result.OK if that succeeds.
	Join
	// Reconnect is a Join of an agent that is known not to respond. It is repeated often, and usually fails.
	Reconnect
	// Identify tests whether the target's agent runs but cannot gossip with this agent. It sets Result.OK and
	// Result.Metadata.
	Identify
)

// Result is the outcome of a Request. Each RequestKind says which fields it sets.
type Result struct {
	OK       bool
	Switch   SwitchResult
	Upstream UpstreamResult
	// Metadata is empty unless the agent has included it in its greeting.
	Metadata Metadata
}

// TakeOutput returns the work that the inputs have caused since the previous call.
func (g *Gossip) TakeOutput() Output {
	output := g.output
	g.output = Output{}
	return output
}

// Done continues with the result of the Request with the given ID. It ignores a request that Stop has cancelled.
func (g *Gossip) Done(now time.Time, id RequestID, result Result) {
	g.now = now
	if done := g.pending[id]; done != nil {
		delete(g.pending, id)
		done(result)
	}
}

// request adds a Request to the output. Done passes its result to the function done.
func (g *Gossip) request(kind RequestKind, to Target, done func(Result)) {
	if g.isStopped {
		return
	}
	g.lastRequestID++
	g.pending[g.lastRequestID] = done
	g.output.Requests = append(g.output.Requests, Request{ID: g.lastRequestID, Kind: kind, To: to})
}

func (g *Gossip) markChanged() { g.output.Changed = true }
