package pods

import (
	"slices"

	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Until the Egresses have synced, flows drop the traffic that a sandbox sends out of the cluster, if the switch has
// lost the sandbox's flows because it restarted while no agent was running. Otherwise the Pod would leave with its
// node's address until its Egress is known, which may take a long time. If the flows of an earlier agent process are
// still installed, they include the Pod's Egress. Nothing is added then, so that a restart writes nothing.

// dropUntilEgressKnown adds flows that drop a sandbox's traffic out of the cluster until the Egresses have synced. They
// keep the Pod from leaving with its node's address. The caller must first add the sandbox's other flows to the list l.
//
// If the switch already has the sandbox's flows but no drop flows, nothing is added. An earlier agent process then knew
// the Pod's Egress, and its flows still apply that Egress.
func (r *renderer) dropUntilEgressKnown(l *pipeline.List, s *state.Sandbox, mac openflow.MAC) {
	unit := s.Unit()
	if r.Synced(r.EgressSources()...) {
		return
	}
	there := r.anyFlowInstalled(l.Objects())
	g := &pipeline.List{}
	for _, ip := range s.IPs {
		r.pipeline().PodEgressUnknown(g, unit, mac, ip.Addr())
	}
	if there && !r.anyFlowInstalled(g.Objects()) {
		return
	}
	for _, o := range g.Objects() {
		pipeline.Add(l, o, nil)
	}
}

// anyFlowInstalled reports whether any flow in list is on the switch. One is enough, because all flows of a sandbox are
// written in one bundle.
func (r *renderer) anyFlowInstalled(list []datapath.Object) bool {
	return slices.ContainsFunc(list, func(o datapath.Object) bool {
		f, ok := o.(*openflow.Flow)
		return ok && r.onNode(f)
	})
}
