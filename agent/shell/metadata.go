package shell

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
)

// gossipDelegate is the memberlist.Delegate of Members. It provides this node's metadata, and exchanges messages and
// state with other agents.
//
// The metadata is "LEVEL:READINESS": the protocol level of this release, and the node's boundary.Readiness. While the
// node leaves, the metadata is leavingMetadata instead, because memberlist does not expose whether a member left on
// purpose or failed.
type gossipDelegate struct{ m *Members }

const (
	leavingMetadata = "leaving"
	// currentLevel is the protocol level of this release. The level increases when agents begin to rely on a new
	// behaviour of their peers; the earliest releases advertise no level. From level 1 (levelPingsAlone), agents place
	// shared addresses in the same way. From level 2, they take turns to ping. Level 3 (levelClaimless) adds readiness,
	// level 4 (levelGradeless) adds claims, and level 5 adds grades.
	currentLevel    = "5"
	levelGradeless  = "4"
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

// SetReadiness advertises to the other agents whether this node can hold addresses from pools. It does not wait for the
// broadcast. It implements agent.Seams.SetReadiness.
func (m *Members) SetReadiness(r boundary.Readiness) {
	m.mu.Lock()
	m.ownReadiness = r
	m.detector.SetOwnReadiness(r)
	m.mu.Unlock()
	if !m.stopped() {
		_ = m.advertiseMetadata(time.Nanosecond) // the only error is that the broadcast is still under way
	}
}

// advertiseMetadata makes memberlist broadcast this node's current metadata, and waits for that until the timeout.
//
// memberlist silently discards the update if this node refutes a suspicion at the same moment, which is likely at the
// end of a partition. The update is therefore repeated until memberlist reports the new metadata.
func (m *Members) advertiseMetadata(timeout time.Duration) error {
	for {
		err := m.list.UpdateNode(timeout)
		wanted := string(gossipDelegate{m}.NodeMeta(0))
		m.mu.Lock()
		isAdvertised := m.advertisedMetadata == wanted
		m.mu.Unlock()
		if isAdvertised {
			return err
		}
		select {
		case <-m.down: // After Leave, memberlist ignores all updates.
			return err
		default:
		}
	}
}

// recordReadiness parses the gossip metadata of the named node, which has the form "LEVEL:READINESS". It stores the
// readiness and the level. If the metadata has no readiness, the stored readiness is deleted, unless the node is
// leaving. The caller holds mu.
func (m *Members) recordReadiness(name, meta string) {
	if level, readiness, reported := strings.Cut(meta, ":"); reported {
		m.readiness[name] = boundary.Readiness(readiness)
		m.levels[name] = level
	} else if meta != leavingMetadata {
		delete(m.readiness, name)
	}
}

// describeLevels sets the flags of the event e that show whether a node in e.Alive may run an older release: HashOnly,
// WithoutClaims and WithoutGrades. It uses the protocol level, a version number that each agent advertises. It also
// sets e.Readiness. The caller holds mu.
func (m *Members) describeLevels(e *boundary.MembersEvent) {
	hasLevel := func(level string) bool {
		return slices.ContainsFunc(e.Alive, func(name string) bool { return m.levels[name] == level })
	}
	e.Readiness, e.HashOnly = m.readinessOf(e.Alive)
	e.WithoutGrades = e.HashOnly || hasLevel(levelClaimless) || hasLevel(levelGradeless)
	// Agents before level 5 do not read the level in a greeting, and this agent has to use the same rules as they do.
	isLasting := func(name string) bool { return m.incompatible[name].isLasting }
	if e.WithoutGrades && slices.ContainsFunc(e.Alive, isLasting) {
		e.Readiness = nil
		e.HashOnly = true
	}
	e.WithoutClaims = e.HashOnly || hasLevel(levelClaimless)
}

// readinessOf computes the fields Readiness and HashOnly of a boundary.MembersEvent for the given live nodes. Normally,
// notReady has the readiness of each node that is not Ready, and hashOnly is false. If the readiness of any node is
// unknown, for example because it runs an old release, notReady is nil and hashOnly is true. The caller holds mu.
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

// incompatibleGrace is how long this agent goes on using a peer's last advertised readiness after finding that it
// cannot gossip with the peer. A stall or a slow join can cause that for a moment. Without a known readiness, the peer
// would be taken for an old release, and addresses could move to other nodes.
const incompatibleGrace = 3 * time.Second

// markLastingSoon schedules a check of the named node after the delay incompatibleGrace. If the node's agent then still
// cannot gossip with this one, the check sets the peer's isLasting flag. It also deletes the node's stored readiness,
// unless that agent has reported its readiness in its reply to greetingByte.
func (m *Members) markLastingSoon(name string) {
	time.AfterFunc(incompatibleGrace, func() {
		m.mu.Lock()
		if peer := m.incompatible[name]; peer.kind != notIncompatible {
			peer.isLasting = true
			m.incompatible[name] = peer
			if !peer.hasMetadata {
				delete(m.readiness, name)
			}
		}
		m.mu.Unlock()
		m.signalChange()
	})
}

// NotifyMsg dispatches a message from another agent by its prefix. The message is a boundary.Handover, a warning that a
// node has stopped answering pings, or a list of address claims.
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

// unattendedPrefix precedes the name of an unattended node in the result of LocalState. Such a node answers pings, but
// its agent has been down for longer than MembersConfig.Timeout.
const unattendedPrefix = "unattended:"

// gracePrefix starts an entry in the result of LocalState that says how much longer a node keeps its addresses although
// its agent is down.
const gracePrefix = "grace:"

// LocalState returns the state that memberlist does not exchange itself, as words separated by spaces. Each release
// ignores the words that it does not know. The words are:
//   - claims:JSON, with all known claims of nodes to addresses from pools.
//   - NAME, for a node whose agent does not respond but which still counts as alive. The word NAME=METADATA precedes it
//     if the node's readiness is known.
//   - unattended:NAME, for a node that answers pings but whose agent has been down for too long.
//   - grace:NAME=DURATION, after that word, if the node still keeps its addresses for that long.
func (w gossipDelegate) LocalState(bool) []byte {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	words := []string{encodeClaims(w.m.claims.All())}
	for _, name := range w.m.detector.Suspected() {
		if r, reported := w.m.readiness[name]; reported {
			words = append(words, name+"="+cmp.Or(w.m.levels[name], currentLevel)+":"+string(r))
		}
		words = append(words, name)
	}
	for _, name := range w.m.detector.Unattended() {
		words = append(words, unattendedPrefix+name)
		if left := w.m.detector.GraceLeft(name); left > 0 {
			words = append(words, gracePrefix+name+"="+left.Round(time.Millisecond).String())
		}
	}
	return []byte(strings.Join(words, " "))
}

// MergeRemoteState merges the result of another agent's LocalState into this agent's state. It always merges the
// address claims. It accepts reports about nodes whose agents do not respond only until this agent's initial join has
// finished. After that, this agent detects such nodes itself.
func (w gossipDelegate) MergeRemoteState(state []byte, _ bool) {
	m := w.m
	for word := range strings.FieldsSeq(string(state)) {
		if text, ok := strings.CutPrefix(word, claimsPrefix); ok {
			m.receiveClaims(text)
			continue
		}
		if text, ok := strings.CutPrefix(word, gracePrefix); ok {
			m.receiveGrace(text)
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

// receiveGrace tells the failure detector how much longer a node whose agent is down keeps its addresses. The argument
// text comes from another agent's LocalState, and has the form NAME=DURATION. It is ignored once this agent's initial
// join has finished.
func (m *Members) receiveGrace(text string) {
	name, duration, _ := strings.Cut(text, "=")
	left, err := time.ParseDuration(duration)
	m.runLocked(func() {
		if err == nil && !m.joined {
			m.detector.AdoptGrace(name, left)
		}
	})
}
