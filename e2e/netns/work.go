//go:build linux

package netns

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"towtank/agent/shell"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// This file waits for the work in progress, whose duration depends on the machine's speed. Unlike settle, it waits
// neither for timers nor for gossip. The simulator's slow machine (sim/slow.go) waits for the same work.

// maxWorkWait limits AwaitWork.
const maxWorkWait = time.Minute

// AwaitWork implements runner.Tank. It returns when two consecutive checks find no work and the same progress. The
// first check may come from an earlier call, so an idle cluster loses almost no time.
func (c *cluster) AwaitWork() error {
	deadline := time.Now().Add(maxWorkWait)
	for checks := 1; ; checks++ {
		now, why := c.workInProgress()
		if why == nil && c.idleAt != nil && *c.idleAt == now {
			return nil
		}
		if why != nil || checks > 1 || (c.idleAt != nil && c.idleAt.writes != now.writes) {
			c.noteFlowChange() // the next packet must not meet the flows that were cached before this work
		}
		c.idleAt = nil
		if why == nil {
			c.idleAt = &now
			why = errChanging
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%w after %s: %w", runner.ErrBusy, maxWorkWait, why)
		}
		time.Sleep(settleEvery)
	}
}

// workInProgress returns an error that describes what the kubelet, the controller or an agent is doing. If they all
// wait, it returns the cluster's progress.
func (c *cluster) workInProgress() (progress, error) {
	now := progress{version: c.version(), kubelet: c.containers.activity.Load()}
	calls, isBusy := c.containers.callsInProgress()
	if isBusy {
		return now, errors.New("the kubelet still works")
	}
	if c.controller.runs() {
		if _, err := c.workOf(sim.ControllerName, c.controller.status()); err != nil {
			return now, err
		}
	}
	for _, m := range c.nodes() {
		writes, err := m.workInProgress(calls[m])
		if err != nil {
			return now, err
		}
		now.writes += writes
	}
	return now, nil
}

// workInProgress returns an error that describes what the node is doing, or else the number of its agent's last write.
// cniCalls is the number of CNI calls that the kubelet has in progress on the node.
func (m *machine) workInProgress(cniCalls int) (lastWrite uint64, err error) {
	if !m.agentRuns() {
		return 0, nil
	}
	r, err := m.c.workOf(m.name, m.status())
	switch {
	case errors.Is(err, errNotListening) && m.isUnavailable():
		return 0, nil // the agent needs the API server and the switch to start
	case err != nil:
		return 0, err
	case !m.ovs.Running():
	case !r.Connected:
		return 0, fmt.Errorf("node %s: its agent is not connected to the switch yet", m.name)
	case cniCalls > r.Calls:
		return 0, fmt.Errorf("node %s: a CNI plugin is running", m.name)
	case r.Calls > 0:
		// The agent may be waiting for the number of a new port. The switch assigns it in one round of its main loop,
		// and has reported it when the next round begins.
		err = errors.Join(m.ovs.Round(), m.ovs.Round())
	}
	return r.LastWrite, err
}

// workOf returns the status of the named client of the API server, which is an agent or the controller. It returns an
// error if that process has watch events to apply, or waits for a reply that no fault has dropped.
func (c *cluster) workOf(client string, status statusAPI) (shell.Report, error) {
	var r shell.Report
	if err := status.get("/status", &r); err != nil {
		return r, err
	}
	if behind := c.api.Behind(client, r.Kinds); len(behind) > 0 {
		return r, fmt.Errorf("%s: %s", status.name, strings.Join(behind, ", "))
	}
	open := r.InFlight.Links + r.Operations
	if r.InFlight.Change || r.InFlight.Reading {
		open++
	}
	if c.api.Reachable(client) {
		open += r.Requests + min(r.Events, 1) // Events are written one at a time
	}
	if open > c.api.Hanging(client) {
		return r, fmt.Errorf("%s: %d operations are in flight", status.name, open)
	}
	return r, nil
}
