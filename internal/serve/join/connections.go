package join

import (
	"fmt"
	"time"

	"towtank/agent/observe/flowrecord"
)

// Names returns the names of the simulated nodes.
func (n *Nodes) Names() (names []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, node := range n.world.Nodes() {
		names = append(names, node.Name())
	}
	return names
}

// Connections sends the query q to the agent on the named simulated node, and returns a page of the connections that
// the agent has recorded. It converts the times in the page from the simulator's clock to wall-clock time. Page.Started
// is not converted, because callers use it to detect a restart of the agent.
func (n *Nodes) Connections(name string, q flowrecord.Query) (flowrecord.Page, error) {
	n.Lock()
	defer n.Unlock()
	node := n.world.Node(name)
	if node == nil {
		return flowrecord.Page{}, fmt.Errorf("there is no simulated node %q", name)
	}
	if q.Watch { // start recording, and wait until the node has the flows for it
		_, _ = node.Connections(flowrecord.Query{Watch: true, Last: -1}) // the next call returns the same error
		n.settle()
	}
	p, err := node.Connections(q)
	n.clock.record(n.world.Now(), time.Now())
	agentNow := p.Now
	move := func(times ...*time.Time) {
		for _, t := range times {
			if !t.IsZero() {
				*t = n.clock.wallTime(n.world.Now() - agentNow.Sub(*t))
			}
		}
	}
	move(&p.Since)
	p.Now = time.Now()
	for i := range p.Records {
		move(&p.Records[i].Time)
	}
	for i := range p.Counts {
		move(&p.Counts[i].First, &p.Counts[i].Last)
	}
	return p, err
}
