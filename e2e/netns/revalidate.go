//go:build linux

package netns

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"towtank/e2e/machine/pressure"
	"towtank/e2e/machine/vswitchd"
)

// noteFlowChange records that a step has waited for a change of flows, which the switch has acknowledged. The switch
// may still forward by the datapath flows that it had cached before; see awaitNotedChanges.
func (c *cluster) noteFlowChange() {
	now := time.Now()
	c.flowsChanged.Store(&now)
}

// awaitNotedChanges waits until packets experience the changes that noteFlowChange has recorded. Each step that opens
// connections calls it first. Steps that send nothing thus keep their timing.
func (c *cluster) awaitNotedChanges() {
	if changed := c.flowsChanged.Swap(nil); changed != nil {
		time.Sleep(settleEvery - time.Since(*changed))
		c.recordProblem(c.awaitRevalidation())
	}
}

// awaitRevalidation waits until every running switch has revalidated its cached datapath flows, so that they reflect
// the latest change to its OpenFlow tables. The caller must have waited at least settleEvery since that change.
func (c *cluster) awaitRevalidation() error {
	return c.onSwitches(func(m *machine) error {
		if err := m.awaitRevalidation(); err != nil {
			return err
		}
		return m.purgeUnreliableCache()
	})
}

var switchVersion = sync.OnceValues(vswitchd.Version)

// purgeUnreliableCache removes the switch's cached flows if revalidation may have left a wrong one. When two cached
// flows overlap, the userspace datapath of OVS 3.1.0 to 3.1.2 can give the new actions of one to the other.
func (m *machine) purgeUnreliableCache() error {
	version, err := switchVersion()
	if err != nil || onKernel() || !version.Before(3, 2) {
		return err
	}
	_, err = m.ovs.Call("revalidator/purge")
	return err
}

// awaitRevalidation waits until the datapath flows that the node's switch has cached reflect the latest change to its
// OpenFlow tables. The caller must have waited at least settleEvery since that change.
//
// OVS revalidates cached flows in rounds, and only offers a command to wait for the end of the current round. A round
// that took settleEvery or longer may have begun before the change. In that case, awaitRevalidation waits for a second
// round. It also does so on a busy machine, because OVS records the duration only after it has announced the end.
func (m *machine) awaitRevalidation() error {
	if _, err := m.ovs.Call("revalidator/wait"); err != nil {
		return err
	}
	status, err := m.ovs.Call("upcall/show")
	if err != nil {
		return err
	}
	took, err := roundDuration(status)
	if err == nil && (took >= settleEvery || pressure.ContendedNow()) {
		_, err = m.ovs.Call("revalidator/wait")
	}
	return err
}

// roundDuration reads the duration of the revalidators' last round from the output of upcall/show.
func roundDuration(status string) (time.Duration, error) {
	for line := range strings.Lines(status) {
		if name, value, _ := strings.Cut(line, ":"); strings.TrimSpace(name) == "dump duration" {
			return time.ParseDuration(strings.TrimSpace(value))
		}
	}
	return 0, fmt.Errorf("upcall/show has no dump duration: %q", status)
}

// onSwitches calls f in parallel for all nodes whose switch is running and not in flow-restore-wait.
func (c *cluster) onSwitches(f func(*machine) error) error {
	errs := make([]error, len(c.nodes()))
	var all sync.WaitGroup
	for i, m := range c.nodes() {
		if m.isUp() && m.ovs.Running() && !m.waitsForFlows() {
			all.Go(func() { errs[i] = f(m) })
		}
	}
	all.Wait()
	return errors.Join(errs...)
}
