//go:build linux

package netns

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"towtank/e2e/machine/pressure"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
)

// The cluster is settled when two consecutive checks, settleEvery apart, find no pending work and the same progress.
const (
	settleEvery = 30 * time.Millisecond
	// After slowAfter, an agent is probably waiting for a timer, so the interval grows to settleEveryLater to save CPU
	// time.
	settleEveryLater, slowAfter = 100 * time.Millisecond, 500 * time.Millisecond
	// minRetries is the minimum time for which settle waits for scheduled retries.
	minRetries = time.Second
	// settleGrace is the extra time after the deadline, for work that began just before it.
	settleGrace = 3 * time.Second
	// contendedGrace replaces settleGrace while the CPUs are overloaded, because the nodes then work more slowly.
	contendedGrace = 3 * time.Minute
	// With a timeout of at least minPodTimeout, settle also waits for Pods to start and to terminate, as the simulator
	// does. maxPodWait limits that wait.
	minPodTimeout = 5 * time.Second
	maxPodWait    = 10 * time.Minute
)

var errChanging = errors.New("the API or a node goes on changing")

// settle waits until the kubelet, the controller and all available agents have finished the work that follows from the
// last API write; see pending.go. It also waits for scheduled retries that are due within the timeout.
//
// If work is still pending after the timeout and a grace period, settle returns an error that describes the work. It
// never gives up before lang.DefaultSettle has passed, even with a shorter timeout.
func (c *cluster) settle(timeout time.Duration) error {
	began := time.Now()
	from := began // the timeout begins when the Pods have started or terminated
	var last *progress
	for {
		if timeout >= minPodTimeout && c.containers.awaitsPods() {
			from = time.Now()
			if from.Sub(began) > maxPodWait {
				return fmt.Errorf("some Pods are still starting or terminating after %s", maxPodWait)
			}
		}
		now, why := c.pendingWork(from.Add(max(timeout, minRetries)))
		pause := settleEvery
		switch {
		case why == nil && last != nil && *last == now:
			c.kubeletAtSettle.Store(now.kubelet)
			return c.finishSettle(now.version)
		case why == nil:
			last = &now
			why = errChanging
		case time.Since(began) > slowAfter:
			last = nil
			pause = settleEveryLater
		default:
			last = nil
		}
		// Real nodes need time for work that is instant in the simulator, so the timeout is at least the default.
		late := time.Since(from) - max(timeout, lang.DefaultSettle)
		if late > settleGrace && (late > contendedGrace || !pressure.Contended()) {
			return fmt.Errorf("%w: %w", runner.ErrBusy, why)
		}
		time.Sleep(pause) // nothing signals the end of work, so poll
	}
}

// finishSettle records that the cluster has settled with the given version of the API, and waits for the switches.
func (c *cluster) finishSettle(version uint64) error {
	for _, m := range c.nodes() {
		m.hasLeft.Store(false) // an agent that starts later may count the node as alive while it replies to pings
	}
	undisturbed := c.allQuiet()
	c.updateEgressSources(undisturbed)
	c.mu.Lock()
	c.settledVersion = version
	if !undisturbed {
		c.settledVersion = 0
	}
	c.mu.Unlock()
	c.flowsChanged.Store(nil)
	return c.awaitRevalidation()
}

// hasResumedWork reports whether work that the last settle did not wait for has gone on since: a retry, or a CNI call
// that a fault has delayed. Checks take time on real nodes, and would mistake the writes of such work for repairs.
func (c *cluster) hasResumedWork() bool {
	if idle, _ := c.containers.idle(); !idle || c.containers.activity.Load() != c.kubeletAtSettle.Load() {
		return true
	}
	next := c.nextTimer.Load()
	return next != nil && next.Before(time.Now())
}

// holdSettled keeps the kubelet's timers from firing until release is called. If work has resumed since the last
// settle, it waits for that work.
func (c *cluster) holdSettled() (release func()) {
	c.containers.timerMu.Lock()
	if c.hasResumedWork() {
		c.recordProblem(c.settle(0))
	}
	return c.containers.timerMu.Unlock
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
