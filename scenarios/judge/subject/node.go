package subject

import (
	"slices"
	"time"

	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// agentState is the state of an agent's process: running, paused or stopped. It is derived from the scenario's steps.
type agentState int

const (
	agentRuns agentState = iota
	agentPaused
	agentStopped
)

// node holds the conditions of one node, or of the controller. The zero value is a node that runs without faults.
type node struct {
	name         string
	isOff        bool
	isSwitchDown bool
	agent        agentState
	pause        *period
	skew         time.Duration
	// unread has the settings that have changed since the agent started, by name. The agent's next start sets each bool
	// to true, which shows that an agent has read the new value.
	unread  map[string]*bool
	watches []*watchFault
	faults  []*injectedFault
	// mayHaveDied is set if an injected fault may have killed the agent since a step last started or stopped it.
	mayHaveDied bool
}

func (n *node) wrongState(format string) Check { return WrongState.Textf(format, n.name).Check() }

func (c *Conditions) agentOp(n *node, op string) Check {
	if n.isOff {
		return n.wrongState("%s is off, so nothing happened to its agent")
	}
	was := n.agent
	switch op {
	case "start":
		if was != agentStopped && !n.mayHaveDied {
			return n.wrongState("the agent of %s already runs, so nothing started")
		}
		n.startAgent()
	case "restart":
		n.startAgent()
	case "stop", "kill":
		if was == agentStopped {
			return n.wrongState("the agent of %s does not run, so nothing stopped")
		}
		n.setAgent(agentStopped)
	case "antrea":
		n.setAgent(agentStopped)
	case "pause":
		if was != agentRuns {
			return n.wrongState("the agent of %s is already paused or stopped")
		}
		n.agent = agentPaused
		n.pause = beginPeriod(func() int { return c.activity + c.history.Writes("") })
		return FaultNotMet.Textf("no time passed and no packet was sent during the pause").Unless(n.pause.met)
	case "resume":
		if was != agentPaused {
			return n.wrongState("the agent of %s is not paused, so nothing resumed")
		}
		n.agent = agentRuns
		n.pause.end()
	}
	return nil
}

func (n *node) setAgent(state agentState) {
	n.agent = state
	n.pause.end()
	n.mayHaveDied = slices.ContainsFunc(n.faults, (*injectedFault).kills)
}

func (n *node) startAgent() {
	n.setAgent(agentRuns)
	for _, isRead := range n.unread {
		*isRead = true
	}
	clear(n.unread)
	for _, w := range n.watches {
		w.period.wasMet = true // the new agent's first list is affected
	}
}

func (n *node) switchOp(op string) Check {
	wasDown := n.isSwitchDown
	n.isSwitchDown = op == "kill"
	switch {
	case n.isOff:
		return n.wrongState("%s is off, so nothing happened to its switch")
	case op == "kill" && wasDown:
		return n.wrongState("the switch of %s does not run, so nothing stopped")
	case (op == "start" || op == "restore") && !wasDown:
		return n.wrongState("the switch of %s already runs, so nothing started")
	}
	return nil
}

func (n *node) powerOff(isSilent bool) Check {
	switch {
	case n.isOff:
		return n.wrongState("%s is already off")
	case isSilent && n.agent == agentStopped:
		return n.wrongState("the agent of %s does not run, so nothing stopped")
	}
	n.setAgent(agentStopped)
	n.isOff = !isSilent
	return nil
}

func (n *node) powerOn() Check {
	if !n.isOff && n.agent != agentStopped && !n.mayHaveDied {
		return n.wrongState("%s already runs, so nothing booted. To keep the node that owner/IP meant, " +
			"write node-down owner/IP as=old, and then node-up old")
	}
	if n.isOff {
		n.isSwitchDown = false
	}
	n.isOff = false
	n.startAgent()
	return nil
}

func (n *node) changeSetting(name string) Check {
	if n.unread == nil {
		n.unread = map[string]*bool{}
	}
	isRead := new(bool)
	n.unread[name] = isRead
	f := NeverRead.Textf("no agent of %s started with this value of %s", n.name, name)
	return f.Unless(func() bool { return *isRead })
}

func (n *node) setSkew(skew time.Duration) Check {
	if n.skew == skew {
		return Unchanged.Textf("the clock of %s already had this skew", n.name).Check()
	}
	n.skew = skew
	return nil
}

// watchFault is a watch that is held, closed or lagging.
type watchFault struct {
	// kind is the kind of API objects whose watch is affected, or "" for all kinds.
	kind   kube.Kind
	op     string
	period *period
}

func (c *Conditions) watch(n *node, s lang.Watch) Check {
	kinds := []kube.Kind{""}
	if len(s.Kinds) > 0 {
		kinds = nil
	}
	for _, word := range s.Kinds {
		kind, _ := kube.KindNamed(word) // the parser has validated the name
		kinds = append(kinds, kind)
	}
	if s.Op == "release" {
		return n.release(kinds, s.Count)
	}
	var added []*watchFault
	for _, kind := range kinds {
		if !slices.ContainsFunc(n.watches, func(w *watchFault) bool { return w.kind == kind && w.op == s.Op }) {
			writes := func() int { return c.writesFor(kind) }
			added = append(added, &watchFault{kind: kind, op: s.Op, period: beginPeriod(writes)})
		}
	}
	if len(added) == 0 {
		return Unchanged.Textf("these watches of %s already had this fault", n.name).Check()
	}
	n.watches = append(n.watches, added...)
	if s.Op != "hold" {
		return nil // the agent notices a broken watch even if nothing changes
	}
	return FaultNotMet.Textf("no object of these kinds changed while the watch was held").Unless(func() bool {
		return slices.ContainsFunc(added, func(w *watchFault) bool { return w.period.met() })
	})
}

// writesFor counts the writes that a held watch of the given kind delays.
func (c *Conditions) writesFor(kind kube.Kind) int {
	count := c.history.Writes(kind)
	if kind == kube.KindPod || kind == kube.KindNamespace { // a policy can make an agent list more of them
		count += c.history.Writes(kube.KindNetworkPolicy) + c.history.Writes(kube.KindClusterNetworkPolicy)
	}
	return count
}

func (n *node) release(kinds []kube.Kind, count int) Check {
	isNamed := func(w *watchFault) bool { return kinds[0] == "" || slices.Contains(kinds, w.kind) }
	if !slices.ContainsFunc(n.watches, func(w *watchFault) bool { return w.kind == "" || isNamed(w) }) {
		return n.wrongState("no such watch of %s is held or closed, so nothing was released")
	}
	if count > 0 {
		return nil // the watch stays held
	}
	for _, w := range n.watches {
		if isNamed(w) {
			w.period.end()
		}
	}
	n.watches = slices.DeleteFunc(n.watches, isNamed)
	return nil
}
