package apiserver

import (
	"fmt"
	"slices"

	"towtank/sim"
	"towtank/sim/kube"
)

// gate controls the delivery of one kind's lists and watch events to one client. A test scenario holds or closes the
// gate to simulate a slow or broken watch. See Server.Watch.
type gate struct {
	held, closed bool
	allowance    int // number of events that may still pass while the gate is held
	// expiredBefore is the oldest resourceVersion from which a watch may resume. The writes up to it happened while the
	// gate was closed, so the client must list again.
	expiredBefore uint64
	// epoch is incremented to end all open watches: each watch ends when epoch differs from the value at its start.
	epoch int
	// snapshot is the stale state that new lists and watches see while the gate lags. If the gate is closed and
	// snapshot is nil, they wait.
	snapshot *history
}

// gate returns the state of the injected watch faults for this client and kind k, and creates that state if needed. The
// caller must hold Server.mu.
func (c *client) gate(k kube.Kind) *gate {
	g := c.gates[k]
	if g == nil {
		g = &gate{}
		c.gates[k] = g
	}
	return g
}

// allowed returns how many of n pending watch events the injected faults let through to the client now.
func (g *gate) allowed(n int) int {
	switch {
	case g.closed && g.snapshot == nil:
		return 0
	case g.held:
		return min(n, g.allowance)
	}
	return n
}

// visibleHistory returns the objects and writes of the requested kind that the client of request r may see, and their
// resourceVersion. Normally the client sees the current state. Under the watch fault "lag" (see Server.Watch), the
// client sees a snapshot from the start of that fault.
func (s *Server) visibleHistory(r *request) (*history, uint64) {
	if g := r.client.gate(r.kind); g.snapshot != nil {
		return g.snapshot, g.snapshot.version
	}
	return s.histories[r.kind], s.cluster.Version()
}

// consume records that n watch events were delivered. It has an effect only while a fault holds events back: it then
// subtracts n from the number of events that may still pass.
func (g *gate) consume(n int) {
	if g.held {
		g.allowance -= n
	}
}

// Watch injects or removes a fault in a client's watches of the given kinds, like sim.World.Watch. If no kinds are
// given, the call applies to every kind that an agent may watch (sim.Kinds). op is one of:
//
//   - "hold": delay events, which are later delivered in order. New lists wait.
//   - "close": end the watches. New lists and watches wait. Writes in the meantime are never delivered as events, so
//     the client must list again.
//   - "lag": like "close", but new lists and watches see the objects as they were when the lag began. For the
//     controller, which never accepts a stale list, "lag" is the same as "close".
//   - "release": remove the fault. A positive count releases only that many events of each kind, and later events stay
//     held.
func (s *Server) Watch(client, op string, kinds []kube.Kind, count int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(kinds) == 0 {
		kinds = sim.Kinds()
	}
	if !slices.Contains([]string{"hold", "close", "lag", "release"}, op) {
		return fmt.Errorf("watch %s: found %q, allowed: hold, close, lag, release", client, op)
	}
	if op == "lag" && client == sim.ControllerName { // the controller never accepts a stale list
		op = "close"
	}
	for _, k := range kinds {
		s.applyGateOp(s.client(client).gate(k), k, op, count)
	}
	s.wakeWaiters()
	return nil
}

func (s *Server) applyGateOp(g *gate, k kube.Kind, op string, count int) {
	switch op {
	case "hold":
		g.held = true
		g.allowance = 0
	case "close", "lag":
		g.closed = true
		g.snapshot = nil
		g.epoch++
		if op == "lag" {
			g.snapshot = s.histories[k].snapshot(s.cluster.Version())
		}
	case "release":
		faulted := g.held || g.closed
		if g.closed {
			g.closed = false
			g.expiredBefore = s.histories[k].version
		}
		if g.snapshot != nil {
			g.snapshot = nil
			g.epoch++
		}
		g.held = faulted && count > 0
		if g.held {
			g.allowance += count
		} else {
			g.allowance = 0
		}
	}
}

// Faulted reports whether any watch of the named client is under a fault that Server.Watch injected (hold, close or
// lag).
func (s *Server) Faulted(client string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.client(client).gates {
		if g.held || g.closed {
			return true
		}
	}
	return false
}
