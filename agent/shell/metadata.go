package shell

import (
	"bytes"
	"strings"
	"time"

	"towtank/agent/boundary"
)

// gossipDelegate is what a member tells the others of itself: "LEVEL:READINESS", or that it is leaving. memberlist knows who
// left, and does not say.
type gossipDelegate struct{ m *Members }

const (
	leavingMetadata = "leaving"
	// currentLevel counts the changes of what agents rely on in each other. Earlier releases have no metadata. From levelPingsAlone
	// on they place shared addresses alike, and after it they take turns to ping. Level 3 adds the readiness,
	// and level 4 the claims.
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

// SetReadiness is agent.Seams.SetReadiness.
func (m *Members) SetReadiness(r boundary.Readiness) {
	m.mu.Lock()
	m.ownReadiness = r
	m.mu.Unlock()
	if !m.stopped() {
		_ = m.list.UpdateNode(time.Nanosecond) // the only error is that the broadcast is still under way
	}
}

// recordReadiness reads the metadata of a member. The caller holds mu.
func (m *Members) recordReadiness(name, meta string) {
	if level, readiness, reported := strings.Cut(meta, ":"); reported {
		m.readiness[name] = boundary.Readiness(readiness)
		m.claimless[name] = level == levelClaimless
	} else if meta != leavingMetadata {
		delete(m.readiness, name)
	}
}

// readinessOf returns two fields of a boundary.MembersEvent. The caller holds mu.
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

// incompatibleGrace is how long a stranger is assumed to be of this release. A stall or a slow join makes an agent a
// stranger for a moment, which must move no address.
const incompatibleGrace = 3 * time.Second

// forgetReadinessSoon forgets what a member has reported, if it remains a stranger.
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

// NotifyMsg takes what SendHandover, warnAll and mergeClaims send.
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

// unattendedPrefix begins a word of LocalState.
const unattendedPrefix = "unattended:"

// LocalState has what memberlist does not tell another agent, as words. Releases ignore the words that they do not
// know.
//
//	NAME=METADATA NAME   a member that is silent and still counts
//	unattended:NAME      see boundary.MembersEvent
//	claims:JSON          all claims
func (w gossipDelegate) LocalState(bool) []byte {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	words := []string{encodeClaims(w.m.claims.All())}
	for _, name := range w.m.detector.Silent() {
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

// MergeRemoteState takes the claims. Only an agent that starts takes the members: later it hears itself who falls
// silent.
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
