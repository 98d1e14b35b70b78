package sim

import (
	"maps"
	"strings"

	"towtank/agent/pipeline/flowcache"
	"towtank/sim/packet"
)

// AddAPIServer adds an external host named "api", which stands in for the API server by accepting TCP connections on
// port. The host gets 172.18.0.2 if the cluster has IPv4, and fd00:18::2 if it has IPv6. It does not shift the default
// addresses of other external hosts.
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

// PodsInRealTime keeps Settle from waiting for Pods to start or terminate. The caller then has to let that time pass
// with Advance.
func (w *World) PodsInRealTime() { kubeletOf(w).RealTime = true }

// ExitPod makes the processes of the Pod with the given namespace/name exit with the exit code. They are not restarted,
// and the kubelet tears down the Pod's sandbox.
func (w *World) ExitPod(key string, code int32) error { return kubeletOf(w).Exit(key, code) }

// Online reports whether the node is powered on and reaches the API server.
func (n *Node) Online() bool { return n.up && n.world.apiReachable(n.name) }

// Forget frees history: the journals of the agents' operations, and the records of deleted objects. It also empties the
// flow cache that the agents share. In a world that runs indefinitely, call it regularly between events.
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
