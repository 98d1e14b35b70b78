package shell

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"towtank/agent/boundary"
)

// claimsPrefix begins a list of boundary.Claim in JSON. It is a gossip message, or a word of LocalState. Earlier
// releases ignore both.
const claimsPrefix = "claims:"

// claimsPerMessage keeps a message within one UDP packet if node names have a usual length.
const claimsPerMessage = 6

// claimRetransmits is twice memberlist's default. In a long queue, each copy of a message goes to a random node, and
// with the default about one message in 250 would miss one of three nodes until the next exchange of states.
const claimRetransmits = 8

// Claim is agent.Seams.Claim.
func (m *Members) Claim(claims []boundary.Claim) { m.mergeClaims(m.claims.Own, claims) }

// mergeClaims records claims, and passes the news on by gossip.
func (m *Members) mergeClaims(merge func([]boundary.Claim, time.Time) []boundary.Claim, claims []boundary.Claim) {
	m.mu.Lock()
	news := merge(claims, time.Now())
	m.mu.Unlock()
	if len(news) == 0 {
		return
	}
	m.signalChange()
	for some := range slices.Chunk(news, claimsPerMessage) {
		m.queueClaims(some)
	}
}

func (m *Members) queueClaims(claims []boundary.Claim) {
	const largest = 1100 // memberlist's packets have 1,400 bytes, and a larger message would never be sent
	if text := encodeClaims(claims); len(text) <= largest || len(claims) == 1 {
		m.broadcasts.QueueBroadcast(broadcast(text))
		return
	}
	m.queueClaims(claims[:len(claims)/2])
	m.queueClaims(claims[len(claims)/2:])
}

// encodeClaims returns a text without spaces.
func encodeClaims(claims []boundary.Claim) string {
	data, _ := json.Marshal(claims) // it cannot fail for these types
	return claimsPrefix + string(data)
}

// receiveClaims takes the text that follows claimsPrefix.
func (m *Members) receiveClaims(text string) {
	var claims []boundary.Claim
	if err := json.Unmarshal([]byte(text), &claims); err != nil {
		m.log.Error(err, "The claims of another agent could not be read")
		return
	}
	m.mergeClaims(m.claims.Merge, claims)
}

// broadcast is a memberlist.UniqueBroadcast.
type broadcast string

func (b broadcast) Message() []byte                     { return []byte(b) }
func (broadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (broadcast) UniqueBroadcast()                      {}
func (broadcast) Finished()                             {}
