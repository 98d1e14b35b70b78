package sim

import (
	"towtank/agent/boundary"
	"towtank/agent/groups"
	"towtank/agent/pools"
	"towtank/sim/kube"
)

// ControllerName is the name of the pseudo-node that World.Controller returns. Scenarios use it in place of a node name
// to refer to Towtank's controller.
const ControllerName = "controller"

// controllerKinds returns the kinds that the controller watches.
func (w *World) controllerKinds() []kube.Kind {
	return kindsOf(boundary.ControllerKinds(w.usesEgressGroups()))
}

// Controller returns the pseudo-node on which Towtank's controller runs. It has no network namespace and no switch.
func (w *World) Controller() *Node {
	if w.controllerNode == nil {
		w.controllerNode = &Node{
			world: w, name: ControllerName, up: true, ovsUp: true, objectsByUnit: map[string][]string{},
		}
	}
	return w.controllerNode
}

// startController starts Towtank's controller, unless it is running. The controller allocates addresses from pools. If
// Options.Membership is "egressgroup", it also maintains the EgressGroups.
func (w *World) startController() {
	n := w.Controller()
	if n.agent != nil && !n.agent.dead {
		return
	}
	p := newProc(n, w.controllerKinds())
	seams := pools.Seams{
		Cluster: clusterSeam{p}, Clock: clockSeam{p}, Post: func(f func()) { p.post("turn", f) }, Log: n.logger(),
	}
	allocation := pools.New(seams)
	owners := pools.NewOwners(seams)
	parts := []any{allocation, owners}
	p.handle = func(ev any) {
		allocation.Handle(ev)
		owners.Handle(ev)
	}
	p.stop = func() {
		allocation.Stop()
		owners.Stop()
	}
	if w.usesEgressGroups() {
		handle := p.handle
		stop := p.stop
		g := groups.New(groups.Seams{
			Cluster: clusterSeam{p}, Clock: clockSeam{p}, Post: func(f func()) { p.post("groups", f) }, Log: n.logger(),
		})
		parts = append(parts, g)
		p.handle = func(ev any) {
			handle(ev)
			g.Handle(ev)
		}
		p.stop = func() {
			stop()
			g.Stop()
		}
	}
	n.controllers = parts
	p.restartWhenOutdated(nil)
	n.agent = p
	p.resumeLanes()
	p.post("start", func() { p.watch() })
}
