package trials

import (
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/journey"
)

// PeekStreams sends one packet on each stream of the scenario that keeps a single connection, rolls the packet back,
// and passes its result to visit. The connections that visit opens count as trials. An error in sending counts as a
// failure of the given rule.
func (s *Sender) PeekStreams(rule *invariant.Rule, visit func(*sim.Conn, sim.Flow, sim.Result, journey.Journey)) {
	s.sending = true
	err := s.cluster.World.PeekStreams(visit)
	s.sending = false
	if err != nil {
		s.reportError(rule, err)
	}
}
