package egress

import (
	"net/netip"
	"slices"

	"towtank/agent/internal/handover"
	"towtank/agent/pipeline"
	"towtank/datapath"
)

// remoteExits tells holders when a Pod of this node stops using their addresses. A holder translates a connection as it
// began, and cannot know that the Pod has another Egress now, or that another Pod has the Pod's address.
type remoteExits struct {
	*view
	of map[string][]handover.Exit // by Pod, as last realised
}

// restore reads the exits of a Pod from the flows that an earlier agent has left.
func (r *remoteExits) restore(pod string, flows []datapath.Object) {
	for _, o := range flows {
		if from, as, ok := pipeline.ByHolder(o); ok {
			r.of[pod] = append(r.of[pod], handover.Exit{Pod: from, As: as})
		}
	}
}

// update is called when the flows of a Pod are realised, so that no further connection takes an old exit.
func (r *remoteExits) update(pod string) {
	if r.unheard.Has(pod) {
		return
	}
	var now []handover.Exit
	var addresses []netip.Addr
	for _, s := range r.SandboxesOf.Get(pod) {
		for _, a := range s.IPs {
			addresses = append(addresses, a.Addr())
		}
	}
	for _, x := range r.exitsOf(pod) {
		for _, a := range addresses {
			if x.how == selected && x.ip.Is6() == a.Is6() {
				now = append(now, handover.Exit{Pod: a, As: x.ip})
			}
		}
	}
	for _, x := range r.of[pod] {
		if !slices.Contains(now, x) && !r.isLocal(x.As) {
			r.handovers.Forget(x, !slices.Contains(addresses, x.Pod))
		}
	}
	for _, x := range now {
		r.handovers.Keep(x)
	}
	r.of[pod] = now
	if len(now) == 0 {
		delete(r.of, pod)
	}
}
