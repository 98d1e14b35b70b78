package pods

import (
	"slices"

	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// The guard of a sandbox drops what leaves the cluster while nobody has yet heard of the Egresses, and the
// switch knows nothing of the sandbox: it was started anew while no agent ran. Without it the Pod would
// leave with its node's address until its Egress is heard of, which may take long. What an earlier process
// wrote is whole, its source included: nothing guards it, so that a restart writes nothing.

// guard adds a sandbox's guard to its flows, if it needs one.
func (r *renderer) guard(l *pipeline.List, s *state.Sandbox, mac openflow.MAC) {
	unit := s.Unit()
	if r.Synced(r.EgressSources()...) {
		return
	}
	there := r.known(l.Objects())
	g := &pipeline.List{}
	for _, ip := range s.IPs {
		r.pipeline().PodEgressUnknown(g, unit, mac, ip.Addr())
	}
	if there && !r.known(g.Objects()) {
		return
	}
	for _, o := range g.Objects() {
		pipeline.Add(l, o, nil)
	}
}

// known reports whether a flow of a list is on the switch: all of a sandbox's come in one bundle.
func (r *renderer) known(list []datapath.Object) bool {
	return slices.ContainsFunc(list, func(o datapath.Object) bool {
		f, ok := o.(*openflow.Flow)
		return ok && r.onNode(f)
	})
}
