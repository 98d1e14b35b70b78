package join

import (
	"fmt"
	"time"

	"towtank/internal/plugin/seen"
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

// Connections returns what the agent of a node has recorded. The simulator has a clock of its own, so all times but
// Started, which identifies the agent, are moved to the machine's clock.
func (n *Nodes) Connections(name string, q seen.Query) (seen.Page, error) {
	n.Lock()
	defer n.Unlock()
	node := n.world.Node(name)
	if node == nil {
		return seen.Page{}, fmt.Errorf("there is no simulated node %q", name)
	}
	if q.Watch { // the answer waits until the node has the flows
		_, _ = node.Connections(seen.Query{Watch: true, Last: -1}) // the next call has the same error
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
