//go:build linux

package netns

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/agent/shell"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// onMachine calls f with the machine of the named node, and returns the error from f. If no node has that name,
// onMachine returns an error that begins with the name of the operation. The controller does not count as a node.
func (c *cluster) onMachine(name, operation string, f func(m *machine) error) error {
	m := c.machine(name)
	if m == nil {
		return fmt.Errorf("%s: %s is no node", operation, name)
	}
	return f(m)
}

func (c *cluster) agentOp(name, op string) error {
	if name == lang.Controller {
		return c.controller.op(op)
	}
	return c.onMachine(name, "agent", func(m *machine) error {
		switch op {
		case "start":
			return m.startAgent()
		case "stop":
			m.stopAgent()
		case "kill":
			m.killAgent()
		case "restart":
			m.killAgent() // killed, so that it does not leave the gossip membership
			return m.startAgent()
		case "pause":
			m.pauseAgent(true)
		case "resume":
			m.pauseAgent(false)
		case "antrea":
			return m.simulateAntrea()
		default:
			return fmt.Errorf("agent %s: want start, stop, kill, restart, pause, resume or antrea", op)
		}
		return nil
	})
}

func (c *cluster) switchOp(t lang.OVS) error {
	if t.Op == "restore" {
		return errors.New("only the simulator can restore the flows of a switch")
	}
	return c.onMachine(t.Node.Name, "ovs", func(m *machine) error {
		m.forgetForeign() // foreign flows are lost with ovs-vswitchd
		if t.Op == "kill" || t.Op == "restart" {
			_ = m.ovs.Kill() // it may have been killed before
			m.awaitDisconnect()
		}
		if t.Op == "kill" {
			return nil
		}
		if m.ovs.Running() {
			return nil
		}
		if onKernel() && m.agentRuns() { // as deploy/towtank-ovs does
			const wait = "ovs-vsctl --no-wait set open_vswitch . other_config:flow-restore-wait=true"
			if _, err := m.exec(wait); err != nil {
				return fmt.Errorf("%w: %w", runner.ErrTank, err)
			}
			m.restoring.Store(true)
		}
		if err := m.space.Do(m.ovs.StartAgain); err != nil {
			return fmt.Errorf("%w: %w", runner.ErrTank, err)
		}
		m.addSwitchToJitter()
		return nil
	})
}

// waitsForFlows reports whether flow-restore-wait is still set after a restart of the switch. In that state the switch
// runs no revalidators, so it cannot answer commands for them.
func (m *machine) waitsForFlows() bool {
	if m.restoring.Load() {
		out, _ := m.exec("ovs-vsctl get open_vswitch . other_config")
		m.restoring.Store(strings.Contains(out, "flow-restore-wait"))
	}
	return m.restoring.Load()
}

// disconnectTimeout is how long an agent may take to notice that its switch is gone.
const disconnectTimeout = 5 * time.Second

// awaitDisconnect waits up to disconnectTimeout until the agent reports that it has lost the connection to its switch.
// Without this wait, the cluster could look settled before the agent has noticed the loss.
func (m *machine) awaitDisconnect() {
	for end := time.Now().Add(disconnectTimeout); m.agentRuns() && time.Now().Before(end); time.Sleep(pollEvery) {
		var r shell.Report
		if err := m.getJSON("/status", &r); err == nil && !r.Connected {
			return
		}
	}
}

// notReadyAfter is the delay between a node going down and the control plane marking it NotReady. It corresponds to
// --node-monitor-grace-period of kube-controller-manager.
const notReadyAfter = 40 * time.Second

func (c *cluster) nodeDown(t lang.NodeDown) error {
	return c.onMachine(t.Node.Name, "node-down", func(m *machine) error {
		if t.Silent {
			m.killAgent()
			return nil
		}
		if !m.isUp() {
			return nil
		}
		err := errors.Join(m.unplug(), m.powerOff())
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { k.NodeDown(m.name) })
		c.timers[m.name] = time.AfterFunc(notReadyAfter, func() {
			c.recordProblem(c.do(func(k *kube.Cluster) error { return k.SetNodeReady(m.name, false) }))
		})
		if err != nil {
			return fmt.Errorf("%w: %w", runner.ErrTank, err)
		}
		return nil
	})
}

func (c *cluster) nodeUp(t lang.NodeUp) error {
	return c.onMachine(t.Node.Name, "node-up", func(m *machine) error {
		if m.isUp() {
			return m.startAgent() // a silent node-down has only killed the agent
		}
		c.stopTimers(m.name)
		if t.LostDELs {
			c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { k.LoseSandboxes(m.name) })
		}
		m.setTransport(t.IPs...)
		if err := m.boot(); err != nil {
			return fmt.Errorf("%w: %w", runner.ErrTank, err)
		}
		if err := c.do(func(k *kube.Cluster) error { return k.RegisterNode(m.registration()) }); err != nil {
			return err
		}
		if err := m.startAgent(); err != nil {
			return err
		}
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { c.containers.enqueue(k.NodeUp(m.name)...) })
		return nil
	})
}

// apiServer is the name that stands for the API server when a scenario lists the groups of a network partition.
const apiServer = "api"

// setPartition partitions the network into the given groups, which list the names of nodes, external hosts, routers,
// cards and the API server. The name "*" stands for all parties that no group names. An unknown name is an error.
func (c *cluster) setPartition(groups [][]string) error {
	allNames := []string{apiServer}
	for _, m := range c.nodes() {
		allNames = append(allNames, m.name)
	}
	for _, x := range c.externals {
		allNames = append(allNames, x.name)
	}
	networks := c.separateNetworks()
	allPorts := networks.PortGroups([][]string{{"*"}}, allNames)[0]
	ports := networks.PortGroups(groups, allNames)
	for _, port := range slices.Concat(ports...) {
		if !slices.Contains(allPorts, port) {
			return fmt.Errorf("partition: %s is not known", port)
		}
	}
	return c.partition(ports)
}

func (c *cluster) partition(groups [][]string) error {
	c.mu.Lock()
	c.groups = groups
	if len(groups) > 0 {
		c.networkFaulted = true
	}
	c.mu.Unlock()
	var machines [][]string // the API server has no port on the fabric
	for _, g := range groups {
		machines = append(machines, slices.DeleteFunc(slices.Clone(g), func(m string) bool { return m == apiServer }))
	}
	for _, m := range c.nodes() {
		c.api.SetReachable(m.name, c.reachable(m.name, apiServer))
	}
	if err := c.fabric.Partition(machines); err != nil {
		return fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	return nil
}

// hadNetworkFault reports whether the scenario has run a "partition" or "loss" step since it began, or since
// the last call of endFaults. Healing a partition does not reset the result.
func (c *cluster) hadNetworkFault() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.networkFaulted
}

// reachable reports whether the current network partition lets the two named parties communicate. A party is a node, an
// external host or the API server.
func (c *cluster) reachable(a, b string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	groupOf := func(name string) int {
		return slices.IndexFunc(c.groups, func(g []string) bool { return slices.Contains(g, name) })
	}
	ga := groupOf(a)
	gb := groupOf(b)
	return ga < 0 || gb < 0 || ga == gb
}

func (c *cluster) setLoss(a, b string, percent int) error {
	c.mu.Lock()
	c.networkFaulted = true
	c.mu.Unlock()
	return c.separateNetworks().EachPortPair(a, b, func(a, b string) error { return c.fabric.SetLoss(a, b, percent) })
}

// exec runs a scenario's shell command on the named node, and returns its output. It records that the node may have
// changed without its agent's knowledge.
func (c *cluster) exec(name, command string) (string, error) {
	var out string
	err := c.onMachine(name, "host", func(m *machine) (err error) {
		if m.isQuiet() && !m.hasManualChange() {
			// Check now, because later changes may be the command's.
			c.recordViolations(m.unlessKilled(func() []invariant.Result { return m.checkOwnership(true) }))
		}
		m.swapManualChange(true)
		c.egressSources.addHostNAT(name, command)
		c.egressSources.noteCommandEdge(name)
		c.wire.beginCommand(name)
		out, err = m.exec(command)
		c.wire.endCommand(name, m.hasNATRules())
		c.egressSources.noteCommandEdge(name)
		m.forgetForeign()
		return err
	})
	return out, err
}

// exec runs a shell command in the node's namespace. Open vSwitch's tools connect to the node's own switch.
func (m *machine) exec(command string) (string, error) {
	s := m.netns()
	if s == nil {
		return "", fmt.Errorf("node %s is off", m.name)
	}
	command = strings.TrimSpace(command)
	if rest, ok := strings.CutPrefix(command, "ovs-ofctl "); ok && !strings.Contains(command, " -O") {
		command = "ovs-ofctl -O OpenFlow15 " + rest
	}
	return s.Run("env", "OVS_RUNDIR="+m.ovs.Dir(), "sh", "-c", command)
}

// swapManualChange sets the flag m.manualChange, and returns its previous value. The flag means that something other
// than the agent has changed the node since the last audit, in which the agent finds and repairs such changes.
func (m *machine) swapManualChange(changed bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.manualChange
	m.manualChange = changed
	return was
}
