package shell

import (
	"bytes"
	"strings"
	"time"

	"towtank/agent/boundary"
)

// metadata is what a member tells the others of itself: "LEVEL:READINESS", or that it is leaving. memberlist knows who
// left, and does not say.
type metadata struct{ m *Members }

const (
	leaving = "leaving"
	// level counts the changes of what agents rely on in each other. Earlier releases have no metadata. From levelAlone
	// on they place shared addresses alike, and after it they take turns to ping. Level 3 adds the readiness.
	level      = "3"
	levelAlone = "1"
)

func metadataOf(r boundary.Readiness) string { return level + ":" + string(r) }

func (w metadata) NodeMeta(int) []byte {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	if w.m.leaving {
		return []byte(leaving)
	}
	return []byte(metadataOf(w.m.own))
}

// SetReadiness is agent.Seams.SetReadiness.
func (m *Members) SetReadiness(r boundary.Readiness) {
	m.mu.Lock()
	m.own = r
	m.mu.Unlock()
	if !m.stopped() {
		_ = m.list.UpdateNode(time.Nanosecond) // the only error is that the broadcast is still under way
	}
}

// noteReadiness reads the metadata of a member. The caller holds mu.
func (m *Members) noteReadiness(name, meta string) {
	if _, readiness, reported := strings.Cut(meta, ":"); reported {
		m.readiness[name] = boundary.Readiness(readiness)
	} else if meta != leaving {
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

// strangerGrace is how long a stranger is assumed to be of this release. A stall or a slow join makes an agent a
// stranger for a moment, which must move no address.
const strangerGrace = 3 * time.Second

// forgetReadinessSoon forgets what a member has reported, if it remains a stranger.
func (m *Members) forgetReadinessSoon(name string) {
	time.AfterFunc(strangerGrace, func() {
		m.mu.Lock()
		if m.strangers[name].kind != noStranger {
			delete(m.readiness, name)
		}
		m.mu.Unlock()
		m.tell(false)
	})
}

// NotifyMsg takes what SendHandover and warnAll send.
func (w metadata) NotifyMsg(b []byte) {
	if data, ok := bytes.CutPrefix(b, []byte(handoverPrefix)); ok {
		w.m.receiveHandover(data)
	} else if name, ok := strings.CutPrefix(string(b), noAnswer); ok {
		w.m.warned(name)
	}
}

func (metadata) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState tells who joins which members are silent and still count: memberlist tells it only of the others. Each is
// listed as NAME=METADATA, which earlier releases ignore, and as NAME.
func (w metadata) LocalState(bool) []byte {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	var words []string
	for _, name := range w.m.stillCount() {
		if r, reported := w.m.readiness[name]; reported {
			words = append(words, name+"="+metadataOf(r))
		}
		words = append(words, name)
	}
	return []byte(strings.Join(words, " "))
}

// MergeRemoteState has an agent that starts wait for those, too. Later it hears itself who falls silent.
func (w metadata) MergeRemoteState(state []byte, _ bool) {
	for _, word := range strings.Fields(string(state)) {
		name, meta, hasMeta := strings.Cut(word, "=")
		w.m.mu.Lock()
		addr, known := w.m.peers[name]
		known = known && !w.m.joined && name != w.m.cfg.Node
		if known && hasMeta && !w.m.members[name] {
			w.m.noteReadiness(name, meta)
		}
		w.m.mu.Unlock()
		if known {
			w.m.silent(name, addr)
		}
	}
}
