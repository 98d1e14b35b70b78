//go:build linux

package netns

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/agent/inspect"
	"towtank/agent/shell"
	"towtank/scenarios/check"
)

// nodeSnapshot is what a node has and what its agent wants, at one moment.
type nodeSnapshot struct {
	units []inspect.Unit
	sw    *switchDump
	host  *hostDump // nil if the host was not read
	// complete is false if the agent has yet to repeat a write that was refused.
	complete bool
}

// foreign returns what is not ours. The host must have been read.
func (p *nodeSnapshot) foreign() []string {
	return append(append([]string{}, p.host.foreign...), p.sw.foreign()...)
}

// idleTimeout is how long an agent that nothing disturbs may go on writing.
const idleTimeout = 30 * time.Second

// takeSnapshot reads a node between two writes of its agent. Reading takes several steps, and so does a write: a Pod's
// link, for example, exists a moment before it has our mark. So a picture that overlaps a write is taken again.
func (m *machine) takeSnapshot(withHost bool) (p *nodeSnapshot, err error) {
	status := func() (r shell.Report, err error) { return r, m.getJSON("/status", &r) }
	last, err := betweenWrites(status, func() (err error) {
		p, err = m.readSnapshot(withHost)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("reading node %s: %w", m.name, err)
	}
	p.complete = len(last.Pending) == 0
	return p, nil
}

// betweenWrites calls read until the agent has written nothing from before the call until after it.
func betweenWrites(status func() (shell.Report, error), read func() error) (shell.Report, error) {
	for end := time.Now().Add(idleTimeout); ; time.Sleep(settleEvery) { // nobody reports the end of a write
		before, err := status()
		if err != nil {
			return before, err
		}
		after := before
		if isAtRest(before) {
			failure := read()
			if after, err = status(); err != nil {
				return after, err
			}
			if isAtRest(after) && after.LastWrite == before.LastWrite {
				return after, failure
			}
		}
		if time.Now().After(end) {
			return after, fmt.Errorf("its agent does not stop writing: %s", describeUnsettled(after))
		}
	}
}

// isAtRest reports whether an agent has written all that it can for now. A refused write waits for its retry.
func isAtRest(r shell.Report) bool {
	writes := r.InFlight.Change || r.InFlight.Links > 0
	return r.Connected && !writes && len(r.Dirty) == 0 && (r.Idle || len(r.Quarantined) > 0)
}

func (m *machine) readSnapshot(withHost bool) (p *nodeSnapshot, err error) {
	p = &nodeSnapshot{}
	if p.units, err = m.store(); err != nil {
		return nil, err
	}
	if p.sw, err = m.dumpSwitch(); err != nil {
		return nil, err
	}
	if withHost {
		p.host, err = m.dumpHost(p.units)
	}
	return p, err
}

// recheckDelay is how long to wait before a difference counts. The kernel removes the links of a namespace a moment after
// the namespace, and nobody reports that.
const recheckDelay = 500 * time.Millisecond

// checkOwnership checks invariant 2 of a quiet node; host: the host, too.
func (m *machine) checkOwnership(withHost bool) []check.Result {
	wrong := m.wrongObjects(withHost)
	if len(wrong) > 0 {
		time.Sleep(recheckDelay)
		wrong = m.wrongObjects(withHost)
	}
	var out []check.Result
	for _, w := range wrong {
		out = append(out, check.Result{ID: 2, Node: m.name, Detail: w})
	}
	return out
}

// wrongObjects returns what is wrong with the objects on the node: ours that nobody wants, flows that lead nowhere, and
// changes to those of others.
func (m *machine) wrongObjects(withHost bool) []string {
	p, err := m.takeSnapshot(withHost)
	if err != nil {
		return []string{err.Error()}
	}
	wanted := map[string]bool{}
	for _, u := range p.units {
		for _, o := range u.Objects {
			wanted[string(o.Kind)+" "+o.Text] = true
		}
	}
	objs, unowned := p.sw.ours()
	for _, o := range objs {
		if !wanted[objectText(o)] {
			unowned = append(unowned, objectText(o))
		}
	}
	var out []string
	report := func(what string, list []string) {
		if len(list) > 0 {
			out = append(out, what+":\n  "+strings.Join(list[:min(len(list), maxReported)], "\n  "))
		}
	}
	report("flows and groups that name what is not there", p.sw.dangling(objs))
	if withHost {
		unowned = slices.Concat(unowned, p.host.unwanted)
		if before := m.knownForeign(); before != nil {
			report("foreign objects changed", check.Changes(before, p.foreign()))
		}
	}
	report("objects of ours that nobody wants", unowned)
	return out
}

// maxReported is how many objects of one sort are told.
const maxReported = 8

// recordForeign notes what is foreign on a node, if that is not known: what is there later must be the same. It waits for
// a complete picture, because Open vSwitch creates devices of its own for the agent's ports.
func (m *machine) recordForeign() error {
	if m.knownForeign() != nil {
		return nil
	}
	p, err := m.takeSnapshot(true)
	if err != nil || !p.complete {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.foreign = p.foreign()
	return nil
}

func (m *machine) knownForeign() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.foreign
}

// forgetForeign is called when somebody else changes the node, or it starts anew.
func (m *machine) forgetForeign() {
	m.mu.Lock()
	m.foreign = nil
	m.mu.Unlock()
}
