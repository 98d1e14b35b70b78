package sim

import (
	"maps"
	"strings"

	"towtank/internal/plugin/flowcache"
	"towtank/sim/packet"
)

// AddAPIServer adds a host that answers for the API server on a TCP port. It has the second address of the nodes'
// subnet, and does not count in the address plan of external hosts.
func (w *World) AddAPIServer(port uint16) (*External, error) {
	c := ExternalConfig{Name: apiServer, Serve: []Port{{packet.ProtoTCP, port}}}
	if w.opts.V4 {
		c.Addrs = append(c.Addrs, addressOf(0, 2, false))
	}
	if w.opts.V6 {
		c.Addrs = append(c.Addrs, addressOf(0, 2, true))
	}
	return w.AddExternal(c)
}

// PodsInRealTime keeps Settle from waiting for Pods to start or terminate. Their time passes only with Advance.
func (w *World) PodsInRealTime() { kubeletOf(w).RealTime = true }

// ExitPod ends the processes of a running Pod for good, with an exit code.
func (w *World) ExitPod(key string, code int32) error { return kubeletOf(w).Exit(key, code) }

// Online reports whether the node is powered on and reaches the API server.
func (n *Node) Online() bool { return n.up && n.world.apiReachable(n.name) }

// Forget drops the history that only the assertions of a scenario read: the nodes' journals, and what is remembered of
// deleted objects. It also empties the cache of flows that the agents share. A world that runs without end calls it
// regularly, between events.
func (w *World) Forget() {
	w.Kube.Forget()
	w.queue.ForgetIdle()
	w.flows = flowcache.Cache{} // it has every former version of each group
	forget := func(n *Node) {
		n.journal = nil
		n.marked = 0
		n.unitByCookie = nil
		clear(n.objectsByUnit)
		if n.agent != nil {
			n.agent.filters.pods.ForgetDeleted()
			n.agent.filters.namespaces.ForgetDeleted()
		}
	}
	for _, n := range w.nodeOrder {
		forget(n)
	}
	forget(w.Controller())
	maps.DeleteFunc(w.traffic.lastPortBySource, func(source string, _ uint16) bool {
		return strings.Contains(source, "/") && !strings.HasPrefix(source, "node/") && kubeletOf(w).Pod(source) == nil
	})
}
