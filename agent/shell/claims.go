package shell

import (
	"encoding/json"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"towtank/agent/boundary"
)

// claimsPrefix marks a JSON list of boundary.Claim values that is sent to other agents. The list is either a UDP or TCP
// message of its own, or one word in the result of LocalState. Releases that do not know claims ignore both forms.
const claimsPrefix = "claims:"

// claimsPerMessage is the maximum number of address claims in one gossip message. It keeps the message within one UDP
// packet if node names have a usual length.
const claimsPerMessage = 6

// claimRetransmits is memberlist's retransmit multiplier for the gossip messages that carry address claims. It is twice
// the default. In a long queue, each copy of a message goes to a random node. With the default, about one message in
// 250 would miss one of three nodes until memberlist's next full state exchange.
const claimRetransmits = 8

// Claim records this node's claims, which announce that it holds or has released addresses from ExternalIPPools. It
// gossips the new claims to the other agents, and collects them for repeatClaims. It implements agent.Seams.Claim.
func (m *Members) Claim(claims []boundary.Claim) {
	news := m.mergeClaims(m.claims.Own, claims)
	if len(news) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.recentClaims) == 0 {
		time.AfterFunc(repeatDelay, m.repeatClaims)
	}
	m.recentClaims = append(m.recentClaims, news...)
}

const (
	// repeatDelay is how long claims are collected for repeatClaims. It limits the rate of connections, and gives the
	// gossip time to tell the other agents that the holder is ready.
	repeatDelay = time.Second
	// maxRepeatRecipients covers all members of a cluster with fewer than ten nodes. In larger clusters, memberlist
	// sends at least twice as many copies of each gossip message, which is enough to reach the remaining members.
	maxRepeatRecipients = 8
)

// repeatClaims sends this node's recent claims to other members over TCP, unless one gossip message can hold them. A
// member of a small cluster could otherwise miss one of many messages until the next full state exchange.
func (m *Members) repeatClaims() {
	m.mu.Lock()
	claims := m.recentClaims
	m.recentClaims = nil
	m.mu.Unlock()
	if len(claims) <= claimsPerMessage || m.stopped() {
		return
	}
	message := []byte(encodeClaims(claims))
	for name, addr := range m.someOtherMembers(maxRepeatRecipients) {
		go func() {
			if err := m.sendOverTCP(name, addr, message); err != nil {
				m.log.V(2).Info("Failed to repeat address claims", "peer", name, "err", err)
			}
		}()
	}
}

// someOtherMembers returns the addresses of up to limit members other than this node, by name.
func (m *Members) someOtherMembers(limit int) map[string]netip.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()
	chosen := map[string]netip.Addr{}
	for name := range m.members {
		if len(chosen) == limit {
			break
		}
		if addr, known := m.peers[name]; known && name != m.cfg.Node {
			chosen[name] = addr
		}
	}
	return chosen
}

// mergeClaims passes the given address claims to the function merge, while holding mu. That function returns the claims
// that have changed. If there are any, mergeClaims notifies the loop, queues them for gossip, and returns them.
func (m *Members) mergeClaims(
	merge func([]boundary.Claim, time.Time) []boundary.Claim, claims []boundary.Claim,
) []boundary.Claim {
	m.mu.Lock()
	news := merge(claims, time.Now())
	m.mu.Unlock()
	if len(news) == 0 {
		return nil
	}
	m.signalChange()
	for some := range slices.Chunk(news, claimsPerMessage) {
		m.queueClaims(some)
	}
	return news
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

// receiveClaims decodes the address claims that another agent has sent, and merges them into the claims that this agent
// knows. The parameter text is the JSON that follows claimsPrefix in the message.
func (m *Members) receiveClaims(text string) {
	var claims []boundary.Claim
	if err := json.Unmarshal([]byte(text), &claims); err != nil {
		m.log.Error(err, "Failed to decode the claims of another agent")
		return
	}
	m.mergeClaims(m.claims.Merge, m.holdBackEarlyClaims(claims))
}

// maxClaimDelay is how long a claim waits for its holder to become a member.
const maxClaimDelay = 3 * time.Second

// holdBackEarlyClaims sets aside the new claims of nodes that do not count as alive, and returns the other claims.
//
// When a partition ends, claims cross it with the first exchange. Their holders become members only later, once they
// have refuted their deaths. In between, this agent would see the claim of a dead node, and would override it.
func (m *Members) holdBackEarlyClaims(claims []boundary.Claim) (others []boundary.Claim) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.joined || m.detector.IsIsolated() {
		return claims // The agent waits for this exchange, and must know all claims before it acts.
	}
	suspected := m.detector.Suspected()
	for _, claim := range claims {
		holder := claim.Holder
		_, isIncompatible := m.incompatible[holder]
		isAlive := m.members[holder] || isIncompatible || slices.Contains(suspected, holder)
		isWithdrawal := claim.Released || claim.Grade == boundary.GradeVacant
		if isAlive || isWithdrawal || !m.claims.IsNew(claim) {
			others = append(others, claim)
			continue
		}
		if len(m.earlyClaims[holder]) == 0 {
			time.AfterFunc(maxClaimDelay, func() { m.mergeEarlyClaims(holder) })
		}
		m.earlyClaims[holder] = append(m.earlyClaims[holder], claim)
	}
	return others
}

// mergeEarlyClaims merges the claims of the given node that holdBackEarlyClaims has set aside.
func (m *Members) mergeEarlyClaims(holder string) {
	m.mu.Lock()
	claims := m.earlyClaims[holder]
	delete(m.earlyClaims, holder)
	m.mu.Unlock()
	m.mergeClaims(m.claims.Merge, claims)
}

// broadcast is a gossip message that never replaces another queued message. It implements memberlist.UniqueBroadcast.
type broadcast string

func (b broadcast) Message() []byte                     { return []byte(b) }
func (broadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (broadcast) UniqueBroadcast()                      {}
func (broadcast) Finished()                             {}
