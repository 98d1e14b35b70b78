package egress

import (
	"net/netip"
	"slices"

	"towtank/agent/internal/handover"
	"towtank/agent/pipeline"
	"towtank/datapath"
)

// remoteExits notifies holders when a Pod of this node stops using their addresses. A holder keeps the translation that
// a connection started with. It cannot know that the Pod now has another Egress, or that another Pod has taken over the
// Pod's address.
type remoteExits struct {
	*view
	byPod map[string][]handover.Exit // by Pod, as last realised
}

// restore reads the exits of a Pod from the flows that an earlier agent has left.
func (r *remoteExits) restore(pod string, flows []datapath.Object) {
	for _, o := range flows {
		if from, as, ok := pipeline.ByHolder(o); ok {
			r.byPod[pod] = append(r.byPod[pod], handover.Exit{Pod: from, As: as})
		}
	}
}

// update compares the Pod's exits with its previous ones, and requests that remote holders forget the connections of
// the old exits. It is called once the Pod's flows are realised, so that no new connection takes an old exit.
func (r *remoteExits) update(pod string) {
	if r.restoredFlows.Has(pod) {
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
	for _, x := range r.byPod[pod] {
		if !slices.Contains(now, x) && !r.isLocal(x.As) {
			r.handovers.RequestFlush(x, !slices.Contains(addresses, x.Pod))
		}
	}
	for _, x := range now {
		r.handovers.CancelFlush(x)
	}
	r.byPod[pod] = now
	if len(now) == 0 {
		delete(r.byPod, pod)
	}
}
