package shell

import "time"

// memberlist probes one member at a time. If a firewall blocks this node's gossip, it therefore loses the members of a
// large cluster only over minutes, and the first of them would seem to have failed while all others still work. A
// working agent receives several packets a second, so a lack of packets shows the fault at once.

const (
	// deafAfter is the number of consecutive checks without a packet after which all members count as unresponsive.
	deafAfter         = 2
	deafCheckInterval = time.Second
)

// watchForDeafness checks periodically whether gossip packets still arrive, until this agent stops.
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

// setDeaf reports all members to the failure detector as lost, or as heard again. The caller holds mu.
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

// responsiveMembers returns the members of the memberlist, except those that the failure detector has been told are
// lost. The caller holds mu.
func (m *Members) responsiveMembers() (names []string) {
	for name := range m.members {
		if !m.isDeaf || !m.detector.IsWatched(name) {
			names = append(names, name)
		}
	}
	return names
}
