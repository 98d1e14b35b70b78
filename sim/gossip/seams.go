package gossip

import (
	"hash/fnv"
	"math/rand/v2"
	"time"

	"towtank/agent/boundary"
	"towtank/internal/agent/membership"
)

// seams returns the callbacks through which the failure detector of view v uses the simulated clock and network.
func (m *Members) seams(v *view) membership.Seams {
	name := fnv.New64a()
	_, _ = name.Write([]byte(v.node))
	return membership.Seams{
		Now:   m.time,
		After: func(d time.Duration, f func()) { m.after(v, d, "timer", f) },
		Ping: func(node string, done func(bool)) {
			m.ping(v, func() bool { return m.Up(node) && m.Reachable(v.node, node) }, done)
		},
		PingThroughSwitch: func(node string, done func(membership.SwitchResult)) { m.pingThroughSwitch(v, node, done) },
		Witness: func(done func(membership.UpstreamResult)) {
			hasRouter, hasServer := m.witnessesOf(v.node)
			if !hasRouter && !hasServer {
				m.soon(v, func() { done(membership.NoWitness) })
				return
			}
			m.ping(v, func() bool { return m.Witness(v.node) }, func(replied bool) {
				switch {
				case replied:
					done(membership.WitnessReplied)
				case hasRouter:
					done(membership.RouterSilent)
				default:
					done(membership.WitnessSilent)
				}
			})
		},
		Join: func(node string) {
			if m.connected(v.node, node) {
				m.soon(v, func() { m.joinOne(v, node) })
			}
		},
		Warn: func(node string) {
			for _, o := range m.sortedViews() {
				if v.members[o.node] && m.connected(v.node, o.node) {
					m.soon(o, func() { o.detector.Warned(node) })
				}
			}
		},
		Sharing: func() int { return len(v.members) + 1 },
		Random:  rand.New(rand.NewPCG(name.Sum64(), uint64(m.time().UnixNano()))).IntN,
		Changed: func() { v.changed = true },
		Dead: func(node string) {
			v.setReadiness(node, boundary.Ready)
			v.urgent = true
		},
	}
}

func (m *Members) time() time.Time {
	if m.Now != nil {
		return m.Now()
	}
	return m.now.Add(time.Hour) // the detector treats the zero time as unset
}

// ping simulates a ping by the agent with view v. If targetAnswers returns true now, ping calls done(true) without any
// virtual delay. If it returns false, ping calls targetAnswers again after pingTime, and passes that result to done.
func (m *Members) ping(v *view, targetAnswers func() bool, done func(bool)) {
	if targetAnswers() {
		m.soon(v, func() { done(true) })
	} else {
		m.after(v, pingTime, "no reply", func() { done(targetAnswers()) })
	}
}

// pingThroughSwitch simulates a ping by the agent with view v that passes the switch of the named node.
func (m *Members) pingThroughSwitch(v *view, node string, done func(membership.SwitchResult)) {
	result := membership.SwitchUnknown
	isFinal := func() bool {
		if m.PingThroughSwitch == nil {
			return true
		}
		switch replied, isSent := m.PingThroughSwitch(v.node, node); {
		case replied:
			result = membership.SwitchForwards
		case isSent:
			result = membership.SwitchStopped
		}
		return result != membership.SwitchStopped
	}
	m.ping(v, isFinal, func(bool) { done(result) })
}

// soon queues f for the agent with view v, without any virtual delay. All functions that are queued for that agent run
// in one event, because a large cluster that starts has a ping for each pair of nodes.
func (m *Members) soon(v *view, f func()) {
	v.replies = append(v.replies, f)
	if len(v.replies) > 1 {
		return
	}
	m.after(v, 0, "replies", func() {
		replies := v.replies
		v.replies = nil
		for _, f := range replies {
			f()
		}
	})
}

// after starts a timer for the agent with view v. When d has passed, the timer runs f, and then notifies the agent of
// any change in its view. f is dropped if the agent has stopped, and is deferred while the agent is paused.
func (m *Members) after(v *view, d time.Duration, label string, f func()) boundary.Timer {
	after, due := m.After, m.now.Add(d)
	if m.Starting != nil && v.started && !v.joined && d <= pingTime && label != "timer" {
		after = m.Starting
	}
	return after(d, v.node+" "+label, func() {
		m.now = due
		switch {
		case m.views[v.node] != v:
		case !m.Runs(v.node):
			v.paused = append(v.paused, f)
		default:
			f()
			m.notify(v)
		}
	})
}

// witnessesOf reports which kinds of witnesses the named node has.
func (m *Members) witnessesOf(node string) (hasRouter, hasServer bool) {
	switch {
	case m.Witness == nil:
		return false, false
	case m.HasWitnesses != nil:
		return m.HasWitnesses(node)
	}
	return m.HasRouter != nil && m.HasRouter(), true
}
