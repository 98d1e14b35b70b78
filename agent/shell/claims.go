package shell

import (
	"encoding/json"
	"slices"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/membership"
)

// claimsPrefix marks a JSON list of boundary.Claim values that is sent to other agents. The list is either a UDP or TCP
// message of its own, or one word in the result of LocalState. Releases that do not know claims ignore both forms.
const claimsPrefix = "claims:"

// claimRetransmits is memberlist's retransmit multiplier for the gossip messages that carry address claims. It is twice
// the default. In a long queue, each copy of a message goes to a random node. With the default, about one message in
// 250 would miss one of three nodes until memberlist's next full state exchange.
const claimRetransmits = 8

// broadcastClaims queues the given address claims for gossip.
func (m *Members) broadcastClaims(claims []boundary.Claim) {
	for some := range slices.Chunk(claims, membership.ClaimsPerMessage) {
		m.queueClaims(some)
	}
}

// repeatClaims sends address claims to another agent over TCP.
func (m *Members) repeatClaims(r membership.Repeat) {
	if err := m.sendOverTCP(r.To, []byte(encodeClaims(r.Claims))); err != nil {
		m.log.V(2).Info("Failed to repeat address claims", "peer", r.To.Node, "err", err)
	}
}

// queueClaims queues the given address claims for broadcast to the other agents. It splits the list until each message
// fits in a packet or has only one claim.
func (m *Members) queueClaims(claims []boundary.Claim) {
	const largest = 1100 // memberlist's packets have 1,400 bytes, and a larger message would never be sent
	if text := encodeClaims(claims); len(text) <= largest || len(claims) == 1 {
		m.broadcasts.QueueBroadcast(broadcast(text))
		return
	}
	m.queueClaims(claims[:len(claims)/2])
	m.queueClaims(claims[len(claims)/2:])
}

// encodeClaims returns claimsPrefix followed by the given address claims in JSON. The result has no spaces, because
// LocalState uses spaces as separators.
func encodeClaims(claims []boundary.Claim) string {
	data, _ := json.Marshal(claims) // it cannot fail for these types
	return claimsPrefix + string(data)
}

// decodeClaims returns the address claims in text, which is the JSON that follows claimsPrefix. It logs an invalid
// text, and returns no claims for it.
func decodeClaims(text string, log klog.Logger) (claims []boundary.Claim) {
	if err := json.Unmarshal([]byte(text), &claims); err != nil {
		log.Error(err, "Failed to decode the claims of another agent")
		return nil
	}
	return claims
}

// broadcast is a gossip message that never replaces another queued message. It implements memberlist.UniqueBroadcast.
type broadcast string

func (b broadcast) Message() []byte                     { return []byte(b) }
func (broadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (broadcast) UniqueBroadcast()                      {}
func (broadcast) Finished()                             {}
