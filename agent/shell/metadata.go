package shell

import (
	"bytes"
	"strings"
	"time"

	"towtank/agent/boundary"
)

// gossipDelegate is the memberlist.Delegate of Members. It provides this node's metadata, and exchanges messages and
// state with other agents. The metadata is "LEVEL:READINESS", or leavingMetadata, because memberlist does not expose
// whether a member left on purpose or failed.
type gossipDelegate struct{ m *Members }

const (
	leavingMetadata = "leaving"
	// currentLevel is the protocol level of this release. The level increases when agents begin to rely on a new
	// behaviour of their peers; the earliest releases advertise no level. From level 1 (levelPingsAlone), agents place
	// shared addresses in the same way. From level 2, they take turns to ping. Level 3 (levelClaimless) adds readiness,
	// and level 4 adds claims.
	currentLevel    = "4"
	levelClaimless  = "3"
	levelPingsAlone = "1"
)

func metadataOf(r boundary.Readiness) string { return currentLevel + ":" + string(r) }

func (w gossipDelegate) NodeMeta(int) []byte {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	if w.m.leaving {
		return []byte(leavingMetadata)
	}
	return []byte(metadataOf(w.m.ownReadiness))
}

// SetReadiness advertises r as this node's readiness to the other agents, without waiting for the broadcast. It
// implements agent.Seams.SetReadiness.
func (m *Members) SetReadiness(r boundary.Readiness) {
	m.mu.Lock()
	m.ownReadiness = r
	m.mu.Unlock()
	if !m.stopped() {
		_ = m.list.UpdateNode(time.Nanosecond) // the only error is that the broadcast is still under way
	}
}

// recordReadiness stores the readiness in a member's metadata, and whether the member's level lacks claims. If meta has
// no readiness, the stored one is deleted, unless the member is leaving. The caller holds mu.
func (m *Members) recordReadiness(name, meta string) {
	if level, readiness, reported := strings.Cut(meta, ":"); reported {
		m.readiness[name] = boundary.Readiness(readiness)
		m.claimless[name] = level == levelClaimless
	} else if meta != leavingMetadata {
		delete(m.readiness, name)
	}
}

// readinessOf returns the readiness of each node in alive that is not Ready. If any node in alive has reported no
// readiness, it returns nil and true instead. The results are the fields Readiness and HashOnly of a
// boundary.MembersEvent. The caller holds mu.
func (m *Members) readinessOf(alive []string) (notReady map[string]boundary.Readiness, hashOnly bool) {
	for _, name := range alive {
		r, reported := m.readiness[name]
		if !reported {
			return nil, true
		}
		if r != boundary.Ready {
			if notReady == nil {
				notReady = map[string]boundary.Readiness{}
			}
			notReady[name] = r
		}
	}
	return notReady, false
}

// incompatibleGrace is how long an incompatible peer keeps its last readiness, and so is assumed to run this release. A
// stall or a slow join makes an agent look incompatible for a moment, which must not move any address.
const incompatibleGrace = 3 * time.Second

// forgetReadinessSoon deletes the stored readiness of the named peer after incompatibleGrace, if the peer is still
// incompatible then.
func (m *Members) forgetReadinessSoon(name string) {
	time.AfterFunc(incompatibleGrace, func() {
		m.mu.Lock()
		if m.incompatible[name].kind != notIncompatible {
			delete(m.readiness, name)
		}
		m.mu.Unlock()
		m.signalChange()
	})
}

// NotifyMsg dispatches a message from another agent by its prefix: a handover, a warning from warnAll, or claims.
func (w gossipDelegate) NotifyMsg(b []byte) {
	if data, ok := bytes.CutPrefix(b, []byte(handoverPrefix)); ok {
		w.m.receiveHandover(data)
	} else if name, ok := strings.CutPrefix(string(b), noAnswerPrefix); ok {
		w.m.runLocked(func() { w.m.detector.Warned(name) })
	} else if text, ok := strings.CutPrefix(string(b), claimsPrefix); ok {
		w.m.receiveClaims(text)
	}
}

func (w gossipDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	return w.m.broadcasts.GetBroadcasts(overhead, limit)
}

// unattendedPrefix starts a word of LocalState that names an unattended node: one that answers pings, but whose agent
// has been down for longer than the timeout.
const unattendedPrefix = "unattended:"

// LocalState returns the state that memberlist does not exchange itself, as words separated by spaces. Each release
// ignores the words that it does not know.
//
//	NAME=METADATA NAME   a member that is silent but still counts as alive
//	unattended:NAME      see boundary.MembersEvent
//	claims:JSON          all claims
func (w gossipDelegate) LocalState(bool) []byte {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	words := []string{encodeClaims(w.m.claims.All())}
	for _, name := range w.m.detector.Suspected() {
		if r, reported := w.m.readiness[name]; reported && w.m.claimless[name] {
			words = append(words, name+"="+levelClaimless+":"+string(r))
		} else if reported {
			words = append(words, name+"="+metadataOf(r))
		}
		words = append(words, name)
	}
	for _, name := range w.m.detector.Unattended() {
		words = append(words, unattendedPrefix+name)
	}
	return []byte(strings.Join(words, " "))
}

// MergeRemoteState merges the LocalState of another agent. It always merges the claims. It adopts silent and unattended
// nodes only until the initial join has finished; after that, this agent detects them itself.
func (w gossipDelegate) MergeRemoteState(state []byte, _ bool) {
	m := w.m
	for word := range strings.FieldsSeq(string(state)) {
		if text, ok := strings.CutPrefix(word, claimsPrefix); ok {
			m.receiveClaims(text)
			continue
		}
		word, unattended := strings.CutPrefix(word, unattendedPrefix)
		name, meta, hasMeta := strings.Cut(word, "=")
		m.runLocked(func() {
			if _, known := m.peers[name]; !known || m.joined || m.members[name] {
				return
			}
			if hasMeta {
				m.recordReadiness(name, meta)
			}
			m.detector.Adopt(name, unattended)
		})
	}
	m.runLocked(m.detector.Exchanged)
}
