package shell

import (
	"time"

	"github.com/hashicorp/memberlist"

	"towtank/agent/membership"
)

// step passes one input to m.gossip, by calling the function input under mu. It then carries out the output.
func (m *Members) step(input func(now time.Time)) {
	m.mu.Lock()
	input(time.Now())
	output := m.gossip.TakeOutput()
	m.setTimer(m.gossip.Deadline())
	m.mu.Unlock()
	m.carryOut(output)
}

// setTimer arranges a call of tick at the given deadline, or none if that is zero. The caller holds mu.
func (m *Members) setTimer(deadline time.Time) {
	if deadline.Equal(m.deadline) {
		return
	}
	m.deadline = deadline
	switch {
	case deadline.IsZero():
		m.timer.Stop()
	case m.timer == nil:
		m.timer = time.AfterFunc(time.Until(deadline), m.tick)
	default:
		m.timer.Reset(time.Until(deadline))
	}
}

func (m *Members) tick() {
	m.step(func(now time.Time) {
		m.deadline = time.Time{}
		m.gossip.Tick(now)
	})
}

// incompatibleMessage does not blame the keys, because the greeting is not encrypted and cannot show that they differ.
const incompatibleMessage = "A peer agent answers over TCP but not over gossip, and is treated as alive. " +
	"If this lasts, compare the agents' gossip keys"

// carryOut starts the work in output. It must not wait for the network, because memberlist holds its lock while it
// reports an event. Only Advertise takes that lock, and no event of memberlist causes it.
func (m *Members) carryOut(output membership.Output) {
	if output.Changed {
		select {
		case m.changed <- struct{}{}:
		default:
		}
	}
	m.broadcastClaims(output.Broadcast)
	for _, repeat := range output.Repeats {
		go m.repeatClaims(repeat)
	}
	if len(output.Warnings) > 0 {
		go m.sendWarnings(output.Warnings)
	}
	for _, request := range output.Requests {
		go func() {
			result := m.perform(request)
			m.step(func(now time.Time) { m.gossip.Done(now, request.ID, result) })
		}()
	}
	for _, peer := range output.MustReport {
		m.log.Info(incompatibleMessage, "peer", peer)
	}
	for _, peer := range output.Identified {
		m.log.V(2).Info(incompatibleMessage, "peer", peer)
	}
	if output.AdvertiseFailed {
		m.log.Error(nil, "Failed to advertise this node's state by gossip; other agents still see the previous state")
	}
	if output.Advertise {
		_ = m.list.UpdateNode(time.Nanosecond) // The only error is that the broadcast is still under way.
		m.step(m.gossip.AdvertiseDone)
	}
}

// perform does the I/O of a request, and waits for its result.
func (m *Members) perform(request membership.Request) (result membership.Result) {
	to := request.To
	switch request.Kind {
	case membership.Ping:
		result.OK = m.ping(to.Addr)
	case membership.PingThroughSwitch:
		result.Switch = m.pingThroughSwitch(to.Node)
	case membership.ProbeWitnesses:
		result.Upstream = m.probeWitnesses()
	case membership.Join, membership.Reconnect:
		_, err := m.list.Join([]string{m.gossipAddress(to.Addr)})
		if err != nil && request.Kind == membership.Join {
			m.log.V(2).Info("Failed to join gossip peer", "address", to.Addr, "err", err)
		}
		result.OK = err == nil
	case membership.Identify:
		result.Metadata, result.OK = m.port.greet(m.gossipAddress(to.Addr))
	}
	return result
}

// sendWarnings sends each warning in one UDP packet.
func (m *Members) sendWarnings(warnings []membership.Warning) {
	for _, w := range warnings {
		to := memberlist.Address{Addr: m.gossipAddress(w.To.Addr), Name: w.To.Node}
		_ = m.list.SendToAddress(to, []byte(noAnswerPrefix+w.SilentNode)) // A loss is harmless: other agents warn too.
	}
}

func (m *Members) numMembers() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.gossip.NumMembers()
}

func (m *Members) isMember(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.gossip.IsMember(name)
}
