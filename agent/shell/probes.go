package shell

import (
	"net/netip"

	"towtank/agent/membership"
)

// maxConcurrentPings limits the pings in flight, because each needs its own socket.
const maxConcurrentPings = 64

// ping calls MembersConfig.Ping once a slot is free.
func (m *Members) ping(addr netip.Addr) bool {
	m.pingSlots <- struct{}{}
	defer func() { <-m.pingSlots }()
	return !m.stopped() && m.cfg.Ping(addr)
}

// pingThroughSwitch calls MembersConfig.PingThroughSwitch, and returns the result in the form that the failure detector
// uses.
func (m *Members) pingThroughSwitch(name string) membership.SwitchResult {
	m.pingSlots <- struct{}{}
	defer func() { <-m.pingSlots }()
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
