package sim

import (
	"slices"
	"strings"

	"towtank/agent/pipeline"
	"towtank/internal/plugin/unit"
	"towtank/sim/packet"
)

// tracer collects what happens to packets while a trace is on.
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

// length is how many steps there are; t may be nil.
func (t *tracer) length() int {
	if t == nil {
		return 0
	}
	return len(t.steps)
}

// keep forgets all steps but those in a range; t may be nil.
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

// activeTracer returns the tracer for a device, nil while no trace is on.
func (w *World) activeTracer() packet.Tracer {
	switch {
	case w.tracer != nil && w.tracer.on:
		return w.tracer
	case w.capture != nil:
		return w.capture
	}
	return nil
}

// Traced runs fn with a trace on, and returns what happened to the packets.
func (w *World) Traced(fn func()) []packet.TraceStep {
	w.tracer = &tracer{w: w, on: true}
	w.setTracers(w.tracer)
	fn()
	steps := w.tracer.steps
	w.tracer = nil
	w.setTracers(w.activeTracer())
	return steps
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
}

// Owner returns the unit that a flow with the cookie on a node belongs to, "" if it is not ours.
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
		for _, u := range slices.Backward(store.Units()) { // the first of those that share a cookie counts
			n.unitByCookie[pipeline.CookieOf(u)] = u
		}
	}
	if u, ok := n.unitByCookie[cookie]; ok {
		return n.describe(u)
	}
	return ""
}

// describe says a unit in Kubernetes' words.
func (n *Node) describe(u string) string {
	kind, rest := unit.Split(u)
	switch kind {
	case unit.Sandbox.Kind:
		if s := loopOf(n.agent).Env().Sandboxes[u]; s != nil {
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

// namesOf returns the names of the objects of a kind in what a unit is about.
func namesOf(want string, about []string) string {
	var names []string
	for _, a := range about {
		if kind, name, _ := strings.Cut(a, "/"); kind == want {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}
