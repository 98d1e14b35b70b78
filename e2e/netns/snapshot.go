//go:build linux

package netns

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/agent/inspect"
	"towtank/agent/shell"
	"towtank/lib/lists"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/node"
)

// nodeSnapshot holds a node's actual state and its agent's desired state. The agent wrote nothing while the two were
// read, so they can be compared.
type nodeSnapshot struct {
	units []inspect.Unit
	sw    *switchDump
	host  *hostDump // nil if the host was not read
	// complete is false if the agent still has to retry a rejected write.
	complete bool
}

// foreign returns the objects of other software on the host and on the switch, one line of text for each. The snapshot
// must have been taken with the host included.
func (p *nodeSnapshot) foreign() []string {
	return append(append([]string{}, p.host.foreign...), p.sw.foreign()...)
}

// idleTimeout is how long betweenWrites waits for the agent to stop writing.
const idleTimeout = 30 * time.Second

// takeSnapshot reads the agent's desired state and the node's switch, and also the host's network objects if withHost
// is set. If the agent writes during the reading, the snapshot is taken again, because neither reads nor writes are
// atomic. A Pod's link, for example, exists for a moment before it is marked as Towtank's.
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

// betweenWrites calls the function read at a time when the agent is not writing. It fetches the agent's status with the
// function status before and after each call, and repeats the call if a write overlapped it. It returns the last
// status, and the error from the last call. It fails if the agent is still writing after idleTimeout.
func betweenWrites(status func() (shell.Report, error), read func() error) (shell.Report, error) {
	// The agent does not signal the end of a write, so poll.
	for end := time.Now().Add(idleTimeout); ; time.Sleep(settleEvery) {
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

// isAtRest reports whether an agent with status r is connected to its switch, and has nothing to write at the moment.
// Writes that the node rejected may still be waiting for a retry.
func isAtRest(r shell.Report) bool {
	writing := r.InFlight.Change || r.InFlight.Links > 0
	idleOrBackingOff := r.Idle || len(r.Quarantined) > 0
	return r.Connected && !writing && len(r.Dirty) == 0 && idleOrBackingOff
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

// recheckDelay is how long checkOwnership waits before it reads a node again to confirm a violation. The kernel removes
// the links of a deleted namespace a moment later, without a notification.
const recheckDelay = 500 * time.Millisecond

// checkOwnership returns the node's violations of invariant 2, such as leftover Towtank objects and flows with dangling
// references. It always checks the switch. If withHost is set, it also checks the host, and that the objects of other
// software are unchanged. Call it only while no injected fault disturbs the node.
func (m *machine) checkOwnership(withHost bool) []invariant.Result {
	wrong := m.wrongObjects(withHost)
	if len(wrong) > 0 {
		time.Sleep(recheckDelay)
		wrong = m.wrongObjects(withHost)
	}
	var out []invariant.Result
	for _, w := range wrong {
		out = append(out, invariant.Result{ID: 2, Node: m.name, Detail: w})
	}
	return out
}

// wrongObjects describes the node's violations of invariant 2. These are Towtank objects that the agent does not want,
// and flows and groups with dangling references. If withHost is set, it also reads the host, and reports changes to the
// objects of other software.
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
			if o := m.c.opts; o.RemoveKubeProxyRules && o.ProxyAll && o.ServiceProxyName == "" {
				before = node.WithoutRemovedKubeProxy(before, p.foreign())
			}
			report("foreign objects changed", lists.Changes(before, p.foreign()))
		}
	}
	report("objects of ours that nobody wants", unowned)
	return out
}

// maxReported is the maximum number of objects or writes that one violation message lists.
const maxReported = 8

// recordForeign records the objects of other software on the node as the baseline for later checks, unless a baseline
// exists. It records nothing while the agent has pending writes, because Open vSwitch creates devices of its own for
// the agent's ports.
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

// forgetForeign discards the recorded baseline of the objects that other software has on the node. It is called when
// the node boots, and when something other than the agent changes the node.
func (m *machine) forgetForeign() {
	m.mu.Lock()
	m.foreign = nil
	m.mu.Unlock()
}
