//go:build linux

package netns

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/shell"
	"towtank/sim"
)

// This file decides whether a real cluster has work left. It must see whatever the simulator's settle waits for:
//
//	in the simulator                          on real nodes
//	watch events                              apiserver.Server.Behind
//	turns, writes, CNI calls, API requests    shell.Report.Settled
//	other calls to the node                   shell.Report.Operations
//	Kubernetes Events                         shell.Report.Events
//	timers of the class boundary.Work         shell.Report.Due, for DNS lookups and retries too
//	gossip messages                           the agents agree on members, readiness and claims
//	the kubelet's calls and timers            containers.idle, and containers.awaitsPods

// errRetry means that the kubelet is waiting to retry a Pod. The method settle waits for such retries only for a
// limited time.
var errRetry = errors.New("a retry of the kubelet waits")

// progress identifies how far a cluster has come. It changes with each write to the API or to a node, and with each
// operation of the kubelet.
type progress struct {
	version uint64 // the API server's resourceVersion
	writes  uint64 // the sum of the agents' shell.Report.LastWrite
	kubelet uint64 // see containers.activity
}

// pendingWork returns an error that describes unfinished work of the kubelet, the controller or an agent. If there is
// none, it returns the cluster's progress. A scheduled retry of an agent or the controller counts as work if it is due
// before retryDeadline. A retry of the kubelet counts as work until retryDeadline has passed.
func (c *cluster) pendingWork(retryDeadline time.Time) (progress, error) {
	now := progress{version: c.version(), kubelet: c.containers.activity.Load()}
	c.nextTimer.Store(nil)
	idle, later := c.containers.idle()
	if !idle {
		return now, errors.New("the kubelet still works")
	}
	if later && time.Now().Before(retryDeadline) {
		return now, errRetry
	}
	if err := c.controller.pendingWork(retryDeadline); err != nil {
		return now, err
	}
	reports := map[string]shell.Report{}
	for _, m := range c.nodes() {
		if !m.agentRuns() || !m.ovs.Running() {
			continue
		}
		var r shell.Report
		err := m.getJSON("/status", &r)
		now.writes += r.LastWrite
		switch {
		case !c.api.Reachable(m.name):
			err = m.pendingWorkWithoutAPI(r, err)
		case err == nil:
			err = m.pendingWork(r, retryDeadline)
			reports[m.name] = r
			c.noteTimers(r)
		}
		if err != nil {
			return now, err
		}
	}
	if c.version() != now.version {
		return now, errChanging
	}
	return now, c.pendingGossip(reports)
}

// noteTimers lowers c.nextTimer to the first timer for work of the process with status r.
func (c *cluster) noteTimers(r shell.Report) {
	if next := c.nextTimer.Load(); len(r.Due) > 0 && (next == nil || r.Due[0].Before(*next)) {
		c.nextTimer.Store(&r.Due[0])
	}
}

// pendingGossip returns an error if one agent does not know yet what another agent has announced. The map reports holds
// each agent's status by node name.
func (c *cluster) pendingGossip(reports map[string]shell.Report) error {
	for name, r := range reports {
		for other, o := range reports {
			if _, isListed := r.NotReady[other]; isListed && o.Readiness == boundary.Ready {
				return fmt.Errorf("node %s: it does not know yet that %s is ready", name, other)
			}
			// After a partition or packet loss, a message may be lost until the next exchange of the whole state.
			if c.hadNetworkFault() {
				continue
			}
			if r.NotReady[other] != o.Readiness {
				return fmt.Errorf("node %s: it does not know yet that %s is %s", name, other, o.Readiness)
			}
			known := claimsOf(other, r.Claims)
			if announced := claimsOf(other, o.Claims); !slices.Equal(known, announced) {
				return fmt.Errorf("node %s: it knows the claims %+v, but %s has %+v", name, known, other, announced)
			}
		}
	}
	return nil
}

// claimsOf returns the claims that the named node holds.
func claimsOf(holder string, all []boundary.Claim) []boundary.Claim {
	return slices.DeleteFunc(slices.Clone(all), func(c boundary.Claim) bool { return c.Holder != holder })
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
	if err := errors.Join(openCalls(r, stuck), dueTimer(r, retries)); err != nil {
		return fmt.Errorf("node %s: %w", m.name, err)
	}
	if r.Isolated && m.reachesAnotherNode() {
		return fmt.Errorf("node %s: it has not caught up with the other agents yet", m.name)
	}
	if r.Ready && r.Encryption != nil && r.Encryption.Mode == config.EncryptionRequired {
		m.c.wire.setRequirement(m.name, encryptionRequirement{tunnels: true, toPods: true})
	}
	return errors.Join(m.missingHandshake(r.Encryption), m.unknownMembers(r.Alive))
}

// pendingWorkWithoutAPI is like pendingWork for an agent that cannot reach the API server, and therefore retries its
// requests without end. Only its writes to the node count. The arguments are the result of the request for its status.
func (m *machine) pendingWorkWithoutAPI(r shell.Report, err error) error {
	if errors.Is(err, errNotListening) {
		return nil // it needs the API server to start
	}
	isWriting := r.InFlight.Change || r.InFlight.Links > 0
	if isWriting && r.Connected {
		return fmt.Errorf("node %s: %s", m.name, describeUnsettled(r))
	}
	return err
}

// openCalls returns an error if the process with status r waits for a reply that r.Settled does not cover. The flag
// stuck says that a fault may withhold the reply.
func openCalls(r shell.Report, stuck bool) error {
	if r.Operations+r.Events == 0 || stuck {
		return nil
	}
	return fmt.Errorf("%d operations and %d Events are in flight", r.Operations, r.Events)
}

// dueTimer returns an error if the process with status r has a timer for work that is due before the deadline.
func dueTimer(r shell.Report, deadline time.Time) error {
	if len(r.Due) > 0 && r.Due[0].Before(deadline) {
		return fmt.Errorf("a timer is due at %s", r.Due[0].Format(time.TimeOnly))
	}
	return nil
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

// unknownMembers returns an error if this node's agent does not yet know that another available node is alive, or that
// an agent has left. aliveNodes names the nodes that the agent considers alive.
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
		if o.hasLeft.Load() && slices.Contains(aliveNodes, o.name) {
			return fmt.Errorf("node %s: it does not know yet that %s has left", m.name, o.name)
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
// the controller is stopped or paused.
func (o *controller) pendingWork(retries time.Time) error {
	if !o.runs() {
		return nil
	}
	var r shell.Report
	if err := o.status().get("/status", &r); err != nil {
		return err
	}
	o.c.noteTimers(r)
	if behind := o.c.api.Behind(sim.ControllerName, r.Kinds); len(behind) > 0 {
		return fmt.Errorf("controller: %s", strings.Join(behind, ", "))
	}
	// A fault may make the controller retry a write without end, and a held watch may keep it from ever being idle.
	stuck := o.c.api.Unspent(sim.ControllerName) && time.Now().After(retries)
	waitsForWatch := o.c.api.Faulted(sim.ControllerName) && r.Requests == 0
	if !r.Settled && !stuck && !waitsForWatch {
		return errors.New("controller: a write is under way")
	}
	if err := errors.Join(openCalls(r, stuck), dueTimer(r, retries)); err != nil {
		return fmt.Errorf("controller: %w", err)
	}
	return nil
}
