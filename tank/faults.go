package tank

import (
	"fmt"
	"strings"
)

// KillAgent ends a node's agent without warning. The node keeps forwarding, and keeps its addresses.
func (k *Tank) KillAgent(node string) *Tank {
	k.t.Helper()
	return k.Do("agent " + node + " kill")
}

// StopAgent stops a node's agent gracefully.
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

// RestartOVS restarts Open vSwitch on a node, which loses its flows.
func (k *Tank) RestartOVS(node string) *Tank {
	k.t.Helper()
	return k.Do("ovs " + node + " restart")
}

// PowerOff cuts the power of a node.
func (k *Tank) PowerOff(node string) *Tank {
	k.t.Helper()
	return k.Do("node-down " + node)
}

// PowerOn boots a node, and restarts its Pods.
func (k *Tank) PowerOn(node string) *Tank {
	k.t.Helper()
	return k.Do("node-up " + node)
}

// Isolate cuts these nodes off from all other machines and from the API server, until [Tank.Heal].
func (k *Tank) Isolate(nodes ...string) *Tank {
	k.t.Helper()
	return k.Do("partition " + strings.Join(nodes, ",") + " | *")
}

// Heal ends a partition of the network.
func (k *Tank) Heal() *Tank {
	k.t.Helper()
	return k.Do("heal")
}

// Fault describes an operation of an agent that fails once. The command fail in docs/reference/scenarios.md lists the
// operations and modes.
type Fault struct {
	// Operation is the type of the operation, such as "switch", "link" or "any".
	Operation string
	// Mode is how it fails, such as "lost-reply" or "die-after". The default is "refuse".
	Mode string
	// Skip is the number of such operations that succeed first.
	Skip int
}

// InjectFault makes a later operation of a node's agent fail.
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

// PendingFaults describes the injected faults that no operation has met yet. A test whose fault is still pending has
// not tested it.
func (k *Tank) PendingFaults() []string {
	k.t.Helper()
	k.settleIfAuto()
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.live.Report().FaultsUnused
}
