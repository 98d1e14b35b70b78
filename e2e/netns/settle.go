//go:build linux

package netns

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/shell"
	"towtank/internal/e2e/pressure"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// The cluster is settled when settleChecks consecutive checks, settleEvery apart, find no pending work.
const (
	settleEvery  = 30 * time.Millisecond
	settleChecks = 2
	// After slowAfter, an agent is probably waiting for a timer, so the interval grows to settleEveryLater to save CPU
	// time.
	settleEveryLater, slowAfter = 100 * time.Millisecond, 500 * time.Millisecond
	// minRetries is the minimum time for which settle waits for scheduled retries.
	minRetries = time.Second
	// settleGrace is the extra time after the deadline, for work that began just before it.
	settleGrace = 3 * time.Second
	// contendedGrace replaces settleGrace while the CPUs are overloaded, because the nodes then work more slowly.
	contendedGrace = 3 * time.Minute
)

// errRetry means that the kubelet is waiting to retry a Pod. The method settle waits for such retries only for a
// limited time.
var errRetry = errors.New("a retry of the kubelet waits")

// settle waits until the kubelet, the controller and all available agents have finished the work that follows from the
// last API write. It also waits for scheduled retries that are due within the timeout.
//
// If work is still pending after the timeout and a grace period, settle returns an error that describes the work. It
// never gives up before lang.DefaultSettle has passed, even with a shorter timeout.
func (c *cluster) settle(timeout time.Duration) error {
	// Real nodes need time for work that is instant in the simulator, so the timeout is at least the default.
	deadline := time.Now().Add(max(timeout, lang.DefaultSettle))
	retries := time.Now().Add(max(timeout, minRetries))
	good := 0
	began := time.Now()
	var last uint64
	for {
		version := c.version()
		why := c.pendingWork(retries)
		continuesStreak := good == 0 || version == last
		if why == nil && c.version() == version && continuesStreak {
			good++
		} else {
			good = 0
		}
		last = version
		if good == settleChecks {
			undisturbed := c.allQuiet()
			c.updateEgressSources(undisturbed)
			c.mu.Lock()
			c.settledVersion = version
			if !undisturbed {
				c.settledVersion = 0
			}
			c.mu.Unlock()
			return c.awaitRevalidation()
		}
		if late := time.Since(deadline); late > settleGrace && (late > contendedGrace || !pressure.Contended()) {
			if why == nil {
				why = errors.New("the API goes on changing")
			}
			return why
		}
		pause := settleEvery
		if good == 0 && time.Since(began) > slowAfter {
			pause = settleEveryLater
		}
		time.Sleep(pause) // nothing signals the end of work, so poll
	}
}

// allQuiet reports whether every node's agent and switch are running, and no injected fault or partition affects any
// node.
func (c *cluster) allQuiet() bool {
	return !slices.ContainsFunc(c.nodes(), func(m *machine) bool { return !m.isQuiet() })
}

func (c *cluster) version() (v uint64) {
	c.api.Do(func(k *kube.Cluster) { v = k.Version() })
	return v
}

// pendingWork returns an error that describes unfinished work of the kubelet, the controller or an agent, or nil if
// there is none. An agent's scheduled retry counts as work if it is due before retryDeadline. A retry of the kubelet
// counts as work until retryDeadline has passed.
func (c *cluster) pendingWork(retryDeadline time.Time) error {
	idle, later := c.containers.idle()
	if !idle {
		return errors.New("the kubelet still works")
	}
	if later && time.Now().Before(retryDeadline) {
		return errRetry
	}
	if err := c.controller.pendingWork(); err != nil {
		return err
	}
	reports := map[string]shell.Report{}
	for _, m := range c.nodes() {
		if m.isUnavailable() {
			continue
		}
		var r shell.Report
		if err := m.getJSON("/status", &r); err != nil {
			return err
		}
		if err := m.pendingWork(r, retryDeadline); err != nil {
			return err
		}
		if r.Isolated && m.reachesAnotherNode() {
			return fmt.Errorf("node %s: it has not caught up with the other agents yet", m.name)
		}
		reports[m.name] = r
	}
	return c.unknownReadiness(reports)
}

// unknownReadiness returns an error if one agent still lists a second agent as not ready, although the second agent
// reports that it is ready. The map reports holds each agent's status by node name.
func (c *cluster) unknownReadiness(reports map[string]shell.Report) error {
	for name, r := range reports {
		for other := range r.NotReady {
			if o, runs := reports[other]; runs && o.Readiness == boundary.Ready {
				return fmt.Errorf("node %s: it does not know yet that %s is ready", name, other)
			}
		}
	}
	return nil
}

// reachesAnotherNode reports whether the current network partition lets this node reach any other node. If not, its
// agent cannot catch up with the other agents.
func (m *machine) reachesAnotherNode() bool {
	return slices.ContainsFunc(m.c.nodes(), func(o *machine) bool { return o != m && m.c.reachable(m.name, o.name) })
}

// isUnavailable reports whether the node's agent is stopped or paused, its switch is down, or it cannot reach the API
// server.
func (m *machine) isUnavailable() bool {
	return !m.agentRuns() || !m.ovs.Running() || !m.c.api.Reachable(m.name)
}

// isBlockedByFault reports whether an injected fault explains why the agent, whose status is r, still has work left.
// That is true in two cases:
//   - The scenario has held or closed a watch of the agent, and the agent is only waiting for watches to sync.
//   - An injected failure is still active for the agent, and the agent is only waiting to retry.
func (m *machine) isBlockedByFault(r shell.Report) bool {
	if m.c.api.Faulted(m.name) && waitsForAPI(r) {
		return true
	}
	return m.c.api.Unspent(m.name) && r.InFlight == agent.InFlight{} && r.Requests == 0 && len(r.Dirty) == 0
}

func (m *machine) pendingWork(r shell.Report, retries time.Time) error {
	if !r.Connected {
		return fmt.Errorf("node %s: its agent is not connected to the switch yet", m.name)
	}
	if behind := m.c.api.Behind(m.name, r.Kinds); len(behind) > 0 {
		return fmt.Errorf("node %s: %s", m.name, strings.Join(behind, ", "))
	}
	// If a fault keeps the agent's operations from being answered, one is in flight nearly all the time.
	stuck := m.c.api.Unspent(m.name) && time.Now().After(retries)
	if !r.Settled && !m.isBlockedByFault(r) && !stuck {
		return fmt.Errorf("node %s: %s", m.name, describeUnsettled(r))
	}
	m.unsettledByFault.Store(!r.Settled)
	if len(r.Due) > 0 && r.Due[0].Before(retries) {
		return fmt.Errorf("node %s: a retry is due at %s", m.name, r.Due[0].Format(time.TimeOnly))
	}
	if r.Ready && r.Encryption != nil && r.Encryption.Mode == config.EncryptionRequired {
		m.c.wire.setRequirement(m.name, encryptionRequirement{tunnels: true, toPods: true})
	}
	return errors.Join(m.missingHandshake(r.Encryption), m.unknownMembers(r.Alive))
}

// waitsForAPI reports whether an agent with status r has nothing left to do but wait for API watches that have not
// synced.
func waitsForAPI(r shell.Report) bool {
	return r.InFlight == agent.InFlight{} && r.Calls == 0 && r.Requests == 0 &&
		!slices.ContainsFunc(r.Dirty, func(unit string) bool {
			kind, _, _ := strings.Cut(unit, "/")
			return !slices.Contains(r.Unheard, kind)
		})
}

// unknownMembers returns an error if this node's agent does not yet know that another available node is alive.
// aliveNodes names the nodes that the agent considers alive.
//
// After a partition or packet loss, unknownMembers returns nil without checking. Agents may then need a long time to
// find each other, so the scenario must wait explicitly.
func (m *machine) unknownMembers(aliveNodes []string) error {
	if m.c.hadNetworkFault() {
		return nil
	}
	for _, o := range m.c.nodes() {
		if !o.isUnavailable() && !slices.Contains(aliveNodes, o.name) {
			return fmt.Errorf("node %s: it does not know yet that %s is alive", m.name, o.name)
		}
	}
	return nil
}

func describeUnsettled(r shell.Report) string {
	var out []string
	for name, list := range map[string][]string{"not heard": r.Unheard, "dirty": r.Dirty, "pending": r.Pending} {
		if len(list) > 0 {
			out = append(out, name+" "+strings.Join(list, " "))
		}
	}
	for _, q := range r.Quarantined {
		out = append(out, fmt.Sprintf("quarantined %s: %s", q.Unit, q.Error))
	}
	if len(out) == 0 {
		out = append(out, fmt.Sprintf("ready %t, in flight %+v, calls %d, requests %d", r.Ready, r.InFlight, r.Calls,
			r.Requests))
	}
	slices.Sort(out)
	return strings.Join(out, "; ")
}

// pendingWork returns an error that describes the controller's unfinished work. It returns nil if there is none, or if
// the controller is stopped, paused or subject to an injected failure.
func (o *controller) pendingWork() error {
	if o.proc == nil || !o.proc.Running() || o.paused || o.c.api.Unspent(sim.ControllerName) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	var r shell.Report
	if err := shell.Ask(ctx, o.statusSocket(), "/status", &r); err != nil {
		return err
	}
	if behind := o.c.api.Behind(sim.ControllerName, r.Kinds); len(behind) > 0 {
		return fmt.Errorf("controller: %s", strings.Join(behind, ", "))
	}
	if !r.Settled && !o.c.api.Faulted(sim.ControllerName) {
		return errors.New("controller: a write is under way")
	}
	return nil
}
