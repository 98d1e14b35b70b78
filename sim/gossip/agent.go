package gossip

import (
	"time"

	"towtank/agent/boundary"
	"towtank/agent/membership"
)

// agent drives the membership.Gossip of one agent process, as agent/shell does on a real node.
type agent struct {
	members *Members
	id      nodeID
	node    string
	// serial distinguishes this process from the node's earlier and later ones.
	serial int
	gossip *membership.Gossip
	// list is the agent's memberlist, by node ID. It may be shorter than Members.names.
	list []entry
	// hasPeers is set once SetPeers has been called.
	hasPeers bool

	// inbox has the messages, results and timeouts that the agent has not handled yet.
	inbox               []func()
	isDeliveryScheduled bool
	// hasChanged is set if the agent's loop may need a MembersEvent.
	hasChanged bool
	// isEventPostponed is set while Config.Postpone delays a MembersEvent.
	isEventPostponed bool

	// timer calls Tick at the time deadline. isTimerAwaited is set if a settle waits for the timer; see
	// Config.Starting.
	timer          boundary.Timer
	deadline       time.Time
	isTimerAwaited bool
}

// isRunning reports whether the agent exists, and is neither stopped nor paused.
func (a *agent) isRunning() bool { return a != nil && !a.isStopped() && a.members.Runs(a.node) }

func (a *agent) isStopped() bool { return a.members.agents[a.id] != a }

// isStarting reports whether the agent's loop is waiting for the end of the initial join.
func (a *agent) isStarting() bool { return a.hasPeers && !a.gossip.HasJoined() }

// reaches reports whether both agents are running and can reach each other. The other agent may be nil.
func (a *agent) reaches(other *agent) bool {
	return other.isRunning() && a.isRunning() && a.members.Reachable(a.node, other.node)
}

// post adds a message to the agent's inbox. It takes no virtual time to arrive, unless the agent is paused.
func (a *agent) post(message func()) {
	a.inbox = append(a.inbox, message)
	a.scheduleDelivery()
}

// postAfter passes a message to the agent once the delay has passed. If isAwaited is set, a settle waits for that.
func (a *agent) postAfter(delay time.Duration, isAwaited bool, label string, message func()) boundary.Timer {
	return a.after(delay, isAwaited, label, func() {
		if a.isRunning() {
			message()
			a.carryOut()
		} else {
			a.inbox = append(a.inbox, message)
		}
	})
}

// after calls run once the delay has passed, unless the agent has stopped by then.
func (a *agent) after(delay time.Duration, isAwaited bool, label string, run func()) boundary.Timer {
	m := a.members
	after := m.After
	if isAwaited && m.Starting != nil {
		after = m.Starting
	}
	due := m.now.Add(delay)
	return after(delay, a.node+" "+label, func() {
		m.now = due
		if !a.isStopped() {
			run()
		}
	})
}

func (a *agent) scheduleDelivery() {
	if len(a.inbox) > 0 && !a.isDeliveryScheduled {
		a.isDeliveryScheduled = true
		a.after(0, false, "receives", a.deliver)
	}
}

// deliver handles a random number of the messages in the inbox, in a random order. The agent's loop may run before the
// others arrive. An event for each message would be too costly, because a cluster that starts has several messages for
// each pair of nodes.
func (a *agent) deliver() {
	if !a.isRunning() {
		a.isDeliveryScheduled = false
		return
	}
	random := a.members.Random
	for range 1 + random(len(a.inbox)) {
		i := random(len(a.inbox))
		last := len(a.inbox) - 1
		message := a.inbox[i]
		a.inbox[i] = a.inbox[last]
		a.inbox[last] = nil
		a.inbox = a.inbox[:last]
		message()
	}
	a.carryOut()
	a.isDeliveryScheduled = false
	a.scheduleDelivery()
}

// carryOut does the work that the inputs of the agent's Gossip have caused, and sets the timer.
func (a *agent) carryOut() {
	for hasNewInput := true; hasNewInput; {
		output := a.gossip.TakeOutput()
		a.start(output)
		hasNewInput = output.Advertise || len(output.Requests) > 0
	}
	a.setTimer()
	if a.hasChanged {
		a.hasChanged = false
		a.notify()
	}
}

// start sends the messages and starts the requests in output. It ignores output.Repeats, because the model loses
// no broadcast between connected agents.
func (a *agent) start(output membership.Output) {
	a.hasChanged = a.hasChanged || output.Changed
	a.broadcast(output.Broadcast)
	for _, warning := range output.Warnings {
		if to := a.members.agentOf(warning.To.Node); a.reaches(to) {
			to.post(func() { to.gossip.ReceiveWarning(a.members.time(), warning.SilentNode) })
		}
	}
	for _, request := range output.Requests {
		a.perform(request)
	}
	if output.Advertise {
		a.advertise()
		a.gossip.AdvertiseDone(a.members.time())
	}
}

// setTimer arranges a call of Tick at the Gossip's deadline.
func (a *agent) setTimer() {
	deadline := a.gossip.Deadline()
	if deadline.Equal(a.deadline) && a.isTimerAwaited == a.isStarting() {
		return
	}
	a.stopTimer()
	a.deadline = deadline
	a.isTimerAwaited = a.isStarting()
	if deadline.IsZero() {
		return
	}
	a.timer = a.postAfter(max(deadline.Sub(a.members.time()), 0), a.isTimerAwaited, "timer", func() {
		a.deadline = time.Time{}
		a.gossip.Tick(a.members.time())
	})
}

func (a *agent) stopTimer() {
	if a.timer != nil {
		a.timer.Stop()
	}
}

// notify sends a MembersEvent to the agent's loop, at once or when Config.Postpone allows it.
func (a *agent) notify() {
	if a.isEventPostponed {
		return
	}
	postpone := a.members.Postpone
	a.isEventPostponed = postpone != nil && postpone(a.node, a.notifyNow)
	if !a.isEventPostponed {
		a.notifyNow()
	}
}

func (a *agent) notifyNow() {
	a.isEventPostponed = false
	if a.isStopped() {
		return
	}
	if e, isDue := a.gossip.TakeEvent(); isDue {
		a.members.Tell(a.node, e)
	}
}
