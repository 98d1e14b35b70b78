package sim

import (
	"fmt"
	"net/netip"
	"slices"
)

// EndFaults ends all injected failures. It stops streams, removes faults, packet loss, the partition and clock skew,
// releases watches, and starts all nodes, switches and agents. Faults that triggered fewer times than their Count
// remain in UnusedFaults.
func (w *World) EndFaults() error {
	w.StopStreams()
	w.unusedFaults = w.UnusedFaults()
	w.ClearLoss()
	w.Heal()
	w.deleteRemovedNodes()
	for _, n := range append(slices.Clone(w.nodeOrder), w.Controller()) {
		n.skew = 0
		n.faults = nil
		if err := w.Watch(n, "release", nil, 0); err != nil {
			return err
		}
		if n == w.controllerNode {
			w.pauseAgent(n, false)
			w.startController()
			continue
		}
		w.ClearFaults(n)
		if !n.up {
			if err := w.NodeUp(n, nil); err != nil {
				return fmt.Errorf("node %s: %w", n.name, err)
			}
		}
		if err := w.OVSOp(n, "start"); err != nil {
			return err
		}
		// The kubelet registers its Node again, in case the object was changed or deleted.
		if err := w.Kube.RegisterNode(n.registration()); err != nil {
			return fmt.Errorf("node %s: %w", n.name, err)
		}
		w.pauseAgent(n, false)
		n.encryption.next = w.opts.Encryption
		if n.encryption.running != n.encryption.next {
			w.stopAgent(n)
		}
		w.startAgent(n)
	}
	return nil
}

// RemoveContainers tears down all remaining containers. Containers that World.CNI created are not removed with a Pod,
// so they need this call.
func (w *World) RemoveContainers() { kubeletOf(w).RemoveAll() }

// AddNodeAt is like AddNode, but sets the node's transport addresses. An invalid address gets the next default value.
func (w *World) AddNodeAt(name string, v4, v6 netip.Addr) (*Node, error) {
	return w.addNode(name, v4, v6)
}
