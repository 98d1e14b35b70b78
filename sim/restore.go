package sim

import (
	"fmt"
	"net/netip"
	"slices"
)

// EndFaults ends all injected failures. It stops the traffic streams, and removes faults, packet loss, the partition
// and clock skew. It releases held watches, resets the encryption setting, and starts all nodes, switches and agents.
// It does not resume a paused Program. UnusedFaults still lists the removed faults that triggered fewer times than
// their Count.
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
		if err := n.restoreLinks(); err != nil {
			return fmt.Errorf("node %s: %w", n.name, err)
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

// RemoveContainers tears down all remaining containers. The containers that World.CNI has created need this call,
// because deleting their Pod does not remove them.
func (w *World) RemoveContainers() { kubeletOf(w).RemoveAll() }

// AddNodeAt is like AddNode, but gives the node the IPv4 address v4 and the IPv6 address v6. An invalid address gets
// the next default value.
func (w *World) AddNodeAt(name string, v4, v6 netip.Addr) (*Node, error) {
	return w.addNode(name, v4, v6)
}
