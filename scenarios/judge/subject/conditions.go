package subject

import (
	"time"

	"towtank/scenarios/lang"
)

// Conditions follows what the steps of a run have done to the nodes and the network. It tells whether an action changes
// anything, and whether a fault meets anything. It knows only the steps, so its results are the same on every backend.
type Conditions struct {
	history *History
	nodes   map[string]*node // by name, also for the controller
	network network
	pods    map[string]podState // by namespace/name
	// activity counts the steps that have let time pass or have sent packets.
	activity int
}

// NewConditions returns the conditions of a cluster without faults.
func NewConditions(h *History) *Conditions {
	return &Conditions{history: h, nodes: map[string]*node{}, pods: map[string]podState{}}
}

// Active records that time has passed, or that a packet was sent.
func (c *Conditions) Active() {
	c.activity++
	c.meetLinkFaults()
}

// IsOff reports whether the node is powered off.
func (c *Conditions) IsOff(name string) bool { return c.node(name).isOff }

// HasNodeOff reports whether any node is powered off.
func (c *Conditions) HasNodeOff() bool {
	for _, n := range c.nodes {
		if n.isOff {
			return true
		}
	}
	return false
}

func (c *Conditions) node(name string) *node {
	if c.nodes[name] == nil {
		c.nodes[name] = &node{name: name}
	}
	return c.nodes[name]
}

// minAdvance is the shortest useful duration of an advance step. A shorter one is a number without a unit in Go.
const minAdvance = time.Microsecond

// Apply records a step that a backend has run, and returns its Check. The step must name one node, by its plain name.
func (c *Conditions) Apply(step lang.Step) Check {
	switch s := step.(type) {
	case lang.Advance:
		if s.Duration > 0 && s.Duration < minAdvance {
			return TinyDuration.Textf("only %s passed", s.Duration).Check()
		}
	case lang.Agent:
		return c.agentOp(c.node(s.Node.Name), s.Op)
	case lang.Protocol:
		return c.agentOp(c.node(s.Node.Name), "restart")
	case lang.OVS:
		return c.node(s.Node.Name).switchOp(s.Op)
	case lang.NodeDown:
		return c.node(s.Node.Name).powerOff(s.Silent)
	case lang.NodeUp:
		return c.node(s.Node.Name).powerOn()
	case lang.NodeJoin:
		delete(c.nodes, s.Name)
	case lang.Encryption:
		return c.node(s.Node.Name).changeSetting("encryption")
	case lang.NodeSetting:
		return c.node(s.Node.Name).changeSetting(s.Name)
	case lang.Clock:
		return c.node(s.Node.Name).setSkew(s.Skew)
	case lang.Fail:
		return c.node(s.Node.Name).fail(s)
	case lang.Watch:
		return c.watch(c.node(s.Node.Name), s)
	case lang.Pod:
		c.pods[s.Namespace+"/"+s.Name] = podStarted
		if s.NoAdd {
			c.pods[s.Namespace+"/"+s.Name] = podStopped
		}
	case lang.CNI:
		c.pods[s.Pod.String()] = podByHand
	case lang.PodStart:
		return c.setPod(s.Pod.String(), podStarted)
	case lang.PodStop:
		return c.setPod(s.Pod.String(), podStopped)
	case lang.Network, lang.External:
		c.network.add(s)
	case lang.Partition:
		return c.partition(s)
	case lang.Heal:
		return c.heal()
	case lang.Loss:
		return c.loss(s)
	}
	return nil
}

// podState says who controls the sandbox of a Pod.
type podState int

const (
	podStarted podState = iota // the kubelet runs it
	podStopped                 // the kubelet keeps it stopped
	podByHand                  // a cni step has changed it
)

func (c *Conditions) setPod(key string, state podState) Check {
	was := c.pods[key]
	c.pods[key] = state
	switch {
	case was != state:
		return nil
	case state == podStopped:
		return Unchanged.Textf("the Pod %s was already stopped", key).Check()
	}
	return Unchanged.Textf("the Pod %s was already started", key).Check()
}

// period is the time for which a fault lasts. It is measured by a counter of the things that the fault can meet.
type period struct {
	counter func() int
	start   int
	// isOver is set once the fault has ended. wasMet is set if the fault has affected anything, and is final once
	// isOver is set.
	isOver, wasMet bool
}

func beginPeriod(counter func() int) *period { return &period{counter: counter, start: counter()} }

func (p *period) met() bool { return p.wasMet || (!p.isOver && p.counter() > p.start) }

// end ends the period. It does nothing if p is nil.
func (p *period) end() {
	if p != nil {
		p.wasMet = p.met()
		p.isOver = true
	}
}
