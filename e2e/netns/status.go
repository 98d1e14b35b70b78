//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"sync"

	"towtank/agent/inspect"
	"towtank/agent/shell"
	"towtank/e2e/machine/space"
	"towtank/e2e/units"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/effects"
)

// statusSocket returns the path of the Unix socket on which the agent serves its status API.
func (m *machine) statusSocket() string { return filepath.Join(m.dir, "status.sock") }

// status returns the status API of the agent's latest process.
func (m *machine) status() statusAPI {
	return statusAPI{name: "node " + m.name, socket: m.statusSocket(), process: m.agentProcess()}
}

// getJSON requests the given path from the agent's status API, and decodes the JSON response into result, which must be
// a pointer.
func (m *machine) getJSON(path string, result any) error { return m.status().get(path, result) }

// writeLog collects the writes of a node's agent since the scenario's last "mark" step, across restarts of the agent.
type writeLog struct {
	// mu is held while writes are collected, which a step and a fault may do at once. Take it before machine.mu.
	mu         sync.Mutex
	process    *space.Process // the process of the last collection
	lastNumber uint64         // number of the last write collected from that process
	refused    uint64         // that process's count of refused and denied packets at the last collection
	writes     []shell.Write
	packets    uint64 // packets refused or denied since the mark, by all processes
	incomplete bool   // the agent discarded some writes before they were collected
}

// collectWrites fetches the writes that the agent has made since the previous call, and appends them to m.writeLog. It
// does nothing if the agent is paused or does not run. The list of writes disappears with the agent's process, so call
// collectWrites just before stopping the agent. Writes between that call and the agent's exit are not recorded.
func (m *machine) collectWrites() error {
	l := &m.writeLog
	l.mu.Lock()
	defer l.mu.Unlock()
	if !m.agentRuns() {
		return nil
	}
	agent := m.status()
	var r shell.Report
	if err := agent.get("/status", &r); err != nil {
		return err
	}
	hasExecutedAgain := r.LastWrite < l.lastNumber || r.Refused+r.Denied < l.refused
	if agent.process != l.process || hasExecutedAgain {
		l.process = agent.process
		l.lastNumber = 0
		l.refused = 0
	}
	var list shell.WriteList
	if err := agent.get(fmt.Sprintf("/writes?after=%d", l.lastNumber), &list); err != nil {
		return err
	}
	l.writes = append(l.writes, list.Writes...)
	l.incomplete = l.incomplete || !list.Complete
	if n := len(list.Writes); n > 0 {
		l.lastNumber = list.Writes[n-1].Number
	}
	l.packets += r.Refused + r.Denied - l.refused
	l.refused = r.Refused + r.Denied
	return nil
}

// saveWrites calls collectWrites for a step that does not examine the writes. The agent may still be starting.
func (m *machine) saveWrites() {
	if err := m.collectWrites(); !errors.Is(err, errNotListening) {
		m.c.recordProblem(err)
	}
}

// mark executes the scenario step "mark". It clears the recorded writes of every agent and of the controller, so that
// later steps count only the writes from here on.
func (c *cluster) mark(lang.Mark) error {
	c.api.Mark()
	for _, m := range c.nodes() {
		m.saveWrites()
		m.writeLog.mu.Lock()
		m.writeLog.writes = nil
		m.writeLog.packets = 0
		m.writeLog.incomplete = false
		m.writeLog.mu.Unlock()
	}
	return nil
}

// writesSinceMark returns the agent's writes since the scenario's last "mark" step, and the number of packets that the
// agent has refused or denied since then.
//
// If the function match is not nil, it filters the writes. It receives the names of the agent's units of work that
// caused a write, and then the names of the Kubernetes objects behind those units. The write is kept if either call
// returns true.
func (m *machine) writesSinceMark(match func(units []string) bool) ([]shell.Write, uint64, error) {
	// An agent that waits for its switch or for the API server to start has written nothing. The writes of an agent that
	// a fault has killed were collected before.
	err := m.collectWrites()
	isWaiting := errors.Is(err, errNotListening) && m.isUnavailable()
	if err != nil && !isWaiting && !errors.Is(err, errEnded) {
		return nil, 0, err
	}
	m.writeLog.mu.Lock()
	defer m.writeLog.mu.Unlock()
	if m.writeLog.incomplete {
		return nil, 0, fmt.Errorf("node %s: more was written than its agent remembers", m.name)
	}
	var out []shell.Write
	for _, w := range m.writeLog.writes {
		if match == nil || match(w.Units) || match(w.About) {
			out = append(out, w)
		}
	}
	return out, m.writeLog.packets, nil
}

// maxFirstWrites is how many writes the method Writes describes in text for each target: the switch, the host and the
// API server. Further writes are only counted.
const maxFirstWrites = 5

func (c *cluster) Writes(node string, match func(units []string) bool) (runner.Writes, error) {
	m := c.machine(node)
	if m == nil {
		return c.controller.writes(match), nil
	}
	list, packets, err := m.writesSinceMark(match)
	out := runner.Writes{
		Count: map[string]int{shell.SeamSwitch: 0, shell.SeamHost: 0, shell.SeamAPI: 0, "packet-in": int(packets)},
		First: map[string][]string{},
	}
	for _, w := range list {
		if effects.SeamOf(string(w.Class)) == "" {
			continue
		}
		out.Count[w.Seam]++
		if out.Count[w.Seam] <= maxFirstWrites {
			out.First[w.Seam] = append(out.First[w.Seam], fmt.Sprintf("%s %v %v", w.Class, w.Units, w.About))
		}
	}
	return out, err
}

// store fetches the agent's desired state. That state is a list of units, such as a Pod sandbox or a Service port, each
// with the datapath objects that it needs.
func (m *machine) store() ([]inspect.Unit, error) {
	var out []inspect.Unit
	err := m.getJSON("/store", &out)
	return out, err
}

func (c *cluster) Objects(node string, match func(unit string) bool) ([]string, error) {
	m := c.machine(node)
	if m == nil {
		return nil, nil // the controller has no datapath objects
	}
	list, err := m.store()
	return units.Known(list, match), err
}

func (c *cluster) Holders(ip netip.Addr) []string {
	var out []string
	for _, m := range c.nodes() {
		if m.hasAddress(ip) {
			out = append(out, m.name)
		}
	}
	return out
}
