package sim

import (
	"slices"
	"strings"

	"towtank/agent/pipeline"
	"towtank/agent/unit"
	"towtank/sim/packet"
)

// tracer collects the steps of packets during World.Traced.
type tracer struct {
	w     *World
	on    bool
	steps []packet.TraceStep
}

func (t *tracer) Step(s packet.TraceStep) {
	if t.w.capture != nil {
		t.w.capture.Step(s)
	}
	if t.on && len(t.steps) < 10_000 {
		t.steps = append(t.steps, s)
	}
}

// length returns the number of steps collected so far; t may be nil.
func (t *tracer) length() int {
	if t == nil {
		return 0
	}
	return len(t.steps)
}

// keep discards all steps outside steps[from:to]; t may be nil.
func (t *tracer) keep(from, to int) {
	if t != nil {
		t.steps = t.steps[from:to]
	}
}

func (w *World) trace(s packet.TraceStep) {
	if w.tracer != nil {
		w.tracer.Step(s)
	}
}

// activeTracer returns the tracer that devices should report to: the running trace, or else the capture, or nil.
func (w *World) activeTracer() packet.Tracer {
	switch {
	case w.tracer != nil && w.tracer.on:
		return w.tracer
	case w.capture != nil:
		return w.capture
	}
	return nil
}

// Traced calls fn with packet tracing on. It returns the steps that packets took during the call, up to a limit of
// 10,000. The closing of a TCP probe is omitted unless it fails, in which case its steps replace all earlier ones.
func (w *World) Traced(fn func()) []packet.TraceStep {
	w.tracer = &tracer{w: w, on: true}
	w.setTracers(w.tracer)
	fn()
	steps := w.tracer.steps
	w.tracer = nil
	w.setTracers(w.activeTracer())
	return w.keepStaleNeighbours(steps)
}

func (w *World) setTracers(t packet.Tracer) {
	for _, n := range w.nodeOrder {
		n.ns.SetTracer(t, n.name)
		n.sw.SetTracer(t, n.name)
	}
	for _, x := range w.extOrder {
		x.ns.SetTracer(t, x.name)
	}
	for _, s := range kubeletOf(w).Sandboxes() {
		s.Net.SetTracer(t, s.Pod)
	}
	w.fabric.SetTracer(t)
	w.management.SetTracer(t)
}

// Owner describes what the node's OpenFlow flows with the given cookie are for, such as "Pod default/a". It returns ""
// if the agent does not know the cookie.
func (n *Node) Owner(cookie uint64) string {
	if cookie == 0 || n.agent == nil || n.agent.loop == nil {
		return ""
	}
	if cookie == unit.CookieOf(unit.Host.Name) {
		return unit.Host.Name
	}
	if cookie>>56 == pipeline.CookieAddress {
		return "a Service address"
	}
	store := loopOf(n.agent).Env().Store
	if u, ok := n.unitByCookie[cookie]; !ok || len(store.Objects(u)) == 0 {
		n.unitByCookie = map[uint64]string{}
		for _, u := range slices.Backward(store.Units()) { // if units share a cookie, the first one wins
			n.unitByCookie[pipeline.CookieOf(u)] = u
		}
	}
	if u, ok := n.unitByCookie[cookie]; ok {
		return n.describe(u)
	}
	return ""
}

// describe translates the unit name u into Kubernetes terms, such as "Pod default/a". A unit is a set of datapath
// objects that the agent computes together. If describe has no translation for the unit's kind, it returns u unchanged.
func (n *Node) describe(u string) string {
	kind, rest := unit.Split(u)
	switch kind {
	case unit.Sandbox.Kind:
		if s := loopOf(n.agent).Env().Sandboxes.Peek(u); s != nil {
			return "Pod " + s.PodKey()
		}
		return "container " + rest
	case unit.ServicePort.Kind, unit.ServiceSkip.Kind:
		return "Service " + rest
	case unit.Node.Kind:
		return "Node " + rest
	case unit.PodIP.Kind:
		return "the way to Pod address " + rest
	case unit.EgressIP.Kind:
		about := loopOf(n.agent).About(u)
		if of := namesOf("egress", about); of != "" {
			return "Egress " + of + " (" + rest + ")"
		}
		if of := namesOf("service", about); of != "" {
			return "Service " + of + " (" + rest + ")"
		}
		return "Egress IP " + rest
	case unit.PolicyTables.Kind:
		return "policies"
	case unit.PodPolicy.Kind:
		return "the policies of Pod " + rest
	case unit.PolicyRule.Kind:
		at := strings.LastIndexByte(rest, '/')
		return strings.Replace(rest[:at], "/", " ", 1) + ", " + rest[at+1:]
	case unit.PodEgress.Kind:
		if of := namesOf("egress", loopOf(n.agent).About(u)); of != "" {
			return "Egress " + of + " of Pod " + rest
		}
		return "Egress of Pod " + rest
	}
	return u
}

// namesOf takes entries of the form "kind/name". It returns the names of the entries whose kind is wantedKind,
// separated by commas.
func namesOf(wantedKind string, entries []string) string {
	var names []string
	for _, a := range entries {
		if kind, name, _ := strings.Cut(a, "/"); kind == wantedKind {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}
