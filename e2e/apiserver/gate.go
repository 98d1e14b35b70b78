package apiserver

import (
	"fmt"
	"slices"

	"towtank/sim"
	"towtank/sim/kube"
)

// gate is what a scenario did to the watches of one client for one kind.
type gate struct {
	held, closed bool
	allowance    int // writes that may pass a held gate
	// expiredBefore is the version before which no watch can begin: writes up to it went by while the gate was closed.
	expiredBefore uint64
	// epoch tells the watches that were open when the gate was closed from later ones.
	epoch int
	// snapshot is what those are told that begin while the gate is closed; nil: they wait.
	snapshot *history
}

// gate returns the gate of a client for a kind. It needs the lock.
func (c *client) gate(k kube.Kind) *gate {
	g := c.gates[k]
	if g == nil {
		g = &gate{}
		c.gates[k] = g
	}
	return g
}

// allowed returns how many of n writes may pass now.
func (g *gate) allowed(n int) int {
	switch {
	case g.closed && g.snapshot == nil:
		return 0
	case g.held:
		return min(n, g.allowance)
	}
	return n
}

// visibleHistory returns what a client is told of a kind, and the version of that: its history, or one that has ended.
func (s *Server) visibleHistory(r *request) (*history, uint64) {
	if g := r.client.gate(r.kind); g.snapshot != nil {
		return g.snapshot, g.snapshot.version
	}
	return s.histories[r.kind], s.cluster.Version()
}

// consume counts writes that passed.
func (g *gate) consume(n int) {
	if g.held {
		g.allowance -= n
	}
}

// Watch holds, closes, lags or releases watches of a client, as sim.World.Watch does: hold then release delivers
// late and in order, count more writes of each kind and the rest stays held if count is positive; close then
// release never delivers what was written between, the client lists again. No kinds: all that an agent or
// the controller watches. Lists and watches that the client begins meanwhile wait too, or with lag, are told what there
// was when it began.
func (s *Server) Watch(client, op string, kinds []kube.Kind, count int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(kinds) == 0 {
		kinds = sim.Kinds()
	}
	if !slices.Contains([]string{"hold", "close", "lag", "release"}, op) {
		return fmt.Errorf("watch %s: found %q, allowed: hold, close, lag, release", client, op)
	}
	if op == "lag" && client == sim.ControllerName { // it asks for lists that are not older than the question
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

// Faulted reports whether a watch of the client is held or closed.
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

// SetReachable cuts a client off from the server, or ends that. While it is cut off, requests end without an
// answer; watches are silent, and go on where they were; new ones wait.
func (s *Server) SetReachable(client string, reachable bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.client(client).unreachable = !reachable
	s.wakeWaiters()
}

// Reachable reports whether a client is not cut off.
func (s *Server) Reachable(client string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.client(client).unreachable
}
