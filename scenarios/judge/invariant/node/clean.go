package node

import (
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
)

// Clean checks that node n has converged, and returns the problems that it finds. The installed objects must equal the
// desired state, and nothing may be pending. Every object that Towtank has installed must belong to an existing
// Service, Egress, Pod or Node, or to the node itself.
func Clean(c invariant.Cluster, n *sim.Node) []string {
	s := n.Store()
	if s == nil {
		return []string{"no agent ever ran"}
	}
	have := dump(n)
	out, unowned := compare(s, have)
	for _, u := range unowned {
		out = append(out, "without an owner: "+u)
	}
	installed := make(map[datapath.Key]bool, len(have))
	for _, h := range have {
		installed[h.key] = true
	}
	owned := map[datapath.Key]bool{} // wanted by a unit whose Kubernetes object exists
	stale := map[datapath.Key]string{}
	for _, u := range s.Units() {
		why := Owners{c}.Orphaned(u, n.PodOfSandbox(u))
		for _, o := range s.Objects(u) {
			if why == "" {
				owned[o.Key()] = true
			} else if installed[o.Key()] {
				stale[o.Key()] = why
			}
		}
	}
	for _, h := range have {
		if why := stale[h.key]; why != "" && !owned[h.key] {
			out = append(out, why+": "+describe(h.obj))
		}
	}
	return out
}
