package tank

import (
	"fmt"
	"strings"
)

// KillAgent kills a node's agent, as SIGKILL does. The node keeps its addresses, and continues to forward packets.
func (k *Tank) KillAgent(node string) *Tank {
	k.t.Helper()
	return k.Do("agent " + node + " kill")
}

// StopAgent stops a node's agent gracefully. The node keeps its Egress IPs, unless the cluster has the option
// leaveOnStop=true.
func (k *Tank) StopAgent(node string) *Tank {
	k.t.Helper()
	return k.Do("agent " + node + " stop")
}

// StartAgent starts an agent that was stopped or killed.
func (k *Tank) StartAgent(node string) *Tank {
	k.t.Helper()
	return k.Do("agent " + node + " start")
}

// RestartAgent replaces a node's agent with a new process.
func (k *Tank) RestartAgent(node string) *Tank {
	k.t.Helper()
	return k.Do("agent " + node + " restart")
}

// RestartOVS restarts ovs-vswitchd on a node. The switch loses its flows, and the agent has to reinstall them.
func (k *Tank) RestartOVS(node string) *Tank {
	k.t.Helper()
	return k.Do("ovs " + node + " restart")
}

// PowerOff cuts the power of a node. Call [Tank.Advance] afterwards, so that the cluster can detect the failure. The
// Node becomes NotReady after 40 s, and its Pods are not replaced.
func (k *Tank) PowerOff(node string) *Tank {
	k.t.Helper()
	return k.Do("node-down " + node)
}

// PowerOn boots a node that is powered off, and restarts its Pods.
func (k *Tank) PowerOn(node string) *Tank {
	k.t.Helper()
	return k.Do("node-up " + node)
}

// Isolate disconnects the given nodes from all other machines and from the API server, until [Tank.Heal] is called.
// They can still reach each other. A second call replaces the first partition.
func (k *Tank) Isolate(nodes ...string) *Tank {
	k.t.Helper()
	return k.Do("partition " + strings.Join(nodes, ",") + " | *")
}

// Heal ends a network partition, such as one created by [Tank.Isolate].
func (k *Tank) Heal() *Tank {
	k.t.Helper()
	return k.Do("heal")
}

// A Fault describes a single failure of an agent's operation, for [Tank.InjectFault]. The command fail in
// docs/reference/scenarios.md lists the operations and modes.
type Fault struct {
	// Operation is the type of the operation, such as "switch", "link" or "any".
	Operation string
	// Mode is how the operation fails, such as "lost-reply" or "die-after". The default is "refuse".
	Mode string
	// Skip is the number of operations of this type that succeed before one fails.
	Skip int
}

// InjectFault makes a future operation of a node's agent fail. If the failure never occurs, the test logs a note when it
// ends. Use [Tank.PendingFaults] to assert that it has occurred.
func (k *Tank) InjectFault(node string, f Fault) *Tank {
	k.t.Helper()
	k.settleIfAuto() // so that the fault does not hit the work of earlier changes
	line := "fail " + node + " " + f.Operation
	if f.Skip != 0 {
		line += fmt.Sprint(" skip=", f.Skip)
	}
	if f.Mode != "" {
		line += " mode=" + f.Mode
	}
	return k.Do(line)
}

// PendingFaults describes the injected faults that have not occurred yet. Expect it to be empty at the end of a test,
// because a fault that never occurred has tested nothing.
func (k *Tank) PendingFaults() []string {
	k.t.Helper()
	k.settleIfAuto()
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.live.Report().FaultsUnused
}
