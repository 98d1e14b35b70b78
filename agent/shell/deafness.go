package shell

import "time"

// memberlist probes one member at a time. If a firewall blocks this node's gossip, memberlist therefore takes minutes
// to lose the members of a large cluster. The first of them would seem to have failed while all others still work. A
// working agent receives several packets a second, so a lack of packets shows the fault at once.

const (
	// deafAfter is the number of consecutive checks without a packet after which all members count as unresponsive.
	deafAfter         = 2
	deafCheckInterval = time.Second
)

// watchForDeafness checks periodically whether gossip packets still arrive, until this agent stops. While none arrive,
// all other members count as unresponsive.
func (m *Members) watchForDeafness() {
	ticker := time.NewTicker(deafCheckInterval)
	defer ticker.Stop()
	for quietChecks := 0; ; {
		select {
		case <-ticker.C:
		case <-m.stop:
			return
		}
		quietChecks++
		if m.port.hasReceived.Swap(false) {
			quietChecks = 0
		}
		m.runLocked(func() { m.setDeaf(quietChecks >= deafAfter && len(m.members) > 1) })
	}
}

// setDeaf records whether this agent has stopped receiving gossip packets. On a change, it tells the failure detector
// that all members have stopped responding (isDeaf is true), or respond again. The caller holds mu.
func (m *Members) setDeaf(isDeaf bool) {
	if isDeaf == m.isDeaf {
		return
	}
	m.isDeaf = isDeaf
	for name := range m.members {
		if isDeaf {
			m.detector.Lost(name)
		} else {
			m.detector.Heard(name)
		}
	}
	m.signalChange()
}

// responsiveMembers returns the names in the memberlist. While this agent receives no gossip packets, it omits the
// members that the failure detector considers unresponsive. The caller holds mu.
func (m *Members) responsiveMembers() (names []string) {
	for name := range m.members {
		if !m.isDeaf || !m.detector.IsWatched(name) {
			names = append(names, name)
		}
	}
	return names
}
