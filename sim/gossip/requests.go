package gossip

import (
	"towtank/agent/membership"
)

// perform carries out a request of the agent's Gossip, and arranges for the result to arrive.
func (a *agent) perform(request membership.Request) {
	m := a.members
	done := func(result membership.Result) { a.gossip.Done(m.time(), request.ID, result) }
	target := request.To.Node
	switch request.Kind {
	case membership.Ping:
		a.ping(done, func() (membership.Result, bool) {
			replied := m.Up(target) && m.Reachable(a.node, target)
			return membership.Result{OK: replied}, replied
		})
	case membership.PingThroughSwitch:
		a.ping(done, func() (membership.Result, bool) {
			result := m.pingThroughSwitch(a.node, target)
			return membership.Result{Switch: result}, result != membership.SwitchStopped
		})
	case membership.ProbeWitnesses:
		a.ping(done, func() (membership.Result, bool) {
			result := m.probeWitnesses(a.node)
			isFinal := result == membership.WitnessReplied || result == membership.NoWitness
			return membership.Result{Upstream: result}, isFinal
		})
	case membership.Join, membership.Reconnect:
		a.tryJoin(target, done)
	case membership.Identify:
		done(membership.Result{}) // All simulated agents have the same key.
	}
}

// ping passes the result of the function try to done. If that result is not final, it tries once more after pingTime.
func (a *agent) ping(done func(membership.Result), try func() (result membership.Result, isFinal bool)) {
	if result, isFinal := try(); isFinal {
		a.post(func() { done(result) })
		return
	}
	a.postAfter(pingTime, a.isStarting(), "no reply", func() {
		result, _ := try()
		done(result)
	})
}

// tryJoin joins the agent of the named node. A join that fails takes no time, and needs no event.
func (a *agent) tryJoin(node string, done func(membership.Result)) {
	other := a.members.agentOf(node)
	if !a.reaches(other) {
		done(membership.Result{})
		return
	}
	a.post(func() {
		isConnected := a.reaches(other)
		if isConnected {
			a.join(other)
		}
		done(membership.Result{OK: isConnected})
	})
}

func (m *Members) pingThroughSwitch(from, to string) membership.SwitchResult {
	if m.PingThroughSwitch == nil {
		return membership.SwitchUnknown
	}
	switch replied, isSent := m.PingThroughSwitch(from, to); {
	case replied:
		return membership.SwitchForwards
	case isSent:
		return membership.SwitchStopped
	}
	return membership.SwitchUnknown
}

func (m *Members) probeWitnesses(node string) membership.UpstreamResult {
	switch hasRouter, hasServer := m.witnessesOf(node); {
	case !hasRouter && !hasServer:
		return membership.NoWitness
	case m.Witness(node):
		return membership.WitnessReplied
	case hasRouter:
		return membership.RouterSilent
	}
	return membership.WitnessSilent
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
