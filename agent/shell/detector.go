package shell

import (
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"towtank/internal/agent/membership"
)

// maxConcurrentPings limits the pings in flight, because each needs its own socket.
const maxConcurrentPings = 64

// noAnswerPrefix starts the message with which an agent warns the others that a node has stopped answering pings. The
// name of that node follows the prefix. See warnAll.
const noAnswerPrefix = "no answer "

// detectorSeams returns the callbacks that connect the failure detector to the real clock and network. The detector
// always runs with m.mu held.
func (m *Members) detectorSeams() membership.Seams {
	return membership.Seams{
		Now: time.Now, Random: rand.IntN, Changed: m.signalChange,
		After: func(d time.Duration, f func()) { time.AfterFunc(d, func() { m.runLocked(f) }) },
		Ping: func(name string, done func(bool)) {
			addr := m.addressOf(name)
			go func() {
				m.pingSlots <- struct{}{}
				replied := !m.stopped() && m.cfg.Ping(addr)
				<-m.pingSlots
				m.runLocked(func() { done(replied) })
			}()
		},
		PingThroughSwitch: func(name string, done func(membership.SwitchResult)) {
			go func() {
				m.pingSlots <- struct{}{}
				result := m.pingThroughSwitch(name)
				<-m.pingSlots
				m.runLocked(func() { done(result) })
			}()
		},
		Witness: func(done func(membership.UpstreamResult)) {
			go func() {
				testimony := m.probeWitnesses()
				m.runLocked(func() { done(testimony) })
			}()
		},
		Join: func(name string) {
			if addr, known := m.peers[name]; known && m.list != nil {
				// Join fails at once if no agent listens there. An agent that is only late is tried again later.
				go func() { _, _ = m.list.Join([]string{m.gossipAddress(addr)}) }()
			}
		},
		Warn:    func(name string) { go m.warnAll(name) },
		Sharing: func() int { return len(m.sharesPings) },
		Dead: func(name string) {
			delete(m.incompatible, name)
			if _, known := m.peers[name]; !known {
				m.forget(name)
			}
		},
	}
}

// pingThroughSwitch calls MembersConfig.PingThroughSwitch, and returns the result in the form that the failure detector
// uses.
func (m *Members) pingThroughSwitch(name string) membership.SwitchResult {
	if m.cfg.PingThroughSwitch == nil || m.stopped() {
		return membership.SwitchUnknown
	}
	switch replied, isSent := m.cfg.PingThroughSwitch(name); {
	case replied:
		return membership.SwitchForwards
	case isSent:
		return membership.SwitchStopped
	}
	return membership.SwitchUnknown
}

// runLocked runs f while holding mu. It skips f if the agent is shutting down.
func (m *Members) runLocked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.stopped() {
		f()
	}
}

// addressOf returns the IP address from which the named node's agent last answered. If that agent has not answered, it
// returns the address from the Node object. The caller holds mu.
func (m *Members) addressOf(name string) netip.Addr {
	if addr, heard := m.lastAddr[name]; heard {
		return addr
	}
	return m.peers[name]
}

// forget deletes the named node's readiness, gossip protocol level, last known address and address claims. It is called
// after the node has left both the cluster and the gossip. The caller holds mu.
func (m *Members) forget(name string) {
	delete(m.levelless, name)
	delete(m.readiness, name)
	delete(m.levels, name)
	delete(m.lastAddr, name)
	m.claims.Forget(name)
	delete(m.earlyClaims, name)
}

// probeWitnesses tests whether this node can reach its router or the API server, by calling MembersConfig.Witness. It
// returns the result in the form that the failure detector uses.
func (m *Members) probeWitnesses() membership.UpstreamResult {
	if m.cfg.Witness == nil {
		return membership.NoWitness
	}
	switch w := m.cfg.Witness(); {
	case w.Replied:
		return membership.WitnessReplied
	case w.HasRouter:
		return membership.RouterSilent
	case w.HasServer:
		return membership.WitnessSilent
	}
	return membership.NoWitness
}

// warnAll tells other agents that the named node has stopped answering pings. The recipients are the agents that take
// turns with this agent to ping nodes. The warning is sent to each of them directly, because gossip is slower, and
// agents of earlier releases would not pass it on.
func (m *Members) warnAll(name string) {
	var to []memberlist.Address
	m.mu.Lock()
	for other := range m.sharesPings {
		if addr, known := m.peers[other]; known && other != m.cfg.Node {
			to = append(to, memberlist.Address{Addr: m.gossipAddress(addr), Name: other})
		}
	}
	m.mu.Unlock()
	for _, a := range to {
		_ = m.list.SendToAddress(a, []byte(noAnswerPrefix+name)) // a loss is harmless: other pingers warn too
	}
}

func addrOf(n *memberlist.Node) netip.Addr {
	a, _ := netip.AddrFromSlice(n.Addr)
	return a.Unmap()
}
